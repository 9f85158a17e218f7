//! Join tokens, and the hosts that have joined with them.

use std::ops::Range;
use std::time::Duration;

use sea_orm::ActiveValue::{NotSet, Set};
use sea_orm::sea_query::Expr;
use sea_orm::{
    ActiveModelTrait, ColumnTrait, Condition, ConnectionTrait, DbErr, EntityTrait, IntoActiveModel,
    QueryFilter, QueryOrder, QuerySelect,
};

use crate::database::{Database, DbError, Timestamp};
use crate::entity::{host, join_token, member};
use crate::selection::Selection;

/// A host is forgotten this long after its last certificate has ended, and has to join again.
const KEEP_HOSTS: Duration = Duration::from_secs(400 * 24 * 3600);
/// A revoked key is told to all until this long after that, and after its last certificate has ended: their clocks may be behind,
/// and connections outlive certificates.
const KEEP_REVOKED: Duration = Duration::from_secs(30 * 24 * 3600);
/// The `token_id` of a host that has joined as a Kubernetes Node. Ids of join tokens begin at 1.
const KUBERNETES: i64 = 0;
const NODE_ROLE: &str = "node";

/// A host that wants to join.
#[derive(Debug, Clone)]
pub struct NewHost<'a> {
    pub token_hash: &'a str,
    pub key: &'a str,
    pub name: &'a str,
    /// Of its first certificate, from now.
    pub life: Range<Timestamp>,
    /// Hosts whose certificates have ended before are gone.
    pub gone_before: Timestamp,
}

/// The reason why a host gets no certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unadmitted {
    #[error(
        "the join token is unknown, used up, expired or revoked; create another with `d7y cluster join-token`"
    )]
    Token,
    #[error(
        "another host has the name {0}; revoke that host, or join with a token that was created with --name {0}"
    )]
    Taken(String),
    #[error(
        "this node cannot join the cluster, because a seed or a scheduler has the name {0}; rename one of them"
    )]
    NotANode(String),
    #[error("this host has been revoked; it can join again with a new token")]
    Revoked,
    #[error("the manager does not know this host; join again with a new token")]
    Unknown,
}

impl Database {
    /// Returns it with its id. Those that are of no use any more go.
    pub async fn add_join_token(&self, token: join_token::Model) -> Result<join_token::Model, DbError> {
        use join_token::{ActiveModel, Column, Entity};
        let is_over =
            Condition::any().add(Column::UsesLeft.lte(0)).add(Column::ExpiresAt.lte(token.created_at));
        Entity::delete_many().filter(is_over).exec(&self.connection).await?;
        let row = ActiveModel { id: NotSet, ..token.into_active_model() };
        Ok(Entity::insert(row).exec_with_returning(&self.connection).await?)
    }

    /// Those that can still be used.
    pub async fn join_tokens(&self, now: Timestamp) -> Result<Vec<join_token::Model>, DbError> {
        Ok(usable(now).order_by_asc(join_token::Column::Id).all(&self.connection).await?)
    }

    /// False when there was none. Its hosts stay.
    pub async fn remove_join_token(&self, id: i64) -> Result<bool, DbError> {
        Ok(join_token::Entity::delete_by_id(id).exec(&self.connection).await?.rows_affected > 0)
    }

    /// Uses a token once.
    ///
    /// A name is free when nobody has it, or its host has the same roles and is gone; that of a seed or scheduler that has the cluster's
    /// secret never is. Only a token made for one name takes it all the same. Whoever had it is revoked.
    pub async fn admit_host(&self, new: NewHost<'_>) -> Result<Result<host::Model, Unadmitted>, DbError> {
        let NewHost { token_hash, key, name, life, gone_before } = new;
        let (transaction, now) = (self.begin().await?, life.start);
        let token = usable(now).filter(join_token::Column::Hash.eq(token_hash)).one(&transaction).await?;
        let Some(token) = token else { return Ok(Err(Unadmitted::Token)) };
        let name = token.name.as_deref().unwrap_or(name);
        let last = host::Entity::find().filter(host::Column::Name.eq(name)).order_by_desc(host::Column::Id);
        let is_member =
            member::Entity::find().filter(member::Column::Name.eq(name)).one(&transaction).await?.is_some();
        let is_taken = match last.one(&transaction).await? {
            Some(last) if last.roles == token.roles => {
                last.revoked_at.is_none() && last.expires_at >= gone_before.0
            }
            last => is_member || last.is_some_and(|last| last.revoked_at.is_none()),
        };
        if is_taken && token.name.is_none() {
            return Ok(Err(Unadmitted::Taken(name.to_owned())));
        }
        let admitted =
            replace(&transaction, name, key, (token.id, &token.roles, token.cluster.clone()), life).await?;
        let uses_left = Set(token.uses_left - 1);
        join_token::ActiveModel { uses_left, ..token.into_active_model() }.update(&transaction).await?;
        transaction.commit().await?;
        Ok(Ok(admitted))
    }

    /// Admits a host that has proved to be the Kubernetes Node `name`. An earlier node with that name is revoked.
    /// The name of a seed or a scheduler is refused.
    pub async fn admit_node(
        &self,
        key: &str,
        name: &str,
        life: Range<Timestamp>,
    ) -> Result<Result<host::Model, Unadmitted>, DbError> {
        let transaction = self.begin().await?;
        let member = member::Entity::find().filter(member::Column::Name.eq(name)).one(&transaction).await?;
        let holder = named(name).one(&transaction).await?;
        if member.is_some() || holder.is_some_and(|holder| holder.roles != NODE_ROLE) {
            return Ok(Err(Unadmitted::NotANode(name.to_owned())));
        }
        let admitted = replace(&transaction, name, key, (KUBERNETES, NODE_ROLE, None), life).await?;
        transaction.commit().await?;
        Ok(Ok(admitted))
    }

