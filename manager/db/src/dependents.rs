//! The records that are deleted together with a user, a provider or a token.

use sea_orm::{ColumnTrait, EntityTrait, QueryFilter, QueryOrder, QuerySelect, QueryTrait};

use crate::database::{Database, DbError, Timestamp};
use crate::entity::{schedule, session, token, user};
use crate::users::made_with;

/// What some users own.
#[derive(Debug)]
pub struct Belongings {
    pub tokens: Vec<token::Model>,
    /// Those that have not expired.
    pub sessions: Vec<session::Model>,
    pub schedules: Vec<schedule::Model>,
}

/// One user, or all users of a provider.
#[derive(Debug, Clone, Copy)]
pub enum Owners<'a> {
    User(i64),
    Provider(&'a str),
}

impl Database {
    pub async fn belongings(&self, of: Owners<'_>, now: Timestamp) -> Result<Belongings, DbError> {
        let users = user::Entity::find().filter(match of {
            Owners::User(id) => user::Column::Id.eq(id),
            Owners::Provider(name) => user::Column::Provider.eq(name),
        });
        let ids = users.select_only().column(user::Column::Id).into_query();
        let tokens = token::Entity::find().filter(token::Column::UserId.in_subquery(ids.clone()));
        let sessions = session::Entity::find().filter(session::Column::UserId.in_subquery(ids.clone()));
        let sessions = sessions.filter(session::Column::ExpiresAt.gt(now.0));
        let schedules = schedule::Entity::find().filter(schedule::Column::UserId.in_subquery(ids));
        Ok(Belongings {
            tokens: tokens.order_by_asc(token::Column::Id).all(&self.connection).await?,
            sessions: sessions.order_by_asc(session::Column::Id).all(&self.connection).await?,
            schedules: schedules.order_by_asc(schedule::Column::Id).all(&self.connection).await?,
        })
    }

    /// The tokens that were created with this token, directly or not.
    pub async fn tokens_made_with(&self, id: i64) -> Result<Vec<token::Model>, DbError> {
        made_with(&self.connection, id).await
    }
}
