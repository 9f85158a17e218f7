use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use sea_orm::{
    ConnectionTrait, DatabaseConnection, DbBackend, DbErr, EntityTrait, PrimaryKeyTrait, QuerySelect,
};
use sea_orm_migration::{MigratorTrait, SchemaManager};

use crate::backup;
use crate::connection::{Connection, Transaction};
use crate::entity::shared;
use crate::location::{Duty, Location};
use crate::migration::Migrator;
use crate::outage::{Complaint, Outage, complaint};
use crate::vault::{Vault, VaultError};

/// Of pending jobs, and of tokens.
pub(crate) const MOST_OF_A_USER: u64 = 1000;
/// Rows in one statement: SQLite allows 32,766 variables.
pub(crate) const ROWS_AT_ONCE: usize = 1000;

/// Milliseconds since 1970, UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub i64);

impl Timestamp {
    pub fn now() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
    }

    pub fn minus(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(millis(span)))
    }

    pub fn plus(self, span: Duration) -> Self {
        Self(self.0.saturating_add(millis(span)))
    }
}

fn millis(span: Duration) -> i64 {
    i64::try_from(span.as_millis()).unwrap_or(i64::MAX)
}

#[derive(Debug, thiserror::Error)]
pub enum DbError {
    #[error("cannot open {database}; {remedy}")]
    Open { database: String, remedy: &'static str, source: sqlx::Error },
    /// Nothing of it is changed.
    #[error(
        "{database} was written by a newer manager ({found}); start that version, or restore an older backup"
    )]
    Newer { database: String, found: String },
    #[error(
        "this manager's encryption key differs from the one that the database was created with; give all \
         replicas the same key (secrets.keyFile; by default secrets.key in the first manager's directory)"
    )]
    OtherKey,
    #[error(
        "cannot copy the database to {} before migrating it; the database is unchanged; check free space and permissions",
        copy.display()
    )]
    Backup { copy: PathBuf, source: std::io::Error },
    #[error("failed to migrate the database")]
    Migrate(#[source] DbErr),
    #[error("a database operation failed; see the manager's log")]
    Statement(#[source] DbErr),
    #[error("{0}")]
    Unavailable(Outage, #[source] DbErr),
    #[error("a text or a number is too large for the manager's database; names have at most 255 characters")]
    Unfit(#[source] DbErr),
    #[error(transparent)]
    Vault(#[from] VaultError),
    #[error("this name is already in use")]
    Taken,
    #[error("the token has been revoked")]
    Revoked,
    #[error("no other user has full permissions; create another root user first")]
    LastRoot,
    #[error("there is no such role; choose one from the list of roles")]
    NoRole,
    #[error("{0} still has this role; assign another role first")]
    RoleInUse(String),
    #[error("a user can have at most 1000 {0}; delete some first")]
    TooMany(&'static str),
    #[error("the resource was changed by another request; read it again and retry")]
    Changed,
}

impl From<DbErr> for DbError {
    fn from(error: DbErr) -> Self {
        match complaint(&error) {
            Complaint::Outage(outage) => Self::Unavailable(outage, error),
            Complaint::Unfit => Self::Unfit(error),
            Complaint::Other => Self::Statement(error),
        }
    }
}

/// The manager's memory; clones are the same database.
#[derive(Debug, Clone)]
pub struct Database {
    pub(crate) connection: Connection,
}

impl Database {
    /// Opens the database and brings its tables up to date; of replicas that do so together, one does the work.
    /// A SQLite database is copied before it is migrated.
    pub async fn at(location: &Location) -> Result<Self, DbError> {
        let alone = connect(location, Duty::Migrating).await?;
        let migrated = migrate(&alone, location).await;
        alone.close().await?;
        migrated?;
        let writer = connect(location, Duty::Writing).await?;
        Ok(Self { connection: Connection::new(connect(location, Duty::Reading).await?, writer) })
    }

    /// Checks without writing that the database opens, is not newer than this program, and has no other key than `vault`.
    /// Pass no vault if the manager's key has yet to be generated.
    pub async fn check(location: &Location, vault: Option<&Vault>) -> Result<(), DbError> {
        if matches!(location, Location::File(path) if !path.exists()) {
            return Ok(());
        }
        let connection = connect(location, Duty::Checking).await?;
        let checked = match (applied(&connection, location).await, location) {
            // The check ignores the write-ahead log, and during a checkpoint the file alone can be inconsistent.
            (Err(DbError::Migrate(_)), Location::File(path)) if has_log(path) => Ok(()),
            (Err(error), _) => Err(error),
            (Ok(_), Location::File(_)) => Ok(()),
            (Ok(_), _) => check_key(&connection, vault).await,
        };
        connection.close().await?;
        checked
    }

    /// True for a server's, which other managers may use too.
    pub fn is_shared(&self) -> bool {
        self.connection.get_database_backend() != DbBackend::Sqlite
    }

    /// A number that grows with each change by this process.
    pub fn changes(&self) -> u64 {
        self.connection.commits()
    }

    /// The number of the last step of the tables that this program knows.
    pub fn version() -> u32 {
        u32::try_from(Migrator::migrations().len()).unwrap_or(u32::MAX)
    }

    /// A transaction beside which nothing is written, by any replica: what it has read holds until its end.
    pub(crate) async fn begin(&self) -> Result<Transaction, DbError> {
        Ok(self.connection.begin().await?)
    }

    /// Begins a transaction for a change to a row that is still as it was `seen`. None when there is no such row.
    pub(crate) async fn lock<E>(
        &self,
        id: i64,
        seen: Option<&E::Model>,
    ) -> Result<Option<(Transaction, E::Model)>, DbError>
    where
        E: EntityTrait<Model: PartialEq, PrimaryKey: PrimaryKeyTrait<ValueType = i64>>,
    {
        let transaction = self.begin().await?;
        let Some(row) = E::find_by_id(id).one(&transaction).await? else { return Ok(None) };
        unchanged(&row, seen)?;
        Ok(Some((transaction, row)))
    }

    /// Waits for what is under way and closes the connections.
    pub async fn close(self) -> Result<(), DbError> {
        Ok(self.connection.close().await?)
    }
}

pub(crate) async fn connect(location: &Location, duty: Duty) -> Result<DatabaseConnection, DbError> {
    let remedy = match location {
        Location::File(_) => "check the directory's owner and free space",
        Location::Postgres(_) | Location::MySql(_) => {
            "check that the database server is running and that the URL is correct"
        }
    };
    let connected = location.connect(duty).await;
    connected.map_err(|source| DbError::Open { database: location.to_string(), remedy, source })
}

async fn migrate(alone: &DatabaseConnection, location: &Location) -> Result<(), DbError> {
    Migrator::lock(alone).await.map_err(DbError::Migrate)?;
    let version = applied(alone, location).await?;
    if let Location::File(path) = location
        && (1..Migrator::migrations().len()).contains(&version)
    {
        let copy = path.with_added_extension(format!("v{version}.backup"));
        backup::make(alone, &copy).await.map_err(|source| DbError::Backup { copy: copy.clone(), source })?;
        tracing::info!(copy = %copy.display(), "copied the database before migrating it; the previous release needs this copy");
    }
    Migrator::up(alone, None).await.map_err(DbError::Migrate)
}

/// Returns the number of migrations that the database has had, or [`DbError::Newer`].
pub(crate) async fn applied(connection: &DatabaseConnection, location: &Location) -> Result<usize, DbError> {
    let applied = Migrator::applied(connection).await.map_err(DbError::Migrate)?;
    match Migrator::newer(&applied) {
        Some(found) => Err(DbError::Newer { database: location.to_string(), found: found.clone() }),
        None => Ok(applied.len()),
    }
}

/// Predicts the result of [`Database::agree_on_key`]. Reads one column, because the tables may not be migrated yet.
async fn check_key(on: &DatabaseConnection, vault: Option<&Vault>) -> Result<(), DbError> {
    if !SchemaManager::new(on).has_table("shared").await? {
        return Ok(());
    }
    let column = shared::Entity::find_by_id(shared::ROW).select_only().column(shared::Column::KeyFingerprint);
    let agreed = column.into_tuple::<String>().one(on).await?.filter(|agreed| !agreed.is_empty());
    let own = vault.map(Vault::fingerprint).transpose()?;
    if agreed.is_some() && agreed != own { Err(DbError::OtherKey) } else { Ok(()) }
}

fn has_log(database: &Path) -> bool {
    let mut log = database.as_os_str().to_owned();
    log.push("-wal");
    std::fs::metadata(log).is_ok_and(|log| log.len() > 0)
}

/// A name that is taken is not the database's fault.
pub(crate) fn taken(error: DbErr) -> DbError {
    match error.sql_err() {
        Some(sea_orm::SqlErr::UniqueConstraintViolation(_)) => DbError::Taken,
        _ => error.into(),
    }
}

/// Optimistic concurrency: a row that is to be changed is still as it was `seen`, where somebody insists on that.
pub(crate) fn unchanged<M: PartialEq>(row: &M, seen: Option<&M>) -> Result<(), DbError> {
    if seen.is_none_or(|seen| seen == row) { Ok(()) } else { Err(DbError::Changed) }
}
