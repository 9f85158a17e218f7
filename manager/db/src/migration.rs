//! What the tables looked like, step by step. A step that has been released is never changed.

#![allow(
    elided_lifetimes_in_paths,
    reason = "async_trait binds a named lifetime elsewhere than the trait does"
)]

mod people;
mod portable;
mod preheats;
mod replicas;
mod scopes;
mod switches;
#[cfg(test)]
mod tests;

use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend};
use sea_orm_migration::prelude::*;
use sea_orm_migration::schema::{
    big_integer, big_integer_null, big_pk_auto, binary, boolean, integer, string, string_null, string_uniq,
    text,
};

use portable::{add, create, index};

pub(crate) struct Migrator;

#[async_trait::async_trait]
impl MigratorTrait for Migrator {
    fn migrations() -> Vec<Box<dyn MigrationTrait>> {
        vec![
            Box::new(First),
            Box::new(SettingsAndUsers),
            Box::new(TokensOfTokens),
            Box::new(SessionsAndAudit),
            Box::new(Hosts),
            Box::new(scopes::Scopes),
            Box::new(people::People),
            Box::new(preheats::Preheats),
            Box::new(replicas::Replicas),
            Box::new(switches::ScheduleSwitch),
        ]
    }
}

impl Migrator {
    /// Makes other replicas wait with their migration until this connection is closed.
    pub async fn lock(alone: &DatabaseConnection) -> Result<(), DbErr> {
        let lock = match alone.get_database_backend() {
            // "d7y" as a number.
            DbBackend::Postgres => "SELECT pg_advisory_lock(6567801)",
            DbBackend::MySql => "DO GET_LOCK(LEFT(CONCAT('d7y ', DATABASE()), 64), 86400)",
            _ => return Ok(()),
        };
        alone.execute_unprepared(lock).await.map(drop)
    }

    /// Returns the names of the migrations that the database has had. Only reads.
    pub async fn applied(connection: &DatabaseConnection) -> Result<Vec<String>, DbErr> {
        if !SchemaManager::new(connection).has_table("seaql_migrations").await? {
            return Ok(Vec::new());
        }
        let rows = connection.query_all(Query::select().column("version").from("seaql_migrations")).await?;
        rows.iter().map(|row| row.try_get("", "version")).collect()
    }

    /// Returns the last of the applied migrations that this program does not know.
    pub fn newer(applied: &[String]) -> Option<&String> {
        let known = Self::migrations();
        applied.iter().filter(|name| known.iter().all(|step| step.name() != *name)).max()
    }
}

struct First;

impl MigrationName for First {
    fn name(&self) -> &str {
        "0001_first"
    }
}

#[async_trait::async_trait]
impl MigrationTrait for First {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        for table in cluster_tables().into_iter().chain(user_tables()).chain(job_tables()) {
            create(manager, table).await?;
        }
        let unique = [
            ("member", &["cluster_id", "kind", "name"][..]),
            ("peer", &["cluster_id", "scheduler_id", "name"][..]),
            ("registry_credential", &["registry", "job_id"][..]),
        ];
        for (table, columns) in unique {
            index(manager, Index::create().unique().take(), &format!("{table}_unique"), table, columns)
                .await?;
        }
        index(manager, Index::create(), "job_state", "job", &["state"]).await
    }

    async fn down(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        let tables = [
            "job_placement",
            "job_layer",
            "job",
            "registry_credential",
            "personal_access_token",
            "user",
            "peer",
            "member",
            "cluster",
        ];
        for table in tables {
            manager.drop_table(Table::drop().table(table).take()).await?;
        }
        Ok(())
    }
}

/// What a cluster's daemons are set to, and users that may not log in any more.
struct SettingsAndUsers;

impl SettingsAndUsers {
    fn columns() -> [(&'static str, ColumnDef); 3] {
        [
            ("cluster", text("peer_config").default("{}").take()),
            ("cluster", text("scheduler_config").default("{}").take()),
            ("user", boolean("disabled").default(false).take()),
        ]
    }
}

impl MigrationName for SettingsAndUsers {
    fn name(&self) -> &str {
        "0002_settings_and_users"
    }
}

#[async_trait::async_trait]
impl MigrationTrait for SettingsAndUsers {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        for (table, column) in Self::columns() {
            add(manager, table, column).await?;
        }
        Ok(())
    }

    async fn down(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        for (table, column) in Self::columns() {
            let name = column.get_column_name();
            manager.alter_table(Table::alter().table(table).drop_column(name).take()).await?;
        }
        Ok(())
    }
}

/// Which token a token was made with.
struct TokensOfTokens;

const TOKENS: &str = "personal_access_token";

impl MigrationName for TokensOfTokens {
    fn name(&self) -> &str {
        "0003_tokens_of_tokens"
    }
}

#[async_trait::async_trait]
impl MigrationTrait for TokensOfTokens {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        add(manager, TOKENS, big_integer_null("made_with")).await
    }

    async fn down(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        manager.alter_table(Table::alter().table(TOKENS).drop_column("made_with").take()).await
    }
}

/// Who is signed in at the console, and who changed what.
struct SessionsAndAudit;

impl MigrationName for SessionsAndAudit {
    fn name(&self) -> &str {
        "0004_sessions_and_audit"
    }
}

