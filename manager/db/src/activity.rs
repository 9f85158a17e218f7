//! The newest rows of the tables that show what goes on. Cheap enough to be read every few seconds, however long the tables are.

use sea_orm::{ColumnTrait, ConnectionTrait, DbBackend, EntityTrait, QueryFilter, QueryOrder, QuerySelect};

use crate::database::{Database, DbError};
use crate::entity::{audit, job};

impl Database {
    /// The kind of database, as its makers write it.
    pub fn product(&self) -> &'static str {
        match self.connection.get_database_backend() {
            DbBackend::Postgres => "PostgreSQL",
            DbBackend::MySql => "MySQL",
            _ => "SQLite",
        }
    }

    /// The newest first.
    pub async fn last_jobs(&self, most: u64) -> Result<Vec<job::Model>, DbError> {
        Ok(job::Entity::find().order_by_desc(job::Column::Id).limit(most).all(&self.connection).await?)
    }

    /// The newest first.
    pub async fn jobs_under_way(&self, most: u64) -> Result<Vec<job::Model>, DbError> {
        let pending = job::Entity::find().filter(job::Column::State.eq(job::State::Pending));
        Ok(pending.order_by_desc(job::Column::Id).limit(most).all(&self.connection).await?)
    }

    /// Id and actor of those of the last audit records that are of a change that was made.
    pub async fn last_changes(&self, records: u64) -> Result<Vec<(i64, String)>, DbError> {
        use audit::Column::{Actor, Id, Method, Status};
        let last = audit::Entity::find().order_by_desc(Id).limit(records);
        let last = last.select_only().columns([Id, Actor, Method, Status]).into_tuple();
        let last: Vec<(i64, String, String, i32)> = last.all(&self.connection).await?;
        let made = last.into_iter().filter(|(_, _, method, status)| method != "GET" && *status / 100 == 2);
        Ok(made.map(|(id, actor, ..)| (id, actor)).collect())
    }
}
