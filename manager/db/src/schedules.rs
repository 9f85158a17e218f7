use std::ops::RangeInclusive;

use sea_orm::sea_query::Expr;
use sea_orm::{
    ActiveModelTrait, ActiveValue::NotSet, ColumnTrait, EntityTrait, IntoActiveModel, PaginatorTrait,
    QueryFilter, QueryOrder, QuerySelect,
};

use crate::database::{Database, DbError, Timestamp};
use crate::entity::job;
use crate::entity::schedule::{ActiveModel, Column, Entity, Model};

/// Schedules in all, so that the list is at hand.
pub const MAX_SCHEDULES: u64 = 1000;
/// So that one user does not take them all.
pub const MAX_SCHEDULES_OF_A_USER: u64 = 100;

impl Database {
    /// None when there are too many, of its user or in all.
    pub async fn add_schedule(&self, new: Model) -> Result<Option<Model>, DbError> {
        let transaction = self.begin().await?;
        let own = Entity::find().filter(Column::UserId.eq(new.user_id)).count(&transaction).await?;
        if own >= MAX_SCHEDULES_OF_A_USER || Entity::find().count(&transaction).await? >= MAX_SCHEDULES {
            return Ok(None);
        }
        let row = ActiveModel { id: NotSet, ..new.into_active_model().reset_all() };
        let row = Entity::insert(row).exec_with_returning(&transaction).await?;
        transaction.commit().await?;
        Ok(Some(row))
    }

    pub async fn schedule(&self, id: i64) -> Result<Option<Model>, DbError> {
        Ok(Entity::find_by_id(id).one(&self.connection).await?)
    }

    pub async fn schedules(&self) -> Result<Vec<Model>, DbError> {
        Ok(Entity::find().order_by_asc(Column::Id).all(&self.connection).await?)
    }

    pub async fn schedules_with_cron(&self, cron: &str) -> Result<Vec<Model>, DbError> {
        Ok(Entity::find()
            .filter(Column::Cron.eq(cron))
            .order_by_asc(Column::Id)
            .all(&self.connection)
            .await?)
    }

    pub async fn due_schedules(&self, now: Timestamp) -> Result<Vec<Model>, DbError> {
        let rows = Entity::find().filter(Column::Paused.eq(false)).filter(Column::NextAt.lte(now.0));
        Ok(rows.order_by_asc(Column::Id).all(&self.connection).await?)
    }

    /// The newest `most` jobs among these ids whose cause begins with `cause`, the newest first.
    pub async fn scheduled_jobs(
        &self,
        cause: &str,
        ids: RangeInclusive<i64>,
        most: u64,
    ) -> Result<Vec<job::Model>, DbError> {
        let rows = job::Entity::find().filter(job::Column::Id.between(*ids.start(), *ids.end()));
        let rows = rows.filter(job::Column::Cause.starts_with(cause)).order_by_desc(job::Column::Id);
        Ok(rows.limit(most).all(&self.connection).await?)
    }

    /// Saves the next time, the arguments, the last job and the note of `after`, unless another manager has already advanced the schedule from `due`.
    /// Returns true if it has saved them.
    pub async fn advance_schedule(&self, due: Timestamp, after: &Model) -> Result<bool, DbError> {
        let update = Entity::update_many()
            .col_expr(Column::NextAt, Expr::value(after.next_at))
            .col_expr(Column::Args, Expr::value(after.args.as_str()))
            .col_expr(Column::LastJobId, Expr::value(after.last_job_id))
            .col_expr(Column::Note, Expr::value(after.note.as_str()));
        let update = update.filter(Column::Id.eq(after.id)).filter(Column::NextAt.eq(due.0));
        Ok(update.exec(&self.connection).await?.rows_affected > 0)
    }

    /// None when there is no such schedule.
    ///
    /// # Errors
    /// [`DbError::Changed`] when it is not as it was `seen`.
    pub async fn change_schedule(
        &self,
        id: i64,
        seen: Option<&Model>,
        change: impl FnOnce(Model) -> Model,
    ) -> Result<Option<Model>, DbError> {
        let Some((transaction, row)) = self.lock::<Entity>(id, seen).await? else { return Ok(None) };
        let row = change(row).into_active_model().reset_all().update(&transaction).await?;
        transaction.commit().await?;
        Ok(Some(row))
    }

    /// False when there was none.
    ///
    /// # Errors
    /// [`DbError::Changed`] when it is not as it was `seen`.
    pub async fn remove_schedule(&self, id: i64, seen: Option<&Model>) -> Result<bool, DbError> {
        let Some((transaction, _)) = self.lock::<Entity>(id, seen).await? else { return Ok(false) };
        Entity::delete_by_id(id).exec(&transaction).await?;
        transaction.commit().await?;
        Ok(true)
    }
}
