use sea_orm_migration::prelude::*;
use sea_orm_migration::schema::{big_integer, string};

use super::{create, table};

/// The row that replicas lock, with their clock and their key.
pub(super) struct Replicas;

impl MigrationName for Replicas {
    fn name(&self) -> &str {
        "0009_replicas"
    }
}

#[async_trait::async_trait]
impl MigrationTrait for Replicas {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        let columns =
            [big_integer("id").primary_key().take(), big_integer("clock"), string("key_fingerprint")];
        create(manager, table("shared", columns)).await?;
        manager.execute(Query::delete().from_table("shared").to_owned()).await?;
        let mut row = Query::insert();
        row.into_table("shared").columns(["id", "clock", "key_fingerprint"]);
        manager.execute(row.values_panic([1_i64.into(), 0_i64.into(), "".into()]).to_owned()).await
    }
}