    /// The hosts that have joined as Kubernetes Nodes and are not revoked.
    pub async fn kubernetes_nodes(&self) -> Result<Vec<host::Model>, DbError> {
        let nodes = host::Entity::find().filter(host::Column::TokenId.eq(KUBERNETES));
        Ok(nodes.filter(host::Column::RevokedAt.is_null()).all(&self.connection).await?)
    }

    /// Revokes exactly this host, and not a later one with its name. Returns false if it was revoked already.
    pub async fn revoke_host_by_id(&self, id: i64, now: Timestamp) -> Result<bool, DbError> {
        let update = host::Entity::update_many().col_expr(host::Column::RevokedAt, Expr::value(now.0));
        let update = update.filter(host::Column::Id.eq(id)).filter(host::Column::RevokedAt.is_null());
        Ok(update.exec(&self.connection).await?.rows_affected > 0)
    }

    /// Notes that the host with this key is given a certificate until then, however long ago its last one has ended.
    pub async fn renew_host(
        &self,
        key: &str,
        until: Timestamp,
    ) -> Result<Result<host::Model, Unadmitted>, DbError> {
        let transaction = self.begin().await?;
        let found = host::Entity::find().filter(host::Column::Key.eq(key)).one(&transaction).await?;
        let Some(found) = found else { return Ok(Err(Unadmitted::Unknown)) };
        if found.revoked_at.is_some() {
            return Ok(Err(Unadmitted::Revoked));
        }
        let expires_at = Set(found.expires_at.max(until.0));
        let renewed =
            host::ActiveModel { expires_at, ..found.into_active_model() }.update(&transaction).await?;
        transaction.commit().await?;
        Ok(Ok(renewed))
    }

    /// None when no host of this name is left to revoke.
    pub async fn revoke_host(&self, name: &str, now: Timestamp) -> Result<Option<host::Model>, DbError> {
        let transaction = self.begin().await?;
        let revoked = revoke(&transaction, name, now).await?;
        transaction.commit().await?;
        Ok(revoked)
    }

    /// By name; revoked ones too.
    pub async fn hosts(&self) -> Result<Vec<host::Model>, DbError> {
        let all = host::Entity::find().order_by_asc(host::Column::Name).order_by_asc(host::Column::Id);
        Ok(all.all(&self.connection).await?)
    }

    /// A page of the hosts, the last one first; and how many all pages have.
    pub async fn select_hosts(&self, selection: &Selection) -> Result<(Vec<host::Model>, u64), DbError> {
        use host::Column::*;
        let fields = [Id, Name, Roles, TokenId, CreatedAt, ExpiresAt, RevokedAt];
        self.select(host::Entity::find(), &fields, selection).await
    }

    /// The keys that all daemons have to refuse.
    pub async fn revoked_keys(&self, now: Timestamp) -> Result<Vec<String>, DbError> {
        let since = now.minus(KEEP_REVOKED).0;
        let is_recent =
            Condition::any().add(host::Column::ExpiresAt.gt(since)).add(host::Column::RevokedAt.gt(since));
        let revoked = host::Entity::find().filter(host::Column::RevokedAt.is_not_null()).filter(is_recent);
        Ok(revoked.select_only().column(host::Column::Key).into_tuple().all(&self.connection).await?)
    }
}

fn usable(now: Timestamp) -> sea_orm::Select<join_token::Entity> {
    join_token::Entity::find()
        .filter(join_token::Column::UsesLeft.gt(0))
        .filter(join_token::Column::ExpiresAt.gt(now.0))
}

fn named(name: &str) -> sea_orm::Select<host::Entity> {
    host::Entity::find().filter(host::Column::Name.eq(name)).filter(host::Column::RevokedAt.is_null())
}

/// Adds a host, and revokes the one that had its name.
async fn replace(
    on: &impl ConnectionTrait,
    name: &str,
    key: &str,
    (token_id, roles, cluster): (i64, &str, Option<String>),
    life: Range<Timestamp>,
) -> Result<host::Model, DbErr> {
    let now = life.start;
    revoke(on, name, now).await?;
    let is_forgotten = host::Column::ExpiresAt.lt(now.minus(KEEP_HOSTS).0);
    // One for each that comes, and no more: the clock may be wrong.
    if let Some(old) = host::Entity::find().filter(is_forgotten).one(on).await? {
        host::Entity::delete_by_id(old.id).exec(on).await?;
    }
    let row = host::ActiveModel {
        name: Set(name.to_owned()),
        key: Set(key.to_owned()),
        roles: Set(roles.to_owned()),
        cluster: Set(cluster),
        token_id: Set(token_id),
        created_at: Set(now.0),
        expires_at: Set(life.end.0),
        ..Default::default()
    };
    host::Entity::insert(row).exec_with_returning(on).await
}

async fn revoke(on: &impl ConnectionTrait, name: &str, now: Timestamp) -> Result<Option<host::Model>, DbErr> {
    let Some(found) = named(name).one(on).await? else { return Ok(None) };
    host::ActiveModel { revoked_at: Set(Some(now.0)), ..found.into_active_model() }.update(on).await.map(Some)
}
