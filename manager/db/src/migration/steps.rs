//! What the tables looked like, step by step. A step that has been released is never changed.

use sea_orm::ConnectionTrait;
use sea_orm::sea_query::ExprTrait;
use sea_orm_migration::prelude::*;
use sea_orm_migration::schema::{
    big_integer, big_integer_null, big_pk_auto, binary, blob, boolean, integer, string, string_null,
    string_uniq, text, text_null,
};

use super::portable::{add, create, index};

/// The function that makes a step's changes.
pub(super) type Up = for<'a> fn(
    &'a SchemaManager<'_>,
) -> std::pin::Pin<Box<dyn Future<Output = Result<(), DbErr>> + Send + 'a>>;

/// The database records each step by its name.
pub(super) const STEPS: [(&str, Up); 12] = [
    ("0001_first", |manager| Box::pin(first(manager))),
    ("0002_settings_and_users", |manager| Box::pin(settings_and_users(manager))),
    ("0003_tokens_of_tokens", |manager| Box::pin(tokens_of_tokens(manager))),
    ("0004_sessions_and_audit", |manager| Box::pin(sessions_and_audit(manager))),
    ("0005_hosts", |manager| Box::pin(hosts(manager))),
    ("0006_scopes", |manager| Box::pin(scopes(manager))),
    ("0007_people", |manager| Box::pin(people(manager))),
    ("0008_preheats", |manager| Box::pin(preheats(manager))),
    ("0009_replicas", |manager| Box::pin(replicas(manager))),
    ("0010_switches", |manager| Box::pin(switches(manager))),
    ("0011_clusters_of_hosts", |manager| Box::pin(clusters_of_hosts(manager))),
    ("0012_owners", |manager| Box::pin(owners(manager))),
];

const TOKENS: &str = "personal_access_token";

async fn first(manager: &SchemaManager<'_>) -> Result<(), DbErr> {
    for table in cluster_tables().into_iter().chain(user_tables()).chain(job_tables()) {
        create(manager, table).await?;
    }
    let unique = [
        ("member", &["cluster_id", "kind", "name"][..]),
        ("peer", &["cluster_id", "scheduler_id", "name"][..]),
        ("registry_credential", &["registry", "job_id"][..]),
    ];
    for (table, columns) in unique {
        index(manager, Index::create().unique().take(), &format!("{table}_unique"), table, columns).await?;
    }
    index(manager, Index::create(), "job_state", "job", &["state"]).await
}

/// What a cluster's daemons are set to, and users that may not log in any more.
async fn settings_and_users(manager: &SchemaManager<'_>) -> Result<(), DbErr> {
    add(manager, "cluster", text("peer_config").default("{}").take()).await?;
    add(manager, "cluster", text("scheduler_config").default("{}").take()).await?;
    add(manager, "user", boolean("disabled").default(false).take()).await
}

/// Which token a token was made with.
async fn tokens_of_tokens(manager: &SchemaManager<'_>) -> Result<(), DbErr> {
    add(manager, TOKENS, big_integer_null("made_with")).await
}

