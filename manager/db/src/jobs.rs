//! Jobs, the leases on them, and how far they are.

use std::collections::{BTreeMap, BTreeSet};

use d7y_types::Content;
use sea_orm::sea_query::{Expr, OnConflict};
use sea_orm::{
    ActiveModelTrait, ActiveValue::Set, ColumnTrait, Condition, ConnectionTrait, EntityTrait,
    IntoActiveModel, PaginatorTrait, QueryFilter, QueryOrder, QuerySelect,
};
use serde::{Deserialize, Serialize};

use crate::credentials;
use crate::database::{Database, DbError, MOST_OF_A_USER, ROWS_AT_ONCE, Timestamp, taken};
use crate::entity::job::{ActiveModel, Column, Entity, Model, State};
use crate::entity::{credential, layer, placement};
use crate::selection::Selection;
use crate::vault::{RegistryLogin, Vault, VaultError};

/// Jobs removed in one step; the next step takes more.
const PRUNED_AT_ONCE: u64 = 500;
/// Rows of how far layers are on peers, some 80 bytes each: a job for all of a thousand peers has 15,000.
const MOST_PLACEMENTS: u64 = 5_000_000;
/// Jobs removed in one step when there are more.
const LARGE_AT_ONCE: u64 = 10;

/// A job to be done.
#[derive(Debug, Clone)]
pub struct NewJob {
    pub kind: String,
    pub bio: String,
    pub args: String,
    pub clusters: Vec<i64>,
    pub deadline: Timestamp,
    pub user_id: i64,
    /// What only this job may log in to a registry with.
    pub login: Option<(String, RegistryLogin)>,
    /// The name of all its tasks together, and each of them, where they are known already.
    pub resolved: Option<(String, Vec<Content>)>,
    /// The event that is to have one job only: the second is [`DbError::Taken`].
    pub cause: Option<String>,
}

/// The end of a pending job.
#[derive(Debug, Clone)]
pub struct Ending {
    pub job: i64,
    pub state: State,
    pub note: String,
}

impl Ending {
    /// The beginning of the note of a job that a user has ended.
    pub const CANCELLED: &str = "cancelled by";
}

/// The JSON in a row of a job's tasks. Older managers store a signed URL in the task itself, and ignore `sealed_url`.
#[derive(Serialize, Deserialize)]
struct StoredTask {
    #[serde(flatten)]
    task: Content,
    /// A file's URL with its signature, encrypted and in hex.
    sealed_url: Option<String>,
}

/// How far one layer is on one peer.
pub type Placement = placement::Model;

impl Database {
    /// With its login and its tasks, or not at all.
    pub async fn add_job(&self, vault: &Vault, new: NewJob, now: Timestamp) -> Result<Model, DbError> {
        let row = ActiveModel {
            kind: Set(new.kind),
            bio: Set(new.bio),
            args: Set(new.args),
            clusters: Set(serde_json::to_string(&new.clusters).expect("numbers are plain data")),
            state: Set(State::Pending),
            note: Set(String::new()),
            manifest: Set(None),
            lease_holder: Set(String::new()),
            lease_until: Set(0),
            deadline_at: Set(new.deadline.0),
            user_id: Set(new.user_id),
            cause: Set(new.cause.clone()),
            created_at: Set(now.0),
            updated_at: Set(now.0),
            ..Default::default()
        };
        let transaction = self.begin().await?;
        // An insert that is refused would use up an id on a server.
        if Entity::find().filter(Column::Cause.is_in(new.cause)).count(&transaction).await? > 0 {
            return Err(DbError::Taken);
        }
        let pending =
            Entity::find().filter(Column::State.eq(State::Pending)).filter(Column::UserId.eq(new.user_id));
        if pending.count(&transaction).await? >= MOST_OF_A_USER {
            return Err(DbError::TooMany("pending jobs"));
        }
        let job = Entity::insert(row).exec_with_returning(&transaction).await.map_err(taken)?;
        if let Some((registry, login)) = &new.login {
            credentials::keep(&transaction, vault, (registry, job.id), login, now).await?;
        }
        if let Some((name, tasks)) = &new.resolved {
            let rows = (0..).zip(tasks).map(|(number, task)| encrypted_row(vault, job.id, number, task));
            put_layers(&transaction, job.id, name, rows.collect::<Result<_, _>>()?, now).await?;
        }
        transaction.commit().await?;
        Ok(job)
    }

