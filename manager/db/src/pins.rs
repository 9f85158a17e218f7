//! The jobs that pin content. A job's row is the only record of who owns its pin, so pruning spares it.

use std::collections::HashMap;

use sea_orm::{ColumnTrait, EntityTrait, QueryFilter, QueryOrder, QuerySelect};

use crate::database::{Database, DbError, MOST_OF_A_USER, Timestamp};
use crate::entity::job::{Column, Entity};

/// SQLite allows 32,766 variables in a statement.
const MAX_SPARED: usize = 30_000;

impl Database {
    /// The ids of each user's newest jobs with a pin. A user who creates many displaces only their own.
    pub(crate) async fn pinning_jobs(&self, since: Timestamp) -> Result<Vec<i64>, DbError> {
        let rows = Entity::find().filter(Column::Args.contains(r#""pin_until":"#));
        let rows = rows.filter(Column::CreatedAt.gte(since.0)).order_by_desc(Column::Id);
        let rows = rows.select_only().columns([Column::Id, Column::UserId]).into_tuple();
        let mut rows: Vec<(i64, i64)> = rows.all(&self.connection).await?;
        let mut counts = HashMap::new();
        rows.retain(|(_, user)| {
            *counts.entry(*user).and_modify(|count| *count += 1).or_insert(1) <= MOST_OF_A_USER
        });
        Ok(rows.into_iter().take(MAX_SPARED).map(|(id, _)| id).collect())
    }
}
