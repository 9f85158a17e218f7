//! Peers that were connected to a scheduler and are now connected to none.
//!
//! When a peer leaves, its row moves to its cluster's *holder*, and `created_at` becomes the time of leaving. The holder is a
//! scheduler's row that is never alive. This needs no migration, so release 7c55f28 still opens the database, and shows none of these rows.
//! The rows of a scheduler that has died stay with it, and [`Database::sweep_offline`] gives them their time.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use sea_orm::ActiveValue::{NotSet, Set};
use sea_orm::sea_query::{Expr, SelectStatement};
use sea_orm::{ColumnTrait, ConnectionTrait, DbErr, EntityTrait, QueryFilter, QuerySelect, QueryTrait};

use crate::database::{Database, DbError, ROWS_AT_ONCE, Timestamp};
use crate::entity::{host, member, peer};

/// No real member has a space in its name.
const HOLDER: &str = "offline peers";

/// The rows that belong to no live scheduler.
#[derive(Default)]
struct Absent {
    /// One row for each offline peer, by cluster and name, and whether it is the holder's.
    offline: BTreeMap<(i64, String), (peer::Model, bool)>,
    /// The ids of rows whose peer is connected again, or revoked.
    obsolete: Vec<i64>,
}

impl Database {
    /// The offline peers by cluster and name. `created_at` is the time since which each is offline.
    ///
    /// Schedulers that were heard since `horizon` are alive. Revoked hosts are left out.
    pub async fn offline_peers(
        &self,
        horizon: Timestamp,
        now: Timestamp,
    ) -> Result<Vec<peer::Model>, DbError> {
        let rows = absent(&self.connection, horizon).await?.offline.into_values();
        let dated = |(row, is_held): (peer::Model, bool)| {
            if is_held { row } else { peer::Model { created_at: now.0, ..row } }
        };
        Ok(rows.map(dated).collect())
    }

    /// Dates the peers of dead schedulers, and forgets peers that are back, revoked, or offline for longer than `keep_for`.
    pub async fn sweep_offline(
        &self,
        horizon: Timestamp,
        now: Timestamp,
        keep_for: Duration,
    ) -> Result<(), DbError> {
        let is_due =
            |(row, is_held): &(peer::Model, bool)| !is_held || row.created_at < now.minus(keep_for).0;
        // Most sweeps change nothing, and should not take the writer's lock.
        let found = absent(&self.connection, horizon).await?;
        if found.obsolete.is_empty() && !found.offline.values().any(is_due) {
            return Ok(());
        }
        let transaction = self.begin().await?;
        let Absent { offline, obsolete } = absent(&transaction, horizon).await?;
        for ids in obsolete.chunks(ROWS_AT_ONCE) {
            let rows =
                peer::Entity::delete_many().filter(peer::Column::Id.is_in(padded(ids.iter().copied())));
            rows.exec(&transaction).await?;
        }
        for (row, is_held) in offline.into_values().filter(is_due).take(ROWS_AT_ONCE) {
            if is_held {
                remove(&transaction, horizon, (row.cluster_id, &row.name)).await?;
                continue;
            }
            // A copy, because a scheduler that only missed heartbeats goes on to report changes to its rows.
            let scheduler_id = Set(holder(&transaction, row.cluster_id, now).await?);
            let copy = peer::ActiveModel { id: NotSet, scheduler_id, created_at: Set(now.0), ..row.into() };
            peer::Entity::insert(copy).exec_without_returning(&transaction).await?;
        }
        Ok(transaction.commit().await?)
    }

    /// Forgets an offline peer until it connects again.
    pub async fn forget_offline(&self, horizon: Timestamp, peer: &peer::Model) -> Result<(), DbError> {
        Ok(remove(&self.connection, horizon, (peer.cluster_id, &peer.name)).await?)
    }
}

/// Moves the rows of peers that have left this scheduler to the holder.
pub(crate) async fn note_departure(
    on: &impl ConnectionTrait,
    scheduler: &member::Model,
    names: &[&str],
    now: Timestamp,
) -> Result<(), DbErr> {
    let holder = holder(on, scheduler.cluster_id, now).await?;
    let of = |member: i64| {
        let named = peer::Column::Name.is_in(padded(names.iter().copied()));
        sea_orm::Condition::all()
            .add(peer::Column::ClusterId.eq(scheduler.cluster_id))
            .add(peer::Column::SchedulerId.eq(member))
            .add(named)
    };
    peer::Entity::delete_many().filter(of(holder)).exec(on).await?;
    let moved = peer::Entity::update_many()
        .col_expr(peer::Column::SchedulerId, Expr::value(holder))
        .col_expr(peer::Column::CreatedAt, Expr::value(now.0));
    moved.filter(of(scheduler.id)).exec(on).await.map(drop)
}

