//! The clock and the key that all managers on one database share (`docs/adr/0015`).
//!
//! The database's clock is a row. Managers wind it on by their monotonic clocks and go by the furthest, so that no clock on
//! any wall moves it, the server's neither. It stands while no manager runs.

use std::time::Duration;

use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, ConnectionTrait, DbErr, EntityTrait, QueryFilter, QueryOrder};

use crate::database::{Database, DbError, Timestamp};
use crate::entity::{job, member, shared};
use crate::outage::Outage;
use crate::vault::Vault;

impl Database {
    /// The database's clock for a manager that starts. It begins where the rows of a manager without one end, else at `wall`.
    pub async fn join_clock(&self, wall: Timestamp) -> Result<Timestamp, DbError> {
        let transaction = self.begin().await?;
        let mut clock = row(&transaction).await?.clock;
        if clock == 0 {
            let heard = member::Entity::find().order_by_desc(member::Column::LastKeepAliveAt);
            let heard = heard.one(&transaction).await?.map(|row| row.last_keep_alive_at);
            let ended = job::Entity::find().filter(job::Column::State.ne(job::State::Pending));
            let ended = ended.order_by_desc(job::Column::LeaseUntil).one(&transaction).await?;
            clock = heard.max(ended.map(|row| row.lease_until)).filter(|at| *at > 0).unwrap_or(wall.0);
            set(&transaction, shared::Column::Clock, clock).await?;
        }
        transaction.commit().await?;
        Ok(Timestamp(clock))
    }

    /// Brings the database's clock to `now`, unless another manager has it further; returns where it is.
    ///
    /// After an `outage` of this manager's, with members' patience: where the clock has stood for a third of that, nobody
    /// could note who is alive, and those who were until then are heard now.
    pub async fn wind_clock(&self, now: Timestamp, outage: Option<Duration>) -> Result<Timestamp, DbError> {
        let transaction = self.begin().await?;
        let before = Timestamp(row(&transaction).await?.clock);
        let now = now.max(before);
        if let Some(heartbeat_timeout) =
            outage.filter(|heartbeat_timeout| before.plus(*heartbeat_timeout / 3) < now)
        {
            let heard = member::Column::LastKeepAliveAt;
            let alive = member::Entity::update_many().filter(heard.gte(before.minus(heartbeat_timeout).0));
            alive.col_expr(heard, Expr::value(now.0)).exec(&transaction).await?;
        }
        set(&transaction, shared::Column::Clock, now.0).await?;
        transaction.commit().await?;
        Ok(now)
    }

    /// An outage that recent writes have met, and that winding the clock need not meet.
    pub fn recent_outage(&self) -> Option<Outage> {
        self.connection.was_full().then_some(Outage::Full)
    }

    /// Makes this key that of all replicas, unless another one is.
    ///
    /// # Errors
    /// [`DbError::OtherKey`] then.
    pub async fn agree_on_key(&self, vault: &Vault) -> Result<(), DbError> {
        let (transaction, own) = (self.begin().await?, vault.fingerprint()?);
        let agreed = row(&transaction).await?.key_fingerprint;
        if !agreed.is_empty() && agreed != own {
            return Err(DbError::OtherKey);
        }
        set(&transaction, shared::Column::KeyFingerprint, own).await?;
        Ok(transaction.commit().await?)
    }
}

pub(crate) async fn row(on: &impl ConnectionTrait) -> Result<shared::Model, DbErr> {
    let found = shared::Entity::find_by_id(shared::ROW).one(on).await?;
    found.ok_or_else(|| {
        DbErr::RecordNotFound(
            "the only row of the table `shared` is missing; restore the database from a backup".to_owned(),
        )
    })
}

async fn set(on: &impl ConnectionTrait, column: shared::Column, value: impl Into<Expr>) -> Result<(), DbErr> {
    shared::Entity::update_many().col_expr(column, value.into()).exec(on).await.map(drop)
}
