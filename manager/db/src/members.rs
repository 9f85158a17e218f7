//! Who keeps alive, and the peers that schedulers speak of.

use std::collections::HashSet;

use sea_orm::sea_query::Expr;
use sea_orm::{
    ActiveModelTrait, ActiveValue::Set, ColumnTrait, Condition, EntityTrait, PaginatorTrait, QueryFilter,
    QueryOrder, QuerySelect, QueryTrait, Select,
};

use crate::connection::Transaction;
use crate::database::{Database, DbError, ROWS_AT_ONCE, Timestamp};
use crate::entity::member::{ActiveModel, Column, Entity, Kind, Model};
use crate::entity::peer;
use crate::offline;
use crate::selection::Selection;

/// A member as it announces itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewMember {
    pub kind: Kind,
    pub cluster_id: i64,
    pub name: String,
    pub address: String,
    pub version: String,
}

/// A peer as its scheduler sees it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SeenPeer {
    pub name: String,
    pub role: peer::Role,
    pub address: String,
}

impl Database {
    /// Takes in a member that announces itself, for the first time or again: `now` for people, and `heard` as
    /// [`Self::keep_alive`] has it. The row stands for this registration: the next one, at whichever replica, has a later
    /// `updated_at`.
    pub async fn register(
        &self,
        member: NewMember,
        now: Timestamp,
        heard: Timestamp,
    ) -> Result<Model, DbError> {
        let transaction = self.begin().await?;
        let same = Entity::find().filter(Column::ClusterId.eq(member.cluster_id));
        let same = same.filter(Column::Kind.eq(member.kind)).filter(Column::Name.eq(&member.name));
        let known = same.one(&transaction).await?;
        let row = ActiveModel {
            kind: Set(member.kind),
            cluster_id: Set(member.cluster_id),
            name: Set(member.name),
            address: Set(member.address),
            version: Set(member.version),
            last_keep_alive_at: Set(heard.0),
            created_at: Set(known.as_ref().map_or(now.0, |known| known.created_at)),
            updated_at: Set(known.as_ref().map_or(now.0, |known| now.0.max(known.updated_at + 1))),
            ..Default::default()
        };
        let row = match known {
            Some(known) => ActiveModel { id: Set(known.id), ..row }.update(&transaction).await?,
            None => row.insert(&transaction).await?,
        };
        transaction.commit().await?;
        Ok(row)
    }

    /// `heard` is of the database's clock.
    pub async fn keep_alive(&self, member: i64, heard: Timestamp) -> Result<(), DbError> {
        self.set_keep_alive(Condition::all().add(Column::Id.eq(member)), heard.0).await
    }

    /// A member that went is in no view from now on, unless it has registered again.
    pub async fn silence(&self, member: &Model) -> Result<(), DbError> {
        self.set_keep_alive(as_registered(member), 0).await
    }

    async fn set_keep_alive(&self, member: Condition, at: i64) -> Result<(), DbError> {
        let update = Entity::update_many().col_expr(Column::LastKeepAliveAt, Expr::value(at));
        update.filter(member).exec(&self.connection).await?;
        Ok(())
    }

    /// Members of a kind that said something since then.
    pub async fn alive(&self, kind: Kind, since: Timestamp) -> Result<Vec<Model>, DbError> {
        let alive = Entity::find().filter(Column::Kind.eq(kind)).filter(Column::LastKeepAliveAt.gte(since.0));
        Ok(alive.order_by_asc(Column::Id).all(&self.connection).await?)
    }

    /// Replaces what this scheduler said about its peers before, unless it has registered again. A peer that stays keeps its id.
    pub async fn replace_peers(
        &self,
        scheduler: &Model,
        seen: Vec<SeenPeer>,
        now: Timestamp,
    ) -> Result<(), DbError> {
        let transaction = self.begin().await?;
        let rows = peers_of(std::slice::from_ref(scheduler)).all(&transaction).await?;
        let known = |peer::Model { name, role, address, .. }| SeenPeer { name, role, address };
        let before: Vec<_> = rows.into_iter().map(known).collect();
        write_difference(transaction, scheduler, [&before, &seen], now).await
    }

    /// The same for who has written `before` himself, and knows that it was committed. No row is read: a node that joins ten thousand
    /// keeps no writer waiting.
    pub async fn change_peers(
        &self,
        scheduler: &Model,
        before: &[SeenPeer],
        seen: &[SeenPeer],
        now: Timestamp,
    ) -> Result<(), DbError> {
        write_difference(self.begin().await?, scheduler, [before, seen], now).await
    }

    /// The peers of schedulers that said something since then, each peer once.
    pub async fn peers(&self, since: Timestamp) -> Result<Vec<peer::Model>, DbError> {
        Ok(distinct_peers_of(&self.alive(Kind::Scheduler, since).await?).all(&self.connection).await?)
    }

    /// A page of these schedulers' peers, and how many all pages have.
    pub async fn page_of_peers(
        &self,
        schedulers: &[Model],
        Selection { page, size, .. }: &Selection,
    ) -> Result<(Vec<peer::Model>, u64), DbError> {
        let pages = distinct_peers_of(schedulers).paginate(&self.connection, (*size).max(1));
        Ok((pages.fetch_page(page.saturating_sub(1)).await?, pages.num_items().await?))
    }
}

async fn write_difference(
    transaction: Transaction,
    scheduler: &Model,
    [before, seen]: [&[SeenPeer]; 2],
    now: Timestamp,
) -> Result<(), DbError> {
    if Entity::find().filter(as_registered(scheduler)).one(&transaction).await?.is_none() {
        return Ok(());
    }
    let mut gone: HashSet<_> = before.iter().collect();
    let fresh: Vec<_> = seen.iter().filter(|peer| !gone.remove(peer)).collect();
    let gone: Vec<_> = gone.into_iter().map(|peer| peer.name.as_str()).collect();
    for gone in gone.chunks(ROWS_AT_ONCE) {
        offline::note_departure(&transaction, scheduler, gone, now).await?;
    }
    let row = |peer: &&SeenPeer| peer::ActiveModel {
        cluster_id: Set(scheduler.cluster_id),
        scheduler_id: Set(scheduler.id),
        name: Set(peer.name.clone()),
        role: Set(peer.role),
        address: Set(peer.address.clone()),
        created_at: Set(now.0),
        ..Default::default()
    };
    for fresh in fresh.chunks(ROWS_AT_ONCE) {
        peer::Entity::insert_many(fresh.iter().map(row)).exec_without_returning(&transaction).await?;
    }
    Ok(transaction.commit().await?)
}

fn as_registered(member: &Model) -> Condition {
    Condition::all().add(Column::Id.eq(member.id)).add(Column::UpdatedAt.eq(member.updated_at))
}

/// A peer has a row at each scheduler that it is connected to. The newest one has its current address.
fn distinct_peers_of(schedulers: &[Model]) -> Select<peer::Entity> {
    let rows = peers_of(schedulers);
    if schedulers.len() < 2 {
        return rows;
    }
    let newest = peer::Entity::find()
        .filter(peer::Column::SchedulerId.is_in(schedulers.iter().map(|row| row.id)))
        .select_only()
        .column_as(peer::Column::Id.max(), "newest")
        .group_by(peer::Column::ClusterId)
        .group_by(peer::Column::Name);
    rows.filter(peer::Column::Id.in_subquery(newest.into_query()))
}

fn peers_of(schedulers: &[Model]) -> Select<peer::Entity> {
    let theirs = peer::Column::SchedulerId.is_in(schedulers.iter().map(|row| row.id));
    peer::Entity::find().filter(theirs).order_by_asc(peer::Column::Id)
}
