//! The newest rows of the tables that show what goes on. Cheap enough to be read every few seconds, however long the tables are.

use sea_orm::{ColumnTrait, ConnectionTrait, DbBackend, EntityTrait, QueryFilter, QueryOrder, QuerySelect};

use crate::database::{Database, DbError};
use crate::entity::job;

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
}
