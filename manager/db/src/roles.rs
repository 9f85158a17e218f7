use sea_orm::ActiveValue::{NotSet, Set};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectionTrait, EntityTrait, IntoActiveModel, QueryFilter, QueryOrder,
};

use crate::database::{Database, DbError, taken};
use crate::entity::role::{ActiveModel, Column, Entity, Model};
use crate::entity::{provider, user};

impl Database {
    pub async fn roles(&self) -> Result<Vec<Model>, DbError> {
        Ok(Entity::find().order_by_asc(Column::Id).all(&self.connection).await?)
    }

    pub async fn role(&self, id: i64) -> Result<Option<Model>, DbError> {
        Ok(Entity::find_by_id(id).one(&self.connection).await?)
    }

    /// # Errors
    /// [`DbError::NoRole`] when there is none.
    pub async fn role_named(&self, name: &str) -> Result<Model, DbError> {
        named(&self.connection, name).await
    }

    /// # Errors
    /// [`DbError::Taken`] when there is one of this name.
    pub async fn add_role(&self, role: Model) -> Result<Model, DbError> {
        let row = ActiveModel { id: NotSet, ..role.into_active_model() };
        Entity::insert(row).exec_with_returning(&self.connection).await.map_err(taken)
    }

    /// Sets what is given; None when there is no such role.
    pub async fn change_role(
        &self,
        id: i64,
        seen: Option<&Model>,
        bio: Option<String>,
        permissions: Option<String>,
    ) -> Result<Option<Model>, DbError> {
        let Some((transaction, row)) = self.lock::<Entity>(id, seen).await? else { return Ok(None) };
        let (bio, permissions) = (bio.unwrap_or(row.bio), permissions.unwrap_or(row.permissions));
        let row = ActiveModel { id: Set(id), name: NotSet, bio: Set(bio), permissions: Set(permissions) };
        let row = row.update(&transaction).await?;
        transaction.commit().await?;
        Ok(Some(row))
    }

    /// False when there was none.
    ///
    /// # Errors
    /// [`DbError::RoleInUse`] while a user has it or a provider gives it.
    pub async fn remove_role(&self, id: i64, seen: Option<&Model>) -> Result<bool, DbError> {
        let Some((transaction, row)) = self.lock::<Entity>(id, seen).await? else { return Ok(false) };
        let holders = user::Entity::find().filter(user::Column::Role.eq(row.name.as_str()));
        if let Some(user) = holders.one(&transaction).await? {
            return Err(DbError::RoleInUse(format!("the user {}", user.name)));
        }
        let providers = provider::Entity::find().all(&transaction).await?;
        if let Some(provider) = providers.iter().find(|provider| provider.roles().contains(&row.name)) {
            return Err(DbError::RoleInUse(format!("the provider {}", provider.name)));
        }
        Entity::delete_by_id(id).exec(&transaction).await?;
        transaction.commit().await?;
        Ok(true)
    }
}

/// In the transaction that gives the role to somebody, so that it is not deleted meanwhile.
pub(crate) async fn named(on: &impl ConnectionTrait, name: &str) -> Result<Model, DbError> {
    let found = Entity::find().filter(Column::Name.eq(name)).one(on).await?;
    // A database may not mind the case.
    found.filter(|role| role.name == name).ok_or(DbError::NoRole)
}