/// Who is signed in at the console, and who changed what.
async fn sessions_and_audit(manager: &SchemaManager<'_>) -> Result<(), DbErr> {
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

/// Join tokens, and the hosts that have joined.
async fn hosts(manager: &SchemaManager<'_>) -> Result<(), DbErr> {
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

/// The nodes that a cluster is for, its switches and its warm-up; and users that are tenants of some clusters.
async fn scopes(manager: &SchemaManager<'_>) -> Result<(), DbErr> {
    add(manager, "cluster", text("scopes").default("{}").take()).await?;
    add(manager, "cluster", boolean("preheats").default(true).take()).await?;
    add(manager, "cluster", text("warm_up").default("[]").take()).await?;
    add(manager, "user", text_null("clusters")).await
}

/// Roles, OpenID providers and the users that those vouch for; and a token's prefix and last use.
async fn people(manager: &SchemaManager<'_>) -> Result<(), DbErr> {
    let role = [big_pk_auto("id"), string_uniq("name"), text("bio"), text("permissions")];
    create(manager, table("role", role)).await?;
    // Those of a manager that was killed in this step.
    manager.get_connection().execute(Query::delete().from_table("role")).await?;
    let mut built_in = Query::insert();
    built_in.into_table("role").columns(["name", "bio", "permissions"]);
    for (name, bio) in [("root", "May do everything"), ("guest", "May look at clusters, peers and jobs")] {
        built_in.values_panic([name.into(), bio.into(), "[]".into()]);
    }
    manager.get_connection().execute(&built_in).await?;
    let provider = [
        big_pk_auto("id"),
        string_uniq("name"),
        string_uniq("issuer"),
        string("client_id"),
        blob("sealed"),
        string("external_url"),
        text("authorization_url"),
        text("scopes"),
        string("groups_claim"),
        text("mappings"),
        big_integer("created_at"),
        big_integer("updated_at"),
    ];
    create(manager, table("oidc_provider", provider)).await?;
    add(manager, "user", string_null("provider")).await?;
    add(manager, "user", string_null("subject")).await?;
    add(manager, "user", big_integer_null("vouched_at")).await?;
    add(manager, TOKENS, string_null("prefix")).await?;
    add(manager, TOKENS, big_integer_null("last_used_at")).await
}

/// The causes of jobs that nobody asks for by hand: schedules, pushes, and nodes that warm up.
async fn preheats(manager: &SchemaManager<'_>) -> Result<(), DbErr> {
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

/// The row that replicas lock, with their clock and their key.
async fn replicas(manager: &SchemaManager<'_>) -> Result<(), DbErr> {
    let columns = [big_integer("id").primary_key().take(), big_integer("clock"), string("key_fingerprint")];
    create(manager, table("shared", columns)).await?;
    manager.execute(Query::delete().from_table("shared").to_owned()).await?;
    let mut row = Query::insert();
    row.into_table("shared").columns(["id", "clock", "key_fingerprint"]);
    manager.execute(row.values_panic([1_i64.into(), 0_i64.into(), "".into()]).to_owned()).await
}

/// A cluster's switch `schedule`.
async fn switches(manager: &SchemaManager<'_>) -> Result<(), DbErr> {
    add(manager, "cluster", boolean("schedule").default(true).take()).await
}

/// Earlier tokens and hosts may still join all clusters.
async fn clusters_of_hosts(manager: &SchemaManager<'_>) -> Result<(), DbErr> {
    add(manager, "join_token", text_null("cluster")).await?;
    add(manager, "host", text_null("cluster")).await
}

/// `jobs` now covers only a user's own. Roles that manage clusters keep the rest, and tokens keep what their user's role allows.
async fn owners(manager: &SchemaManager<'_>) -> Result<(), DbErr> {
    // So that changed mappings can be applied without a sign-in.
    add(manager, "user", text_null("provider_groups")).await?;
    add_all_jobs(manager, "role", "permissions", &["job", "cluster"]).await?;
    add_all_jobs(manager, TOKENS, "scopes", &["job"]).await?;
    let mut named = Query::select();
    named.column("id").from("role").and_where(ExprTrait::eq(Expr::col("name"), "preheater"));
    if manager.get_connection().query_one(&named).await?.is_some() {
        return Ok(());
    }
    let mut role = Query::insert();
    role.into_table("role").columns(["name", "bio", "permissions"]);
    role.values_panic(
        ["preheater", "May preheat, and manage their own preheats", r#"["jobs"]"#].map(Expr::value),
    );
    manager.execute(role).await
}

/// Adds `all-jobs` to each JSON list in the column that has all `required` words, in the singular or the plural.
async fn add_all_jobs(
    manager: &SchemaManager<'_>,
    table: &'static str,
    column: &'static str,
    required: &[&str],
) -> Result<(), DbErr> {
    let all = Query::select().columns(["id", column]).from(table).to_owned();
    for row in manager.get_connection().query_all(&all).await? {
        let (id, list): (i64, String) = (row.try_get("", "id")?, row.try_get("", column)?);
        let mut words: Vec<String> = serde_json::from_str(&list).unwrap_or_default();
        let has = |name: &&str| words.iter().any(|word| word.trim_end_matches('s') == *name);
        if required.iter().all(has) && !has(&"all-job") {
            words.push("all-jobs".to_owned());
            let mut update = Query::update();
            update.table(table).value(column, serde_json::json!(words).to_string());
            update.and_where(ExprTrait::eq(Expr::col("id"), id));
            manager.execute(update).await?;
        }
    }
    Ok(())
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