#[async_trait::async_trait]
impl MigrationTrait for SessionsAndAudit {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        let session = table(
            "session",
            [
                big_pk_auto("id"),
                big_integer("user_id"),
                string_uniq("hash"),
                string("address"),
                big_integer("created_at"),
                big_integer("expires_at"),
            ],
        );
        let audit = table(
            "audit",
            [
                big_pk_auto("id"),
                big_integer("created_at"),
                string("actor"),
                string("credential"),
                string("address"),
                string("method"),
                string("path"),
                integer("status"),
                text("change"),
            ],
        );
        for table in [part_of(session, "user_id", "user"), audit] {
            create(manager, table).await?;
        }
        index(manager, Index::create(), "audit_created_at", "audit", &["created_at"]).await
    }

    async fn down(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        manager.drop_table(Table::drop().table("audit").take()).await?;
        manager.drop_table(Table::drop().table("session").take()).await
    }
}

/// Join tokens, and the hosts that have joined.
struct Hosts;

impl MigrationName for Hosts {
    fn name(&self) -> &str {
        "0005_hosts"
    }
}

#[async_trait::async_trait]
impl MigrationTrait for Hosts {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        let token = table(
            "join_token",
            [
                big_pk_auto("id"),
                string_uniq("hash"),
                string("roles"),
                string_null("name"),
                big_integer("uses_left"),
                big_integer("created_at"),
                big_integer("expires_at"),
            ],
        );
        let host = table(
            "host",
            [
                big_pk_auto("id"),
                string("name"),
                string_uniq("key"),
                string("roles"),
                big_integer("token_id"),
                big_integer("created_at"),
                big_integer("expires_at"),
                big_integer_null("revoked_at"),
            ],
        );
        for table in [token, host] {
            create(manager, table).await?;
        }
        index(manager, Index::create(), "host_name", "host", &["name"]).await
    }

    async fn down(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        manager.drop_table(Table::drop().table("host").take()).await?;
        manager.drop_table(Table::drop().table("join_token").take()).await
    }
}

fn table(name: &'static str, columns: impl IntoIterator<Item = ColumnDef>) -> TableCreateStatement {
    let mut table = Table::create();
    table.table(name);
    for column in columns {
        table.col(column);
    }
    table
}

/// Rows that go with the row of another table.
fn part_of(
    mut table: TableCreateStatement,
    column: &'static str,
    whole: &'static str,
) -> TableCreateStatement {
    let from = table.get_table_name().cloned();
    let mut key = ForeignKey::create();
    if let Some(from) = from {
        key.from_tbl(from);
    }
    key.from_col(column).to_tbl(whole).to_col("id").on_delete(ForeignKeyAction::Cascade);
    table.foreign_key(&mut key).take()
}

fn cluster_tables() -> [TableCreateStatement; 3] {
    let cluster = table(
        "cluster",
        [
            big_pk_auto("id"),
            string_uniq("name"),
            text("bio"),
            boolean("is_default"),
            big_integer("created_at"),
            big_integer("updated_at"),
        ],
    );
    let member = table(
        "member",
        [
            big_pk_auto("id"),
            string("kind"),
            big_integer("cluster_id"),
            string("name"),
            string("address"),
            string("version"),
            big_integer("last_keep_alive_at"),
            big_integer("created_at"),
            big_integer("updated_at"),
        ],
    );
    let peer = table(
        "peer",
        [
            big_pk_auto("id"),
            big_integer("cluster_id"),
            big_integer("scheduler_id"),
            string("name"),
            string("role"),
            string("address"),
            big_integer("created_at"),
        ],
    );
    [cluster, part_of(member, "cluster_id", "cluster"), part_of(peer, "scheduler_id", "member")]
}

fn user_tables() -> [TableCreateStatement; 3] {
    let user = table(
        "user",
        [
            big_pk_auto("id"),
            string_uniq("name"),
            string("password_hash"),
            string("role"),
            big_integer("created_at"),
        ],
    );
    let token = table(
        "personal_access_token",
        [
            big_pk_auto("id"),
            big_integer("user_id"),
            string("name"),
            string_uniq("hash"),
            text("scopes"),
            big_integer_null("expires_at"),
            big_integer("created_at"),
        ],
    );
    let credential = table(
        "registry_credential",
        [
            big_pk_auto("id"),
            string("registry"),
            big_integer("job_id"),
            binary("sealed"),
            big_integer("created_at"),
            big_integer("updated_at"),
        ],
    );
    [user, part_of(token, "user_id", "user"), credential]
}

fn job_tables() -> [TableCreateStatement; 3] {
    let job = table(
        "job",
        [
            big_pk_auto("id"),
            string("kind"),
            text("bio"),
            text("args"),
            text("clusters"),
            string("state"),
            text("note"),
            string_null("manifest"),
            string("lease_holder"),
            big_integer("lease_until"),
            big_integer("deadline_at"),
            big_integer("user_id"),
            big_integer("created_at"),
            big_integer("updated_at"),
        ],
    );
    let mut layer = table("job_layer", [big_integer("job_id"), integer("number"), text("reference")]);
    layer.primary_key(Index::create().col("job_id").col("number"));
    let mut placement = table(
        "job_placement",
        [
            big_integer("job_id"),
            big_integer("cluster_id"),
            string("peer"),
            integer("layer"),
            string("state"),
            big_integer("bytes_done"),
            big_integer("bytes_total"),
            text("error"),
            big_integer("updated_at"),
        ],
    );
    placement.primary_key(Index::create().col("job_id").col("cluster_id").col("peer").col("layer"));
    [job, part_of(layer, "job_id", "job"), part_of(placement, "job_id", "job")]
}
