use std::time::Duration;

use sea_orm::ActiveValue::{NotSet, Set};
use sea_orm::{
    ColumnTrait, Condition, EntityTrait, IntoActiveModel, PaginatorTrait, QueryFilter, QueryOrder,
    QuerySelect, QueryTrait,
};

use crate::database::{Database, DbError, Timestamp};
use crate::entity::audit::{ActiveModel, Column, Entity, Model};

impl Database {
    /// Returns its id. Each takes two with it that are older than `keep`: no more, because the clock may be wrong.
    pub async fn add_audit(&self, record: Model, keep: Duration) -> Result<i64, DbError> {
        let oldest = Entity::find()
            .select_only()
            .column(Column::Id)
            .order_by_asc(Column::CreatedAt)
            .limit(2)
            .into_query();
        let is_over = Column::CreatedAt.lt(Timestamp(record.created_at).minus(keep).0);
        Entity::delete_many()
            .filter(Column::Id.in_subquery(oldest))
            .filter(is_over)
            .exec(&self.connection)
            .await?;
        let id = Entity::insert(ActiveModel { id: NotSet, ..record.into_active_model() })
            .exec(&self.connection)
            .await?
            .last_insert_id;
        Ok(id)
    }

    /// Adds what became of the request.
    pub async fn finish_audit(&self, id: i64, status: i32, change: String) -> Result<(), DbError> {
        let outcome = ActiveModel { status: Set(status), change: Set(change), ..Default::default() };
        Entity::update_many().set(outcome).filter(Column::Id.eq(id)).exec(&self.connection).await?;
        Ok(())
    }

    /// A page, from 1, of the records that have `search` in them, the newest first; and how many those are.
    pub async fn audits(
        &self,
        search: Option<&str>,
        page: u64,
        size: u64,
    ) -> Result<(Vec<Model>, u64), DbError> {
        let columns = [
            Column::Actor,
            Column::Credential,
            Column::Address,
            Column::Method,
            Column::Path,
            Column::Change,
        ];
        let anywhere =
            |text| columns.iter().fold(Condition::any(), |any, column| any.add(column.contains(text)));
        let found = Entity::find().apply_if(search, |all, text| all.filter(anywhere(text)));
        let pages = found.order_by_desc(Column::Id).paginate(&self.connection, size.max(1));
        Ok((pages.fetch_page(page.saturating_sub(1)).await?, pages.num_items().await?))
    }
}
