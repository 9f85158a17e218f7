//! The place of the database, and connections to it.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use sea_orm::DatabaseConnection;
use sqlx::mysql::MySqlConnectOptions;
use sqlx::pool::PoolOptions;
use sqlx::postgres::PgConnectOptions;
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous};
use sqlx::{ConnectOptions, Connection, Executor, MySql, Postgres, Sqlite};
use url::Url;

use crate::connection::{FILE_READ_TIMEOUT, TIMEOUT};

/// A connection to a server is made anew after this long: its name may lead to another primary by then.
const CONNECTION_LIFE: Duration = Duration::from_secs(60);
/// The drivers pass over other parameters, and a mistyped one would leave TLS off.
const POSTGRES_PARAMETERS: &[&str] =
    &["sslmode", "sslrootcert", "sslcert", "sslkey", "host", "port", "application_name", "options"];
const MYSQL_PARAMETERS: &[&str] = &["ssl-mode", "ssl-ca", "ssl-cert", "ssl-key", "socket"];

/// The place of a database. A server's is parsed from its URL, and never shown.
#[derive(Clone)]
pub enum Location {
    /// SQLite's; made when it is missing.
    File(PathBuf),
    Postgres(Box<PgConnectOptions>),
    MySql(Box<MySqlConnectOptions>),
}

/// The fault of a URL, in words that have nothing of it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LocationError {
    #[error(
        "is not of the form postgres://USER:PASSWORD@HOST/DATABASE or mysql://...; write / ? # of a password as %2F %3F %23"
    )]
    Form,
    #[error("has an unknown parameter or an invalid value; the supported parameters are {}", .0.join(", "))]
    Parameter(&'static [&'static str]),
}

/// The purpose of connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Duty {
    Reading,
    Writing,
    /// Takes as long as it takes.
    Migrating,
    /// Reads without creating or changing any file.
    Checking,
}

impl FromStr for Location {
    type Err = LocationError;

    fn from_str(url: &str) -> Result<Self, LocationError> {
        let url = Url::parse(url).map_err(|_| LocationError::Form)?;
        match url.scheme() {
            "postgres" | "postgresql" => options(&url, POSTGRES_PARAMETERS).map(Self::Postgres),
            "mysql" | "mariadb" => options(&url, MYSQL_PARAMETERS).map(Self::MySql),
            _ => Err(LocationError::Form),
        }
    }
}

impl Location {
    pub(crate) async fn connect(&self, duty: Duty) -> Result<DatabaseConnection, sqlx::Error> {
        Ok(match self {
            // Even a read-only connection creates the journal files, unless it is told that the file is immutable.
            Self::File(path) if duty == Duty::Checking => {
                let file = SqliteConnectOptions::new().filename(path).read_only(true).immutable(true);
                pool::<Sqlite>(duty).connect_with(file.disable_statement_logging()).await?.into()
            }
            Self::File(path) => {
                let file = SqliteConnectOptions::new()
                    .filename(path)
                    .create_if_missing(true)
                    .foreign_keys(true)
                    .journal_mode(SqliteJournalMode::Wal)
                    // A token that was taken back is not good again after a power cut.
                    .synchronous(SqliteSynchronous::Full)
                    .disable_statement_logging();
                pool::<Sqlite>(duty)
                    .acquire_timeout(FILE_READ_TIMEOUT)
                    .test_before_acquire(false)
                    .connect_with(file)
                    .await?
                    .into()
            }
            Self::Postgres(server) => server_pool::<Postgres>(duty, duty.postgres_session())
                .connect_with(*server.clone())
                .await?
                .into(),
            Self::MySql(server) => {
                server_pool::<MySql>(duty, duty.mysql_session()).connect_with(*server.clone()).await?.into()
            }
        })
    }
}

impl Duty {
    /// The server takes the lock from a replica that has said nothing for 10 s.
    fn postgres_session(self) -> &'static str {
        match self {
            Self::Reading | Self::Writing | Self::Checking => {
                "SET default_transaction_isolation = 'read committed'; SET statement_timeout = '10s'; \
                 SET idle_in_transaction_session_timeout = '10s'"
            }
            Self::Migrating => "SET client_min_messages = warning; SET statement_timeout = 0",
        }
    }

    /// The same; and a text that is too long is refused, not cut.
    fn mysql_session(self) -> &'static str {
        match self {
            Self::Reading | Self::Migrating | Self::Checking => {
                "SET sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION'"
            }
            Self::Writing => {
                "SET sql_mode = 'STRICT_ALL_TABLES', wait_timeout = 10, innodb_lock_wait_timeout = 10"
            }
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "the database {}", path.display()),
            Self::Postgres(_) | Self::MySql(_) => f.write_str("the database of database.url"),
        }
    }
}

fn options<O: ConnectOptions>(url: &Url, known: &'static [&str]) -> Result<Box<O>, LocationError> {
    let are_known = url.query_pairs().all(|(key, _)| known.contains(&&*key));
    let options =
        are_known.then(|| O::from_url(url).ok()).flatten().ok_or(LocationError::Parameter(known))?;
    Ok(Box::new(options.disable_statement_logging()))
}

/// Takes back only connections that are sound. It would wait for a server that has vanished until TCP gives up, a quarter of
/// an hour. And when SQLite has ended a transaction by itself, on a full disk, the driver goes on as if within it: later ones
/// would be savepoints, and their commits none.
fn pool<D: sqlx::Database>(duty: Duty) -> PoolOptions<D> {
    let connections = if duty == Duty::Reading { 4 } else { 1 };
    let pool = PoolOptions::<D>::new().max_connections(connections).acquire_timeout(TIMEOUT);
    pool.max_lifetime(None).after_release(|connection, _| {
        Box::pin(async move {
            tokio::time::timeout(TIMEOUT, connection.ping())
                .await
                .map_err(|_| sqlx::Error::PoolTimedOut)??;
            Ok(!connection.is_in_transaction())
        })
    })
}

fn server_pool<D: sqlx::Database>(duty: Duty, session: &'static str) -> PoolOptions<D>
where
    for<'c> &'c mut D::Connection: Executor<'c, Database = D>,
{
    // The lock for migrations is the connection's.
    let life = (duty != Duty::Migrating).then_some(CONNECTION_LIFE);
    pool::<D>(duty).max_lifetime(life).after_connect(move |connection, _| {
        Box::pin(async move { connection.execute(session).await.map(drop) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_checked_and_never_shown() {
        for (url, is_good) in [
            ("postgres://d7y:hunter2@db/d7y?sslmode=verify-full&sslrootcert=/ca.pem", true),
            ("mariadb://d7y:hunter2@db:3307/d7y?ssl-mode=verify_identity", true),
            ("postgres://d7y@db/d7y?sslpassword=hunter2", false),
            ("postgres://d7y@db/d7y?sslmode=hunter2", false),
            ("mysql://d7y:hunter2@db/d7y?tls=true", false),
            ("mysql://d7y:hunter2/x@db/d7y", false),
            ("sqlite:hunter2", false),
        ] {
            let parsed = url.parse::<Location>();
            assert_eq!(parsed.is_ok(), is_good, "{url}");
            let said = parsed.map_or_else(|error| error.to_string(), |location| location.to_string());
            assert!(!said.contains("hunter2"), "{said}");
        }
    }
}
