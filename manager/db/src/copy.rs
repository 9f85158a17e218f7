//! Copies all rows of a SQLite database into an unused PostgreSQL database, in one transaction on each side.

use std::path::Path;

use sea_orm::sea_query::{Expr, Query};
use sea_orm::{
    ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, EntityTrait, Iterable, ModelTrait,
    PaginatorTrait, QueryFilter, Statement, TransactionTrait,
};

use crate::connection::without_nul;
use crate::database::{Database, DbError, applied, connect};
use crate::entity::{
    audit, cluster, credential, host, job, join_token, layer, member, peer, placement, provider, role,
    schedule, session, shared, token, user, warm_up,
};
use crate::location::{Duty, Location};

/// PostgreSQL takes 65,535 values in one statement, and no table has 30 columns.
const ROWS_PER_STATEMENT: usize = 500;

#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error(
        "set database.url or database.urlFile to a PostgreSQL database; --copy-from-sqlite supports no other"
    )]
    NoPostgres,
    #[error("there is no SQLite database at {0}; name the manager's configuration with --config")]
    NoSource(String),
    #[error("the SQLite database was written by an older release; start this release on it once, then copy")]
    Older,
    #[error(
        "a manager has already used the PostgreSQL database; nothing was changed; copy into a new database"
    )]
    InUse,
    #[error("this version of d7y-manager cannot copy the table {0} from SQLite; nothing was copied")]
    UnknownTable(String),
    #[error("failed to copy the rows from SQLite to PostgreSQL; nothing was copied")]
    Statement(#[from] DbErr),
    #[error(transparent)]
    Open(#[from] DbError),
}

/// Returns the number of rows. The file is only read, and may be in use.
pub async fn copy_to_postgres(file: &Path, to: &Location) -> Result<u64, CopyError> {
    if !matches!(to, Location::Postgres(_)) {
        return Err(CopyError::NoPostgres);
    }
    if !file.exists() {
        return Err(CopyError::NoSource(file.display().to_string()));
    }
    let from = Location::File(file.to_owned());
    let source = connect(&from, Duty::Migrating).await?;
    if applied(&source, &from).await? < Database::version() as usize {
        return Err(CopyError::Older);
    }
    Database::at(to).await?.close().await?;
    let target = connect(to, Duty::Migrating).await?;
    let mut copy =
        RowCopy { from: source.begin().await?, to: target.begin().await?, tables: Vec::new(), rows: 0 };
    // Every write of a manager locks this table's row first.
    copy.to.execute_unprepared("LOCK TABLE shared IN EXCLUSIVE MODE").await?;
    if user::Entity::find().count(&copy.to).await? + cluster::Entity::find().count(&copy.to).await? > 0 {
        return Err(CopyError::InUse);
    }
    copy.all_tables().await?;
    copy.check_tables().await?;
    copy.sequences().await?;
    copy.to.commit().await?;
    copy.from.rollback().await?;
    source.close().await?;
    target.close().await?;
    Ok(copy.rows)
}

struct RowCopy {
    from: DatabaseTransaction,
    to: DatabaseTransaction,
    tables: Vec<&'static str>,
    rows: u64,
}

impl RowCopy {
    /// A table comes after those that its foreign keys refer to.
    async fn all_tables(&mut self) -> Result<(), DbErr> {
        self.table(shared::Entity).await?;
        self.table(role::Entity).await?;
        self.table(provider::Entity).await?;
        self.table(user::Entity).await?;
        self.table(token::Entity).await?;
        self.table(session::Entity).await?;
        self.table(schedule::Entity).await?;
        self.table(cluster::Entity).await?;
        self.table(member::Entity).await?;
        self.table(peer::Entity).await?;
        self.table(warm_up::Entity).await?;
        self.table(job::Entity).await?;
        self.table(layer::Entity).await?;
        self.table(placement::Entity).await?;
        self.table(credential::Entity).await?;
        self.table(join_token::Entity).await?;
        self.table(host::Entity).await?;
        self.table(audit::Entity).await
    }

    async fn table<E: EntityTrait>(&mut self, entity: E) -> Result<(), DbErr> {
        let name = entity.table_name();
        // Migrations have put rows into some tables.
        self.to.execute_unprepared(&format!("DELETE FROM \"{name}\"")).await?;
        let ids = self.read(&format!("SELECT rowid AS id FROM \"{name}\" ORDER BY rowid")).await?;
        let ids = ids.iter().map(|row| row.try_get("", "id")).collect::<Result<Vec<i64>, _>>()?;
        for page in ids.chunks(ROWS_PER_STATEMENT) {
            let range = Expr::cust(format!("rowid BETWEEN {} AND {}", page[0], page[page.len() - 1]));
            let mut insert = Query::insert();
            insert.into_table(name).columns(E::Column::iter());
            for row in E::find().filter(range).all(&self.from).await? {
                insert.values_panic(E::Column::iter().map(|column| Expr::value(row.get(column))));
            }
            let insert = without_nul(DbBackend::Postgres.build(&insert));
            self.rows += self.to.execute_raw(insert).await?.rows_affected();
        }
        self.tables.push(name);
        Ok(())
    }

    /// A table that a later migration adds must not be left behind silently.
    async fn check_tables(&self) -> Result<(), CopyError> {
        let own = "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite%' AND name != 'seaql_migrations'";
        for row in self.read(own).await? {
            let name: String = row.try_get("", "name")?;
            if !self.tables.contains(&name.as_str()) {
                return Err(CopyError::UnknownTable(name));
            }
        }
        Ok(())
    }

    /// New ids continue after the last one that SQLite gave out. Other rows may still name the id of a deleted row.
    async fn sequences(&self) -> Result<(), DbErr> {
        for row in self.read("SELECT name, seq FROM sqlite_sequence WHERE seq > 0").await? {
            let (name, last): (String, i64) = (row.try_get("", "name")?, row.try_get("", "seq")?);
            let set = "SELECT setval(pg_get_serial_sequence(quote_ident($1), 'id'), $2)";
            let set = Statement::from_sql_and_values(DbBackend::Postgres, set, [name.into(), last.into()]);
            self.to.execute_raw(set).await?;
        }
        Ok(())
    }

    async fn read(&self, sql: &str) -> Result<Vec<sea_orm::QueryResult>, DbErr> {
        self.from.query_all_raw(Statement::from_string(DbBackend::Sqlite, sql)).await
    }
}
