//! The way of every statement to the database, the same for all three kinds.
//!
//! Reads go to several connections. All that writes goes to one, in a transaction that holds the database's one lock, also
//! when it is a single statement: so there is one writer at a time among all replicas, and nothing deadlocks. No write
//! is waited for beyond [`TIMEOUT`]; one that was given up is rolled back, unless it was the commit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sea_orm::{
    ConnAcquireErr, ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr, EntityTrait,
    ExecResult, QueryResult, QuerySelect, SqliteTransactionMode, Statement, TransactionOptions,
    TransactionTrait, Value,
};
use sea_orm_migration::async_trait::async_trait;

use crate::entity::shared;
use crate::outage::{Complaint, Outage, complaint};

/// For a connection, the lock, or a statement's answer.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// The same for reading a file. That has no server to lose, and no writer to wait for: a read is late when this process is busy.
pub(crate) const FILE_READ_TIMEOUT: Duration = Duration::from_secs(25);
/// A database that had no room counts as full for this long: rows that are only changed may still fit.
const FULL_FOR: Duration = Duration::from_secs(10);

/// The connections of one process; clones are the same.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    readers: DatabaseConnection,
    writer: DatabaseConnection,
    record: Arc<WriteRecord>,
}

/// The holder of the lock; rolled back when it is dropped.
#[derive(Debug)]
pub(crate) struct Transaction {
    inner: DatabaseTransaction,
    record: Arc<WriteRecord>,
}

#[derive(Debug, Default)]
struct WriteRecord {
    commits: AtomicU64,
    found_full: Mutex<Option<Instant>>,
}

impl Connection {
    pub fn new(readers: DatabaseConnection, writer: DatabaseConnection) -> Self {
        Self { readers, writer, record: Arc::default() }
    }

    pub async fn begin(&self) -> Result<Transaction, DbErr> {
        let sqlite_transaction_mode = Some(SqliteTransactionMode::Immediate);
        let options = TransactionOptions { sqlite_transaction_mode, ..TransactionOptions::default() };
        let inner = self.record.attempt(async {
            let transaction = self.writer.begin_with_options(options).await?;
            shared::Entity::find_by_id(shared::ROW).lock_exclusive().one(&transaction).await?;
            Ok(transaction)
        });
        Ok(Transaction { inner: inner.await?, record: self.record.clone() })
    }

    pub fn commits(&self) -> u64 {
        self.record.commits.load(Ordering::Acquire)
    }

    pub fn was_full(&self) -> bool {
        self.record.found_full.lock().is_some_and(|at| at.elapsed() < FULL_FOR)
    }

    /// The writer last: it is the one that empties SQLite's journal.
    pub async fn close(self) -> Result<(), DbErr> {
        within(TIMEOUT, self.readers.close()).await?;
        within(TIMEOUT, self.writer.close()).await
    }
}

impl Transaction {
    pub async fn commit(self) -> Result<(), DbErr> {
        self.record.attempt(self.inner.commit()).await?;
        self.record.commits.fetch_add(1, Ordering::Release);
        Ok(())
    }
}

impl WriteRecord {
    async fn attempt<T>(&self, work: impl Future<Output = Result<T, DbErr>>) -> Result<T, DbErr> {
        within(TIMEOUT, work).await.inspect_err(|error| {
            if complaint(error) == Complaint::Outage(Outage::Full) {
                *self.found_full.lock() = Some(Instant::now());
            }
        })
    }
}

#[async_trait]
impl ConnectionTrait for Connection {
    fn get_database_backend(&self) -> DbBackend {
        self.writer.get_database_backend()
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        let transaction = self.begin().await?;
        let done = transaction.execute_raw(statement).await?;
        transaction.commit().await.map(|()| done)
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        self.execute_raw(Statement::from_string(self.get_database_backend(), sql)).await
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        Ok(self.query_all_raw(statement).await?.into_iter().next())
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        if statement.sql.starts_with("SELECT ") {
            let time_limit =
                if statement.db_backend == DbBackend::Sqlite { FILE_READ_TIMEOUT } else { TIMEOUT };
            return within(time_limit, self.readers.query_all_raw(without_nul(statement))).await;
        }
        let transaction = self.begin().await?;
        let rows = transaction.query_all_raw(statement).await?;
        transaction.commit().await.map(|()| rows)
    }
}

#[async_trait]
impl ConnectionTrait for Transaction {
    fn get_database_backend(&self) -> DbBackend {
        self.inner.get_database_backend()
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        self.record.attempt(self.inner.execute_raw(without_nul(statement))).await
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        self.record.attempt(self.inner.execute_unprepared(sql)).await
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        Ok(self.query_all_raw(statement).await?.into_iter().next())
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        self.record.attempt(self.inner.query_all_raw(without_nul(statement))).await
    }
}

async fn within<T>(time_limit: Duration, work: impl Future<Output = Result<T, DbErr>>) -> Result<T, DbErr> {
    let late = DbErr::ConnectionAcquire(ConnAcquireErr::Timeout);
    tokio::time::timeout(time_limit, work).await.unwrap_or(Err(late))
}

/// PostgreSQL has no NUL in a text; it is U+FFFD in all databases, when it is kept and when it is looked for.
pub(crate) fn without_nul(mut statement: Statement) -> Statement {
    for value in statement.values.iter_mut().flat_map(|values| &mut values.0) {
        if let Value::String(Some(text)) = value
            && text.contains('\0')
        {
            *text = text.replace('\0', "\u{fffd}");
        }
    }
    statement
}
