use sea_orm_migration::prelude::*;
use sea_orm_migration::schema::{boolean, text, text_null};

use super::add;

/// The nodes that a cluster is for, its switches and its warm-up; and users that are tenants of some clusters.
pub(super) struct Scopes;

impl MigrationName for Scopes {
    fn name(&self) -> &str {
        "0006_scopes"
    }
}

#[async_trait::async_trait]
impl MigrationTrait for Scopes {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        add(manager, "cluster", text("scopes").default("{}").take()).await?;
        add(manager, "cluster", boolean("preheats").default(true).take()).await?;
        add(manager, "cluster", text("warm_up").default("[]").take()).await?;
        add(manager, "user", text_null("clusters")).await
    }
}
