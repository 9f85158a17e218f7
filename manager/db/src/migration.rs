//! Brings the tables up to date, by the list in `steps`.

#![allow(
    elided_lifetimes_in_paths,
    reason = "async_trait binds a named lifetime elsewhere than the trait does"
)]

mod portable;
mod steps;
#[cfg(test)]
mod tests;

use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend};
use sea_orm_migration::prelude::*;

use steps::{STEPS, Up};

pub(crate) struct Migrator;

#[async_trait::async_trait]
impl MigratorTrait for Migrator {
    fn migrations() -> Vec<Box<dyn MigrationTrait>> {
        STEPS.into_iter().map(|(name, up)| Box::new(Step(name, up)) as _).collect()
    }
}

impl Migrator {
    /// Makes other replicas wait with their migration until this connection is closed.
    pub async fn lock(alone: &DatabaseConnection) -> Result<(), DbErr> {
        let lock = match alone.get_database_backend() {
            // "d7y" as a number.
            DbBackend::Postgres => "SELECT pg_advisory_lock(6567801)",
            DbBackend::MySql => "DO GET_LOCK(LEFT(CONCAT('d7y ', DATABASE()), 64), 86400)",
            _ => return Ok(()),
        };
        alone.execute_unprepared(lock).await.map(drop)
    }

    /// Returns the names of the migrations that the database has had. Only reads.
    pub async fn applied(connection: &DatabaseConnection) -> Result<Vec<String>, DbErr> {
        if !SchemaManager::new(connection).has_table("seaql_migrations").await? {
            return Ok(Vec::new());
        }
        let rows = connection.query_all(Query::select().column("version").from("seaql_migrations")).await?;
        rows.iter().map(|row| row.try_get("", "version")).collect()
    }

    /// Returns the last of the applied migrations that this program does not know.
    pub fn newer(applied: &[String]) -> Option<&String> {
        applied.iter().filter(|name| STEPS.iter().all(|(known, _)| known != name)).max()
    }
}

/// A step has no way down: the previous release starts from a backup.
struct Step(&'static str, Up);

impl MigrationName for Step {
    fn name(&self) -> &str {
        self.0
    }
}

#[async_trait::async_trait]
impl MigrationTrait for Step {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        self.1(manager).await
    }
}