    pub async fn job(&self, id: i64) -> Result<Option<Model>, DbError> {
        Ok(Entity::find_by_id(id).one(&self.connection).await?)
    }

    /// A page of jobs, newest first, and how many there are; of those that are in no clusters but `only` these.
    pub async fn jobs(
        &self,
        only: Option<&[i64]>,
        selection: &Selection,
    ) -> Result<(Vec<Model>, u64), DbError> {
        let mut rows = Entity::find();
        if let Some(only) = only {
            // Many jobs have few sets of clusters.
            let sets = Entity::find().select_only().column(Column::Clusters).distinct().into_tuple();
            let mut sets: Vec<String> = sets.all(&self.connection).await?;
            let is_within = |ids: Vec<i64>| ids.iter().all(|id| only.contains(id));
            sets.retain(|set| serde_json::from_str(set).is_ok_and(is_within));
            rows = rows.filter(Column::Clusters.is_in(sets));
        }
        let mut selection = selection.clone();
        for (_, wanted) in selection.equal.extract_if(.., |(field, _)| *field == "outcome") {
            rows = rows.filter(sea_orm::sea_query::ExprTrait::eq(outcome(), wanted));
        }
        if let Some((_, order)) = selection.sort.take_if(|(field, _)| *field == "outcome") {
            rows = rows.order_by(outcome(), order);
        }
        let fields =
            [Column::Id, Column::State, Column::UserId, Column::Bio, Column::Args, Column::CreatedAt];
        self.select(rows, &fields, &selection).await
    }

    /// Frees the jobs of whoever used this database before, for the one who has it to itself now.
    pub async fn free_leases(&self) -> Result<(), DbError> {
        let free = Entity::update_many()
            .col_expr(Column::LeaseHolder, Expr::value(""))
            .col_expr(Column::LeaseUntil, Expr::value(0))
            .filter(Column::State.eq(State::Pending))
            .filter(Column::LeaseHolder.ne(""));
        free.exec(&self.connection).await?;
        Ok(())
    }

    /// Says what a pending job waits for.
    pub async fn note(&self, job: i64, note: &str, now: Timestamp) -> Result<(), DbError> {
        let update = update_pending(job).col_expr(Column::Note, Expr::value(note));
        update.col_expr(Column::UpdatedAt, Expr::value(now.0)).exec(&self.connection).await?;
        Ok(())
    }

    /// Replaces the arguments of a pending job.
    pub async fn set_job_args(&self, job: i64, args: &str) -> Result<(), DbError> {
        update_pending(job).col_expr(Column::Args, Expr::value(args)).exec(&self.connection).await?;
        Ok(())
    }

    /// Ends a pending job and forgets the credential and the signatures that it brought: `now` for people, `ended` of a clock that only goes
    /// forward.
    pub async fn end_job(
        &self,
        job: i64,
        state: State,
        note: &str,
        times: (Timestamp, Timestamp),
    ) -> Result<(), DbError> {
        self.end_jobs(&[Ending { job, state, note: note.to_owned() }], times).await
    }

    /// The same for several jobs, all or none.
    pub async fn end_jobs(
        &self,
        endings: &[Ending],
        (now, ended): (Timestamp, Timestamp),
    ) -> Result<(), DbError> {
        let mut unsigned = Vec::new();
        for Ending { job, .. } in endings {
            // A row that cannot be read keeps no job from its end.
            for (number, task) in (0..).zip(self.layers(*job).await.unwrap_or_default()) {
                if let Content::File(file) = task {
                    unsigned.push(layer_row(*job, number, &Content::File(file.unsigned())));
                }
            }
        }
        // Together: nobody looks after a job that has ended.
        let transaction = self.begin().await?;
        for Ending { job, state, note } in endings {
            let update = update_pending(*job)
                .col_expr(Column::State, Expr::value(*state))
                .col_expr(Column::Note, Expr::value(note))
                .col_expr(Column::UpdatedAt, Expr::value(now.0))
                .col_expr(Column::LeaseUntil, Expr::value(ended.0));
            update.exec(&transaction).await?;
            credential::Entity::delete_many()
                .filter(credential::Column::JobId.eq(*job))
                .exec(&transaction)
                .await?;
        }
        for row in unsigned {
            layer::Entity::update(row).exec(&transaction).await?;
        }
        Ok(transaction.commit().await?)
    }

