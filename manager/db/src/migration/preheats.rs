use sea_orm_migration::prelude::*;
use sea_orm_migration::schema::{
    big_integer, big_integer_null, big_pk_auto, boolean, string, string_null, text,
};

use super::{add, create, index, part_of, table};

/// The causes of jobs that nobody asks for by hand: schedules, pushes, and nodes that warm up.
pub(super) struct Preheats;

impl MigrationName for Preheats {
    fn name(&self) -> &str {
        "0008_preheats"
    }
}

#[async_trait::async_trait]
impl MigrationTrait for Preheats {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        let schedule = table(
            "schedule",
            [
                big_pk_auto("id"),
                big_integer("user_id"),
                string("cron"),
                text("bio"),
                text("args"),
                text("clusters"),
                big_integer("timeout_seconds"),
                boolean("paused"),
                big_integer("next_at"),
                big_integer_null("last_job_id"),
                text("note"),
                big_integer("created_at"),
            ],
        );
        let mut warm_up = table(
            "warm_up",
            [
                big_integer("cluster_id"),
                string("peer"),
                big_integer("attempt"),
                string("platform"),
                big_integer_null("wave"),
                big_integer("asked_at"),
            ],
        );
        warm_up.primary_key(Index::create().col("cluster_id").col("peer"));
        create(manager, part_of(schedule, "user_id", "user")).await?;
        create(manager, part_of(warm_up, "cluster_id", "cluster")).await?;
        add(manager, "job", string_null("cause")).await?;
        index(manager, Index::create().unique().take(), "job_cause", "job", &["cause"]).await
    }
}
