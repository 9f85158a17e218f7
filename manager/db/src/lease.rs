//! The holder of a job. A lease runs out by the database's clock, which no clock on a wall moves.

use std::collections::HashMap;
use std::time::Duration;

use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, Condition, EntityTrait, QueryFilter, QueryOrder, QuerySelect};

use crate::database::{Database, DbError, Timestamp};
use crate::entity::job::{Column, Entity, Model, State};
use crate::replicas;

impl Database {
    /// Takes or renews the lease on pending jobs that are ours or nobody's. They are the holder's to carry on. Where there are
    /// more than `most`, users take turns with their oldest ones.
    pub async fn claim(&self, holder: &str, lease: Duration, most: u64) -> Result<Vec<Model>, DbError> {
        let transaction = self.begin().await?;
        let now = Timestamp(replicas::row(&transaction).await?.clock);
        let is_ours = Condition::any().add(Column::LeaseHolder.eq(holder)).add(Column::LeaseUntil.lte(now.0));
        let free =
            Entity::find().filter(Column::State.eq(State::Pending)).filter(is_ours).order_by_asc(Column::Id);
        let free = free.select_only().columns([Column::Id, Column::UserId]).into_tuple();
        let chosen = in_turns(free.all(&transaction).await?, most);
        let held = Entity::update_many()
            .col_expr(Column::LeaseHolder, Expr::value(holder))
            .col_expr(Column::LeaseUntil, Expr::value(now.plus(lease).0));
        held.filter(Column::Id.is_in(chosen.clone())).exec(&transaction).await?;
        transaction.commit().await?;
        Ok(Entity::find()
            .filter(Column::Id.is_in(chosen))
            .order_by_asc(Column::Id)
            .all(&self.connection)
            .await?)
    }
}

/// Of jobs with their users, the oldest first.
fn in_turns(jobs: Vec<(i64, i64)>, most: u64) -> Vec<i64> {
    let mut before = HashMap::new();
    let mut turn_of = |user| *before.entry(user).and_modify(|turn| *turn += 1).or_insert(0_u64);
    let mut turns: Vec<_> = jobs.into_iter().map(|(job, user)| (turn_of(user), job)).collect();
    turns.sort_unstable();
    turns.into_iter().zip(0..most).map(|((_, job), _)| job).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_users_jobs_keep_no_other_ones_waiting() {
        assert_eq!(in_turns(vec![(1, 7), (2, 7), (3, 7), (4, 7), (5, 8), (6, 9)], 4), [1, 5, 6, 2]);
    }
}
