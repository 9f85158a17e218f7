use sea_orm_migration::prelude::*;
use sea_orm_migration::schema::boolean;

use super::add;

/// A cluster's switch `schedule`.
pub(super) struct ScheduleSwitch;

impl MigrationName for ScheduleSwitch {
    fn name(&self) -> &str {
        "0010_switches"
    }
}

#[async_trait::async_trait]
impl MigrationTrait for ScheduleSwitch {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        add(manager, "cluster", boolean("schedule").default(true).take()).await
    }
}
