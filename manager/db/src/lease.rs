//! The holder of a job. A lease runs out by the database's clock, which no clock on a wall moves.

use std::time::Duration;

use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, Condition, EntityTrait, QueryFilter, QueryOrder, QuerySelect};

use crate::database::{Database, DbError, Timestamp};
use crate::entity::job::{Column, Entity, Model, State};
use crate::replicas;

/// The holder of a job that is still being made: its maker frees it, or was killed.
const MAKER: &str = "its maker";

/// One who carries on jobs, and for how long without a word.
#[derive(Debug, Clone)]
pub struct Lease {
    holder: String,
    duration: Duration,
}

impl Lease {
    pub fn new(holder: impl Into<String>, duration: Duration) -> Self {
        Self { holder: holder.into(), duration }
    }
}

impl Database {
    /// Takes or renews the lease on the oldest pending jobs that are ours or nobody's. They are the holder's to carry on.
    pub async fn claim(&self, lease: &Lease, most: u64) -> Result<Vec<Model>, DbError> {
        let transaction = self.begin().await?;
        let now = Timestamp(replicas::row(&transaction).await?.clock);
        let is_pending = || Column::State.eq(State::Pending);
        let give_to = |holder: &str| {
            let held = Entity::update_many().col_expr(Column::LeaseHolder, Expr::value(holder));
            held.col_expr(Column::LeaseUntil, Expr::value(now.plus(lease.duration).0)).filter(is_pending())
        };
        let unfinished = give_to(MAKER).filter(Column::LeaseHolder.eq("")).filter(Column::LeaseUntil.ne(0));
        unfinished.exec(&transaction).await?;
        let is_ours =
            Condition::any().add(Column::LeaseHolder.eq(&lease.holder)).add(Column::LeaseUntil.lte(now.0));
        let jobs = Entity::find().filter(is_pending()).filter(is_ours).order_by_asc(Column::Id);
        let jobs = jobs.limit(most).all(&transaction).await?;
        give_to(&lease.holder)
            .filter(Column::Id.is_in(jobs.iter().map(|job| job.id)))
            .exec(&transaction)
            .await?;
        transaction.commit().await?;
        Ok(jobs)
    }
}
