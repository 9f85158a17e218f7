use std::time::Duration;

use sea_orm::ActiveValue::{NotSet, Set};
use sea_orm::{ColumnTrait, EntityTrait, IntoActiveModel, QueryFilter, QueryOrder, QuerySelect};

use crate::database::{Database, DbError, Timestamp};
use crate::entity::audit::{ActiveModel, Column, Entity, Model};
use crate::selection::Selection;

impl Database {
    /// Returns its id. Each takes two with it that are older than `keep`: no more, because the clock may be wrong.
    pub async fn add_audit(&self, record: Model, keep: Duration) -> Result<i64, DbError> {
        let (transaction, horizon) = (self.begin().await?, Timestamp(record.created_at).minus(keep));
        let over = Entity::find().filter(Column::CreatedAt.lt(horizon.0)).order_by_asc(Column::CreatedAt);
        let over: Vec<i64> =
            over.limit(2).select_only().column(Column::Id).into_tuple().all(&transaction).await?;
        Entity::delete_many().filter(Column::Id.is_in(over)).exec(&transaction).await?;
        let row = ActiveModel { id: NotSet, ..record.into_active_model() };
        let id = Entity::insert(row).exec(&transaction).await?.last_insert_id;
        transaction.commit().await?;
        Ok(id)
    }

    /// Adds what became of the request.
    pub async fn finish_audit(&self, id: i64, status: i32, change: String) -> Result<(), DbError> {
        let outcome = ActiveModel { status: Set(status), change: Set(change), ..Default::default() };
        Entity::update_many().set(outcome).filter(Column::Id.eq(id)).exec(&self.connection).await?;
        Ok(())
    }

    /// The id, actor, method and status of the newest records.
    pub async fn last_audits(&self, most: u64) -> Result<Vec<(i64, String, String, i32)>, DbError> {
        let last = Entity::find().order_by_desc(Column::Id).limit(most).select_only();
        let last = last.columns([Column::Id, Column::Actor, Column::Method, Column::Status]);
        Ok(last.into_tuple().all(&self.connection).await?)
    }

    /// The next records behind the one with this id, the oldest first.
    pub async fn audits_after(&self, id: i64, most: u64) -> Result<Vec<Model>, DbError> {
        let later = Entity::find().filter(Column::Id.gt(id)).order_by_asc(Column::Id);
        Ok(later.limit(most).all(&self.connection).await?)
    }

    /// A page of the records, the newest first; and how many all pages have.
    pub async fn audits(&self, selection: &Selection) -> Result<(Vec<Model>, u64), DbError> {
        use Column::*;
        let fields = [Id, Actor, Credential, Address, Method, Path, Status, Change, CreatedAt];
        self.select(Entity::find(), &fields, selection).await
    }
}
