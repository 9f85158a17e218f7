//! Jobs by their causes. A cause has one job, however many managers see it: the column is unique.

use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, EntityTrait, FromQueryResult, QueryFilter, QuerySelect};

use crate::database::{Database, DbError};
use crate::entity::job::{Column, Entity, State};

/// A job without its arguments, which may be long.
#[derive(Debug, Clone, PartialEq, Eq, FromQueryResult)]
pub struct Caused {
    pub id: i64,
    pub cause: String,
    pub state: State,
    pub note: String,
    pub created_at: i64,
}

impl Database {
    /// The jobs of those of the causes that have one.
    pub async fn jobs_caused_by(&self, causes: &[String]) -> Result<Vec<Caused>, DbError> {
        let columns = [Column::Id, Column::Cause, Column::State, Column::Note, Column::CreatedAt];
        let rows = Entity::find().filter(Column::Cause.is_in(causes.to_vec())).select_only().columns(columns);
        Ok(rows.into_model().all(&self.connection).await?)
    }

    /// The causes of pending jobs that begin like this.
    pub async fn pending_causes(&self, beginning: &str) -> Result<Vec<String>, DbError> {
        let rows = Entity::find().filter(Column::State.eq(State::Pending));
        let rows = rows.filter(Column::Cause.starts_with(beginning)).select_only().column(Column::Cause);
        Ok(rows.into_tuple().all(&self.connection).await?)
    }

    /// Lets the cause of this job have another one.
    pub async fn release_cause(&self, job: i64) -> Result<(), DbError> {
        let update = Entity::update_many().col_expr(Column::Cause, Expr::value(None::<String>));
        update.filter(Column::Id.eq(job)).exec(&self.connection).await?;
        Ok(())
    }
}