    /// Removes jobs that ended before `horizon` of that clock, and the oldest ended ones beyond the newest `most`, with all that
    /// belongs to them. Some at a time; returns how many. Jobs with a pin that were created since `pinned_since` stay.
    pub async fn prune_jobs(
        &self,
        horizon: Timestamp,
        most: u64,
        pinned_since: Timestamp,
    ) -> Result<u64, DbError> {
        let spared = self.pinning_jobs(pinned_since).await?;
        let prunable = Entity::find().filter(Column::Id.is_not_in(spared));
        let prunable = prunable.filter(Column::State.ne(State::Pending));
        let ended = || prunable.clone().order_by_desc(Column::Id);
        let ids = |rows: Vec<Model>| rows.into_iter().map(|row| row.id);
        let old = ended().filter(Column::LeaseUntil.lt(horizon.0)).limit(PRUNED_AT_ONCE);
        let old = old.all(&self.connection).await?;
        let beyond = ended().offset(most).limit(PRUNED_AT_ONCE).all(&self.connection).await?;
        let mut gone: BTreeSet<i64> = ids(old).chain(ids(beyond)).collect();
        if placement::Entity::find().count(&self.connection).await? > MOST_PLACEMENTS {
            let oldest = prunable.clone().order_by_asc(Column::Id);
            gone.extend(ids(oldest.limit(LARGE_AT_ONCE).all(&self.connection).await?));
        }
        let mut removed = 0;
        // A statement has some seconds, and others wait for it.
        for job in gone {
            removed += Entity::delete_by_id(job).exec(&self.connection).await?.rows_affected;
        }
        Ok(removed)
    }

    /// Keeps what the image's name means to this job from now on.
    pub async fn keep_layers(
        &self,
        job: i64,
        manifest: &str,
        layers: &[Content],
        now: Timestamp,
    ) -> Result<(), DbError> {
        let transaction = self.begin().await?;
        let rows = (0..).zip(layers).map(|(number, task)| layer_row(job, number, task)).collect();
        put_layers(&transaction, job, manifest, rows, now).await?;
        Ok(transaction.commit().await?)
    }

    /// The job's layers from the bottom up, or its files without their signatures.
    pub async fn layers(&self, job: i64) -> Result<Vec<Content>, DbError> {
        Ok(self.stored_tasks(job).await?.into_iter().map(|stored| stored.task).collect())
    }

    /// The same as peers need them: until the job has ended, the URLs of files have their signatures.
    pub async fn signed_layers(&self, vault: &Vault, job: i64) -> Result<Vec<Content>, DbError> {
        let mut tasks = Vec::new();
        for (number, StoredTask { mut task, sealed_url }) in (0..).zip(self.stored_tasks(job).await?) {
            if let (Content::File(file), Some(encrypted)) = (&mut task, sealed_url) {
                let encrypted = hex::decode(encrypted).map_err(|_| VaultError::Open)?;
                let url = vault.open_bytes(&place(job, number), &encrypted)?;
                file.url = String::from_utf8(url).map_err(|_| VaultError::Open)?;
            }
            tasks.push(task);
        }
        Ok(tasks)
    }

    async fn stored_tasks(&self, job: i64) -> Result<Vec<StoredTask>, DbError> {
        let rows = layer::Entity::find().filter(layer::Column::JobId.eq(job));
        let rows = rows.order_by_asc(layer::Column::Number).all(&self.connection).await?;
        let parse = |row: layer::Model| {
            serde_json::from_str(&row.reference)
                .map_err(|error| DbError::Statement(sea_orm::DbErr::Json(error.to_string())))
        };
        rows.into_iter().map(parse).collect()
    }

    pub async fn placements(&self, job: i64) -> Result<Vec<Placement>, DbError> {
        let rows = placement::Entity::find().filter(placement::Column::JobId.eq(job));
        let rows = rows
            .order_by_asc(placement::Column::ClusterId)
            .order_by_asc(placement::Column::Peer)
            .order_by_asc(placement::Column::Layer);
        Ok(rows.all(&self.connection).await?)
    }