/// Selects the ids of the holders of all clusters.
pub(crate) fn holders() -> SelectStatement {
    let rows = member::Entity::find().filter(member::Column::Name.eq(HOLDER));
    rows.select_only().column(member::Column::Id).into_query()
}

fn alive(horizon: Timestamp) -> SelectStatement {
    let rows = member::Entity::find().filter(member::Column::LastKeepAliveAt.gte(horizon.0));
    rows.select_only().column(member::Column::Id).into_query()
}

/// Returns the id of the cluster's holder, which is created at its first use.
async fn holder(on: &impl ConnectionTrait, cluster: i64, now: Timestamp) -> Result<i64, DbErr> {
    let known = member::Entity::find().filter(member::Column::ClusterId.eq(cluster));
    if let Some(known) = known.filter(member::Column::Name.eq(HOLDER)).one(on).await? {
        return Ok(known.id);
    }
    let row = member::ActiveModel {
        kind: Set(member::Kind::Scheduler),
        cluster_id: Set(cluster),
        name: Set(HOLDER.to_owned()),
        address: Set(String::new()),
        version: Set(String::new()),
        last_keep_alive_at: Set(i64::MIN),
        created_at: Set(now.0),
        updated_at: Set(now.0),
        ..Default::default()
    };
    Ok(member::Entity::insert(row).exec_with_returning(on).await?.id)
}

async fn remove(
    on: &impl ConnectionTrait,
    horizon: Timestamp,
    (cluster, name): (i64, &str),
) -> Result<(), DbErr> {
    let rows = peer::Entity::delete_many().filter(peer::Column::ClusterId.eq(cluster));
    let rows = rows.filter(peer::Column::Name.eq(name));
    rows.filter(peer::Column::SchedulerId.not_in_subquery(alive(horizon))).exec(on).await.map(drop)
}

async fn absent(on: &impl ConnectionTrait, horizon: Timestamp) -> Result<Absent, DbErr> {
    let rows = peer::Entity::find().filter(peer::Column::SchedulerId.not_in_subquery(alive(horizon)));
    let (rows, mut absent) = (rows.all(on).await?, Absent::default());
    if rows.is_empty() {
        return Ok(absent);
    }
    let holders = member::Entity::find().filter(member::Column::Name.eq(HOLDER)).all(on).await?;
    let holders: HashSet<i64> = holders.iter().map(|holder| holder.id).collect();
    let mut settled = HashSet::new();
    for part in rows.chunks(ROWS_AT_ONCE) {
        settled.extend(connected_or_revoked(on, horizon, part).await?);
    }
    for row in rows {
        let is_held = holders.contains(&row.scheduler_id);
        let key = (row.cluster_id, row.name.clone());
        if settled.contains(&row.name) {
            absent.obsolete.push(row.id);
        } else if is_held || !absent.offline.contains_key(&key) {
            absent.offline.insert(key, (row, is_held));
        }
    }
    Ok(absent)
}

/// The names of those of these peers that are not offline. One that is connected in another cluster has moved there.
async fn connected_or_revoked(
    on: &impl ConnectionTrait,
    horizon: Timestamp,
    rows: &[peer::Model],
) -> Result<Vec<String>, DbErr> {
    let names = || padded(rows.iter().map(|row| row.name.as_str()));
    let connected = peer::Entity::find().filter(peer::Column::Name.is_in(names()));
    let connected = connected.filter(peer::Column::SchedulerId.in_subquery(alive(horizon)));
    let mut found: Vec<String> =
        connected.select_only().column(peer::Column::Name).into_tuple().all(on).await?;
    // A name that has joined again has a revoked row and a valid one.
    let mut is_revoked = BTreeMap::new();
    for host in host::Entity::find().filter(host::Column::Name.is_in(names())).all(on).await? {
        *is_revoked.entry(host.name).or_insert(true) &= host.revoked_at.is_some();
    }
    found.extend(is_revoked.into_iter().filter_map(|(name, is_revoked)| is_revoked.then_some(name)));
    Ok(found)
}

/// Repeats the last value up to a power of two. Each length of a list makes another prepared statement, which every connection caches.
fn padded<T: Clone>(values: impl Iterator<Item = T>) -> Vec<T> {
    let mut values: Vec<T> = values.collect();
    if let Some(last) = values.last().cloned() {
        values.resize(values.len().next_power_of_two(), last);
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_any_length_make_few_statements() {
        let lengths: HashSet<usize> = (0..=ROWS_AT_ONCE).map(|length| padded(0..length).len()).collect();
        assert_eq!(lengths.len(), 12);
        assert_eq!(padded(1..=3), [1, 2, 3, 3]);
    }
}
