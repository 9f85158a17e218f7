use std::collections::BTreeMap;

use sea_orm::{
    ActiveModelTrait, ActiveValue::NotSet, ColumnTrait, EntityTrait, IntoActiveModel, QueryFilter, QueryOrder,
};

use crate::database::{Database, DbError, Timestamp, taken, unchanged};
use crate::entity::cluster::{ActiveModel, Column, Entity, Model};
use crate::entity::join_token;

/// What the first cluster is called, and who names no cluster belongs to.
pub const DEFAULT_CLUSTER: &str = "default";

/// What is to be other than it is.
#[derive(Debug, Clone, Default)]
pub struct ClusterChange {
    pub bio: Option<String>,
    /// Keys to set, or with None to leave to each peer again.
    pub peer_config: Settings,
    pub scheduler_config: Settings,
    /// In JSON.
    pub scopes: Option<String>,
    pub preheats: Option<bool>,
    pub schedule: Option<bool>,
    pub warm_up: Option<Vec<String>>,
}

type Settings = BTreeMap<String, Option<String>>;

impl Model {
    /// What its peers are set to.
    pub fn peer_settings(&self) -> BTreeMap<String, String> {
        serde_json::from_str(&self.peer_config).unwrap_or_default()
    }

    /// What its schedulers are set to.
    pub fn scheduler_settings(&self) -> BTreeMap<String, String> {
        serde_json::from_str(&self.scheduler_config).unwrap_or_default()
    }

    /// The same with the switch `schedule`, as they are told it. They know that key only since the switch exists.
    pub fn told_to_schedulers(&self) -> BTreeMap<String, String> {
        let switch = (!self.schedule).then(|| ("schedule".to_owned(), false.to_string()));
        self.scheduler_settings().into_iter().chain(switch).collect()
    }

    /// The images that a node takes before it is ready.
    pub fn warm_up_images(&self) -> Vec<String> {
        serde_json::from_str(&self.warm_up).unwrap_or_default()
    }

    /// A row that is not kept yet.
    fn named(name: &str, now: Timestamp) -> Self {
        Self {
            id: 0,
            name: name.to_owned(),
            bio: String::new(),
            is_default: false,
            peer_config: "{}".to_owned(),
            scheduler_config: "{}".to_owned(),
            scopes: "{}".to_owned(),
            preheats: true,
            schedule: true,
            warm_up: "[]".to_owned(),
            created_at: now.0,
            updated_at: now.0,
        }
    }

    fn with(self, change: ClusterChange, now: Timestamp) -> Result<ActiveModel, DbError> {
        let warm_up = change.warm_up.map(|images| serde_json::Value::from(images).to_string());
        let changed = Self {
            bio: change.bio.unwrap_or(self.bio),
            peer_config: merged(&self.peer_config, change.peer_config)?,
            scheduler_config: merged(&self.scheduler_config, change.scheduler_config)?,
            scopes: change.scopes.unwrap_or(self.scopes),
            preheats: change.preheats.unwrap_or(self.preheats),
            schedule: change.schedule.unwrap_or(self.schedule),
            warm_up: warm_up.unwrap_or(self.warm_up),
            updated_at: now.0,
            ..self
        };
        Ok(changed.into_active_model().reset_all())
    }
}

fn merged(kept: &str, changes: Settings) -> Result<String, DbError> {
    let broken = |error: serde_json::Error| DbError::Statement(sea_orm::DbErr::Json(error.to_string()));
    let mut kept: BTreeMap<String, String> = serde_json::from_str(kept).map_err(broken)?;
    for (key, value) in changes {
        match value {
            Some(value) => drop(kept.insert(key, value)),
            None => drop(kept.remove(&key)),
        }
    }
    serde_json::to_string(&kept).map_err(broken)
}

impl Database {
    pub async fn clusters(&self) -> Result<Vec<Model>, DbError> {
        Ok(Entity::find().order_by_asc(Column::Id).all(&self.connection).await?)
    }

    pub async fn cluster(&self, id: i64) -> Result<Option<Model>, DbError> {
        Ok(Entity::find_by_id(id).one(&self.connection).await?)
    }

    pub async fn cluster_named(&self, name: &str) -> Result<Option<Model>, DbError> {
        Ok(Entity::find().filter(Column::Name.eq(name)).one(&self.connection).await?)
    }

    /// The cluster of those who name none; made when there is none.
    pub async fn default_cluster(&self, now: Timestamp) -> Result<Model, DbError> {
        let known = || Entity::find().filter(Column::IsDefault.eq(true)).one(&self.connection);
        if let Some(known) = known().await? {
            return Ok(known);
        }
        let first = Model { is_default: true, ..Model::named(DEFAULT_CLUSTER, now) };
        match self.insert_cluster(first.with(ClusterChange::default(), now)?).await {
            // By another replica, just now.
            Err(DbError::Taken) => known().await?.ok_or(DbError::Taken),
            made => made,
        }
    }

    /// # Errors
    /// [`DbError::Taken`] when there is one of this name.
    pub async fn add_cluster(
        &self,
        name: &str,
        with: ClusterChange,
        now: Timestamp,
    ) -> Result<Model, DbError> {
        self.insert_cluster(Model::named(name, now).with(with, now)?).await
    }

    /// Changes what is not the cluster's name; None when there is no such cluster.
    ///
    /// # Errors
    /// [`DbError::Changed`] when it is not as it was `seen`.
    pub async fn change_cluster(
        &self,
        id: i64,
        seen: Option<&Model>,
        change: ClusterChange,
        now: Timestamp,
    ) -> Result<Option<Model>, DbError> {
        let edit = |row: &Model| unchanged(row, seen).map(|()| (change, ()));
        Ok(self.edit_cluster(id, now, edit).await?.map(|(row, ())| row))
    }

    /// The same with a change that is made of the row as it is, while nobody else writes; also gives what `edit` says beside it.
    pub async fn edit_cluster<T, E: From<DbError>>(
        &self,
        id: i64,
        now: Timestamp,
        edit: impl FnOnce(&Model) -> Result<(ClusterChange, T), E>,
    ) -> Result<Option<(Model, T)>, E> {
        let transaction = self.begin().await?;
        let found = Entity::find_by_id(id).one(&transaction).await.map_err(DbError::from)?;
        let Some(row) = found else { return Ok(None) };
        let (change, said) = edit(&row)?;
        let row = row.with(change, now)?.update(&transaction).await.map_err(DbError::from)?;
        transaction.commit().await.map_err(DbError::from)?;
        Ok(Some((row, said)))
    }

    /// With its join tokens, its members and their peers. False when there was none.
    ///
    /// # Errors
    /// [`DbError::Changed`] when it is not as it was `seen`.
    pub async fn remove_cluster(&self, id: i64, seen: Option<&Model>) -> Result<bool, DbError> {
        let Some((transaction, row)) = self.lock::<Entity>(id, seen).await? else { return Ok(false) };
        // They would admit hosts to a later cluster of the same name.
        let tokens = join_token::Entity::delete_many().filter(join_token::Column::Cluster.eq(row.name));
        tokens.exec(&transaction).await?;
        Entity::delete_by_id(id).exec(&transaction).await?;
        transaction.commit().await?;
        Ok(true)
    }

    async fn insert_cluster(&self, row: ActiveModel) -> Result<Model, DbError> {
        let row = ActiveModel { id: NotSet, ..row };
        Entity::insert(row).exec_with_returning(&self.connection).await.map_err(taken)
    }
}
