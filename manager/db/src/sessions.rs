use std::ops::Range;

use sea_orm::{ActiveValue::Set, ColumnTrait, ConnectionTrait, DbErr, EntityTrait, QueryFilter, QueryOrder};

use crate::database::{Database, DbError, Timestamp};
use crate::entity::session::{ActiveModel, Column, Entity, Model};
use crate::entity::user;

/// Of one user; one more ends the oldest.
const MAX_SESSIONS: usize = 32;

impl Database {
    /// None when the user has gone, been disabled, lost its mapping or got another password since that was checked.
    pub async fn add_session(
        &self,
        user: &user::Model,
        hash: String,
        address: String,
        life: Range<Timestamp>,
    ) -> Result<Option<Model>, DbError> {
        let transaction = self.begin().await?;
        let now = user::Entity::find_by_id(user.id).one(&transaction).await?;
        let is_out = |now: &user::Model| now.disabled || (now.provider.is_some() && now.vouched_at.is_none());
        if now.is_none_or(|now| is_out(&now) || now.password_hash != user.password_hash) {
            return Ok(None);
        }
        let others = Entity::find()
            .filter(Column::UserId.eq(user.id))
            .order_by_desc(Column::Id)
            .all(&transaction)
            .await?;
        let oldest = others.into_iter().skip(MAX_SESSIONS - 1).map(|row| row.id);
        Entity::delete_many().filter(Column::Id.is_in(oldest)).exec(&transaction).await?;
        let row = ActiveModel {
            user_id: Set(user.id),
            hash: Set(hash),
            address: Set(address),
            created_at: Set(life.start.0),
            expires_at: Set(life.end.0),
            ..Default::default()
        };
        let session = Entity::insert(row).exec_with_returning(&transaction).await?;
        transaction.commit().await?;
        Ok(Some(session))
    }

    /// The session with this hash that has not expired, and whose it is.
    pub async fn session(&self, hash: &str, now: Timestamp) -> Result<Option<(Model, user::Model)>, DbError> {
        let found = Entity::find().filter(Column::Hash.eq(hash)).filter(Column::ExpiresAt.gt(now.0));
        let Some(session) = found.one(&self.connection).await? else { return Ok(None) };
        Ok(self.user(session.user_id).await?.map(|user| (session, user)))
    }

    /// Those of a user that have not expired, the newest first.
    pub async fn sessions(&self, user: i64, now: Timestamp) -> Result<Vec<Model>, DbError> {
        let found = Entity::find().filter(Column::UserId.eq(user)).filter(Column::ExpiresAt.gt(now.0));
        Ok(found.order_by_desc(Column::Id).all(&self.connection).await?)
    }

    pub async fn session_by_id(&self, id: i64) -> Result<Option<Model>, DbError> {
        Ok(Entity::find_by_id(id).one(&self.connection).await?)
    }

    pub async fn end_session(&self, id: i64) -> Result<(), DbError> {
        Entity::delete_by_id(id).exec(&self.connection).await?;
        Ok(())
    }
}

/// Ends all sessions of a user.
pub(crate) async fn end(on: &impl ConnectionTrait, user: i64) -> Result<(), DbErr> {
    Entity::delete_many().filter(Column::UserId.eq(user)).exec(on).await.map(drop)
}