    /// Those of these jobs that have chosen a peer.
    pub async fn placed_jobs(&self, jobs: Vec<i64>) -> Result<Vec<i64>, DbError> {
        let rows = placement::Entity::find().filter(placement::Column::JobId.is_in(jobs));
        Ok(rows
            .select_only()
            .column(placement::Column::JobId)
            .distinct()
            .into_tuple()
            .all(&self.connection)
            .await?)
    }

    /// Keeps how far placements are; rows that did not change need not be given.
    pub async fn keep_placements(&self, changed: Vec<Placement>) -> Result<(), DbError> {
        use placement::Column as P;
        if changed.is_empty() {
            return Ok(());
        }
        let same = OnConflict::columns([P::JobId, P::ClusterId, P::Peer, P::Layer])
            .update_columns([P::State, P::BytesDone, P::BytesTotal, P::Error, P::UpdatedAt])
            .to_owned();
        let rows: Vec<_> = changed.into_iter().map(|row| row.into_active_model().reset_all()).collect();
        let transaction = self.begin().await?;
        for rows in rows.chunks(ROWS_AT_ONCE) {
            let insert = placement::Entity::insert_many(rows.iter().cloned()).on_conflict(same.clone());
            insert.exec_without_returning(&transaction).await?;
        }
        Ok(transaction.commit().await?)
    }

    /// Pending jobs, and ended ones by how they ended.
    pub async fn count_jobs(&self) -> Result<BTreeMap<&'static str, u64>, DbError> {
        let mut counts = BTreeMap::new();
        for (name, state) in
            [("pending", State::Pending), ("success", State::Success), ("failure", State::Failure)]
        {
            let rows = Entity::find().filter(Column::State.eq(state));
            counts.insert(name, rows.count(&self.connection).await?);
        }
        Ok(counts)
    }
}

/// A job's outcome as the API names it. The arguments have these keys only if the job missed peers.
fn outcome() -> Expr {
    let missed = Condition::any()
        .add(Column::Args.contains(r#""missed":["#))
        .add(Column::Args.contains(r#""missed_peers":"#));
    let has_succeeded = || Column::State.eq(State::Success);
    Expr::case(Column::State.eq(State::Pending), "running")
        .case(Condition::all().add(has_succeeded()).add(missed), "partial")
        .case(has_succeeded(), "done")
        .case(Column::Note.starts_with(Ending::CANCELLED), "stopped")
        .finally("failed")
        .into()
}

/// A job that has ended stays as it is.
fn update_pending(job: i64) -> sea_orm::UpdateMany<Entity> {
    Entity::update_many().filter(Column::Id.eq(job)).filter(Column::State.eq(State::Pending))
}

async fn put_layers(
    on: &impl ConnectionTrait,
    job: i64,
    manifest: &str,
    rows: Vec<layer::ActiveModel>,
    now: Timestamp,
) -> Result<(), DbError> {
    layer::Entity::delete_many().filter(layer::Column::JobId.eq(job)).exec(on).await?;
    for rows in rows.chunks(ROWS_AT_ONCE) {
        layer::Entity::insert_many(rows.iter().cloned()).exec_without_returning(on).await?;
    }
    let update = Entity::update_many()
        .col_expr(Column::Manifest, Expr::value(manifest))
        .col_expr(Column::UpdatedAt, Expr::value(now.0));
    update.filter(Column::Id.eq(job)).exec(on).await?;
    Ok(())
}

fn layer_row(job: i64, number: i32, task: &impl Serialize) -> layer::ActiveModel {
    layer::ActiveModel {
        job_id: Set(job),
        number: Set(number),
        reference: Set(serde_json::to_string(task).expect("a reference is plain data")),
    }
}

fn encrypted_row(
    vault: &Vault,
    job: i64,
    number: i32,
    task: &Content,
) -> Result<layer::ActiveModel, VaultError> {
    let Content::File(file) = task else { return Ok(layer_row(job, number, task)) };
    let sealed_url =
        Some(hex::encode(vault.encrypt_bytes(&place(job, number), file.url.clone().into_bytes())?));
    let stored = StoredTask { task: Content::File(file.clone().unsigned()), sealed_url };
    Ok(layer_row(job, number, &stored))
}

/// Bound into the encryption, so that a URL opens only in its own row.
fn place(job: i64, number: i32) -> String {
    format!("job {job} file {number}")
}
