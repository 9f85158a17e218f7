//! Nodes that warm up, and the waves in which they share jobs. Also the jobs that keep them warm.

use std::time::Duration;

use sea_orm::sea_query::{Expr, OnConflict};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectionTrait, EntityTrait, IntoActiveModel, QueryFilter, QueryOrder,
    QuerySelect, QueryTrait,
};

use crate::database::{Database, DbError, Timestamp};
use crate::entity::warm_up::{Column, Entity, Model};
use crate::entity::{job, peer, placement};
use crate::offline;

/// Far longer than a node waits.
const KEEP_FOR: Duration = Duration::from_secs(24 * 3600);

impl Database {
    pub async fn warm_up(&self, cluster: i64, peer: &str) -> Result<Option<Model>, DbError> {
        Ok(Entity::find_by_id((cluster, peer.to_owned())).one(&self.connection).await?)
    }

    /// In place of the node's last one.
    pub async fn keep_warm_up(&self, row: Model) -> Result<(), DbError> {
        let same = OnConflict::columns([Column::ClusterId, Column::Peer])
            .update_columns([Column::Attempt, Column::Platform, Column::Wave, Column::AskedAt])
            .to_owned();
        let insert = Entity::insert(row.into_active_model().reset_all()).on_conflict(same);
        insert.exec_without_returning(&self.connection).await?;
        Ok(())
    }

    /// Makes one wave of all who wait like `node`, in its cluster and with its platform, unless another wave of the cluster is
    /// nearer than `gap`. Old warm-ups go meanwhile.
    pub async fn begin_wave(&self, node: &Model, gap: Duration, now: Timestamp) -> Result<(), DbError> {
        // Most who ask are too early, and are to keep no writer waiting.
        if has_wave_near(&self.connection, node.cluster_id, gap, now).await? {
            return Ok(());
        }
        let transaction = self.begin().await?;
        if has_wave_near(&transaction, node.cluster_id, gap, now).await? {
            return Ok(());
        }
        // One that has given up and gone would keep the wave's jobs pending.
        let present = peers_in(node.cluster_id);
        let waiting = Entity::update_many()
            .col_expr(Column::Wave, Expr::value(now.0))
            .filter(Column::ClusterId.eq(node.cluster_id))
            .filter(Column::Platform.eq(node.platform.as_str()))
            .filter(Column::Peer.in_subquery(present.select_only().column(peer::Column::Name).into_query()))
            .filter(Column::Wave.is_null());
        waiting.exec(&transaction).await?;
        Entity::delete_many().filter(Column::AskedAt.lt(now.minus(KEEP_FOR).0)).exec(&transaction).await?;
        Ok(transaction.commit().await?)
    }

    /// The names of its nodes.
    pub async fn wave(&self, cluster: i64, wave: i64) -> Result<Vec<String>, DbError> {
        let rows = Entity::find().filter(Column::ClusterId.eq(cluster)).filter(Column::Wave.eq(wave));
        let rows = rows.order_by_asc(Column::Peer).all(&self.connection).await?;
        Ok(rows.into_iter().map(|row| row.peer).collect())
    }

    /// True when a scheduler of the cluster has last said that the peer is with it.
    pub async fn has_peer(&self, cluster: i64, name: &str) -> Result<bool, DbError> {
        let rows = peers_in(cluster);
        Ok(rows.filter(peer::Column::Name.eq(name)).one(&self.connection).await?.is_some())
    }

    /// The layers of these jobs on one node.
    pub async fn placements_on(
        &self,
        node: &Model,
        jobs: Vec<i64>,
    ) -> Result<Vec<placement::Model>, DbError> {
        let rows = placement::Entity::find()
            .filter(placement::Column::JobId.is_in(jobs))
            .filter(placement::Column::ClusterId.eq(node.cluster_id))
            .filter(placement::Column::Peer.eq(node.peer.as_str()));
        Ok(rows.all(&self.connection).await?)
    }

    /// The newest jobs whose causes begin with `series`, the newest first.
    pub async fn jobs_of_series(&self, series: &str, most: u64) -> Result<Vec<job::Model>, DbError> {
        Ok(jobs_of(series).limit(most).all(&self.connection).await?)
    }

    /// The id of the newest of those jobs that knows its layers.
    pub async fn last_resolved_job(&self, series: &str) -> Result<Option<i64>, DbError> {
        let resolved = jobs_of(series).filter(job::Column::Manifest.is_not_null());
        Ok(resolved.select_only().column(job::Column::Id).into_tuple().one(&self.connection).await?)
    }
}

fn jobs_of(series: &str) -> sea_orm::Select<job::Entity> {
    job::Entity::find().filter(job::Column::Cause.starts_with(series)).order_by_desc(job::Column::Id)
}

/// Without those that have left their scheduler.
fn peers_in(cluster: i64) -> sea_orm::Select<peer::Entity> {
    let rows = peer::Entity::find().filter(peer::Column::ClusterId.eq(cluster));
    rows.filter(peer::Column::SchedulerId.not_in_subquery(offline::holders()))
}

/// On both sides of `now`: the clocks of two managers are never quite the same.
async fn has_wave_near(
    connection: &impl ConnectionTrait,
    cluster: i64,
    gap: Duration,
    now: Timestamp,
) -> Result<bool, DbError> {
    let near = Column::Wave.between(now.minus(gap).0, now.plus(gap).0);
    Ok(Entity::find().filter(Column::ClusterId.eq(cluster)).filter(near).one(connection).await?.is_some())
}
