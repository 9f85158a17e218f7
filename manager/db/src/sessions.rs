use std::ops::Range;

use sea_orm::{
    ActiveValue::Set, ColumnTrait, ConnectionTrait, DbErr, EntityTrait, QueryFilter, QueryOrder, QueryTrait,
};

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

    /// Whether the user had it.
    pub async fn end_session(&self, user: i64, id: i64) -> Result<bool, DbError> {
        Ok(end(&self.connection, user, Some(id)).await? > 0)
    }
}

/// One of a user's sessions, or all.
pub(crate) async fn end(on: &impl ConnectionTrait, user: i64, only: Option<i64>) -> Result<u64, DbErr> {
    let rows = Entity::delete_many()
        .filter(Column::UserId.eq(user))
        .apply_if(only, |rows, id| rows.filter(Column::Id.eq(id)));
    Ok(rows.exec(on).await?.rows_affected)
}
