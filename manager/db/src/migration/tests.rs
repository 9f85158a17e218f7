//! Rows of the first step's time through all later steps, and the lock that those end with.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use sea_orm::{ColumnTrait, EntityTrait, QueryFilter};

use super::*;
use crate::entity::{credential, member};
use crate::location::Duty;
use crate::{Database, DbError, Kind, Location, Timestamp, UserRole, Vault};

d7y_databases::also_on_servers!("migration::tests");

async fn insert(on: &DatabaseConnection, table: &'static str, row: Vec<(&'static str, Expr)>) {
    let (columns, values): (Vec<_>, Vec<_>) = row.into_iter().unzip();
    on.execute(Query::insert().into_table(table).columns(columns).values_panic(values)).await.unwrap();
}

macro_rules! row {
    ($($column:ident: $value:expr),*) => { vec![$((stringify!($column), Expr::value($value))),*] };
}

async fn first_rows(on: &DatabaseConnection) {
    let tables = [
        ("cluster", row!(name: "old", bio: "b", is_default: true, created_at: 1, updated_at: 1)),
        (
            "member",
            row!(kind: "scheduler", cluster_id: 1, name: "s", address: "s:1", version: "1", last_keep_alive_at: 77,
                created_at: 1, updated_at: 1),
        ),
        (
            "peer",
            row!(cluster_id: 1, scheduler_id: 1, name: "n", role: "node", address: "n:1", created_at: 1),
        ),
        ("user", row!(name: "root", password_hash: "h", role: "root", created_at: 1)),
        ("personal_access_token", row!(user_id: 1, name: "t", hash: "aa", scopes: "[]", created_at: 1)),
        (
            "registry_credential",
            row!(registry: "r", job_id: 0, sealed: vec![0_u8, 255, 7], created_at: 1, updated_at: 1),
        ),
        (
            "job",
            row!(kind: "preheat", bio: "", args: "{}", clusters: "[1]", state: "SUCCESS", note: "n", lease_holder: "",
                lease_until: 50, deadline_at: 9, user_id: 1, created_at: 1, updated_at: 1),
        ),
        (
            "job_placement",
            row!(job_id: 1, cluster_id: 1, peer: "n", layer: 0, state: "done", bytes_done: 5, bytes_total: 5,
                error: "", updated_at: 1),
        ),
    ];
    for (table, row) in tables {
        insert(on, table, row).await;
    }
}

#[tokio::test]
async fn rows_of_the_first_step_survive_all_others_and_each_step_its_repetition() {
    let directory = tempfile::tempdir().unwrap();
    let file = Location::File(directory.path().join("manager.db"));
    let location = d7y_databases::url_of_this_run().await.map_or(file, |url| url.parse().unwrap());
    let raw = location.connect(Duty::Migrating).await.unwrap();
    for (number, step) in Migrator::migrations().into_iter().enumerate() {
        // As by a manager that is killed before it has noted the step.
        step.up(&SchemaManager::new(&raw)).await.unwrap();
        Migrator::up(&raw, Some(1)).await.unwrap();
        if number == 0 {
            first_rows(&raw).await;
        }
    }
    raw.close().await.unwrap();

    let (db, now) = (Database::at(&location).await.unwrap(), Timestamp(100));
    let cluster = db.default_cluster(now).await.unwrap();
    assert_eq!((&*cluster.name, &*cluster.peer_config, cluster.preheats), ("old", "{}", true));
    assert!(cluster.schedule);
    assert_eq!(db.role_named("preheater").await.unwrap().permissions, r#"["jobs"]"#);
    let (token, user) = db.token("aa", now).await.unwrap().unwrap();
    assert_eq!((token.made_with, user.role, user.disabled), (None, UserRole::Root, false));
    assert_eq!(db.job(1).await.unwrap().unwrap().note, "n");
    assert_eq!(db.placements(1).await.unwrap()[0].bytes_done, 5);
    assert_eq!(db.peers(Timestamp(1)).await.unwrap()[0].name, "n");
    assert_eq!(db.join_clock(now).await.unwrap(), Timestamp(77), "the clock goes on where the rows end");
    let kept = credential::Entity::find().one(&db.connection).await.unwrap().unwrap();
    assert_eq!(kept.sealed, [0, 255, 7]);
    assert!(db.remove_cluster(1, None).await.unwrap());
    let members = member::Entity::find().filter(member::Column::Kind.eq(Kind::Scheduler));
    assert_eq!(members.all(&db.connection).await.unwrap(), [], "they go with their cluster");
}

#[tokio::test]
async fn owners_step_widens_tokens_and_only_roles_that_manage_clusters() {
    let directory = tempfile::tempdir().unwrap();
    let file = Location::File(directory.path().join("manager.db"));
    let location = d7y_databases::url_of_this_run().await.map_or(file, |url| url.parse().unwrap());
    let raw = location.connect(Duty::Migrating).await.unwrap();
    // The tables of 0.5.0.
    Migrator::up(&raw, Some(10)).await.unwrap();
    insert(&raw, "user", row!(name: "root", password_hash: "h", role: "root", created_at: 1)).await;
    // The stored words, and whether a role and a token with them gain all-jobs.
    let table = [
        ("ops", r#"["clusters","jobs"]"#, [true, true]),
        ("ci", r#"["jobs"]"#, [false, true]),
        ("preheater", r#"["job","clusters:read"]"#, [false, true]),
        ("viewer", r#"["clusters","jobs:read"]"#, [false, false]),
        ("empty", "[]", [false, false]),
        ("damaged", "[", [false, false]),
    ];
    for (name, words, _) in table {
        insert(&raw, "role", row!(name: name, bio: "", permissions: words)).await;
        let token = row!(user_id: 1, name: name, hash: name, scopes: words, created_at: 1);
        insert(&raw, "personal_access_token", token).await;
    }
    // As by a manager that is killed before it has recorded the step.
    Migrator::migrations()[11].up(&SchemaManager::new(&raw)).await.unwrap();
    raw.close().await.unwrap();

    let db = Database::at(&location).await.unwrap();
    for (name, words, gains) in table {
        let token = db.token(name, Timestamp(2)).await.unwrap().unwrap().0;
        let expected = gains.map(|gains| words.replace(']', if gains { r#","all-jobs"]"# } else { "]" }));
        assert_eq!([db.role_named(name).await.unwrap().permissions, token.scopes], expected, "{name}");
    }
}

#[tokio::test]
async fn the_server_takes_the_lock_from_a_replica_that_is_frozen_with_it() {
    let Some(url) = d7y_databases::url_of_this_run().await else { return };
    let location: Location = url.parse().unwrap();
    let (frozen, other) = (Database::at(&location).await.unwrap(), Database::at(&location).await.unwrap());
    let (held, began) = (frozen.begin().await.unwrap(), std::time::Instant::now());
    while let Err(error) = other.default_cluster(Timestamp(1)).await {
        assert!(matches!(error, crate::DbError::Unavailable(crate::Outage::Silent, _)), "{error:?}");
        assert!(began.elapsed().as_secs() < 60, "it still has the lock");
    }
    assert!(held.commit().await.is_err(), "the other has written beside it");
}

/// A database with the tables of release 75fd835. While the connection is open, its rows are only in the write-ahead log.
async fn released_database(path: &Path) -> DatabaseConnection {
    let raw = Location::File(path.to_owned()).connect(Duty::Migrating).await.unwrap();
    Migrator::up(&raw, Some(1)).await.unwrap();
    first_rows(&raw).await;
    Migrator::up(&raw, Some(1)).await.unwrap();
    raw
}

fn backups(directory: &Path) -> Vec<String> {
    let names =
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name.contains("backup")).collect();
    names.sort();
    names
}

#[tokio::test]
async fn backup_is_complete_private_and_made_only_before_a_migration() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    for _ in 0..2 {
        Database::at(&Location::File(at("new.db"))).await.unwrap().close().await.unwrap();
    }
    assert_eq!(backups(directory.path()), [""; 0]);

    let _open = released_database(&at("manager.db")).await;
    fs::write(at("manager.db.v2.backup"), "of an earlier attempt").unwrap();
    fs::write(at("manager.db.v2.backup.partial"), "left by a kill").unwrap();
    for _ in 0..2 {
        Database::at(&Location::File(at("manager.db"))).await.unwrap().close().await.unwrap();
    }
    assert_eq!(backups(directory.path()), ["manager.db.v2.backup", "manager.db.v2.backup.first"]);
    assert_eq!(fs::read(at("manager.db.v2.backup.first")).unwrap(), b"of an earlier attempt");
    assert_eq!(fs::metadata(at("manager.db.v2.backup")).unwrap().permissions().mode() & 0o777, 0o600);
    let copy = Location::File(at("manager.db.v2.backup")).connect(Duty::Checking).await.unwrap();
    assert_eq!(Migrator::applied(&copy).await.unwrap().len(), 2);
    let user = copy.query_one(Query::select().column("name").from("user")).await.unwrap().unwrap();
    assert_eq!(user.try_get::<String>("", "name").unwrap(), "root");
}

#[tokio::test]
async fn backup_failure_prevents_the_migration() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("manager.db");
    let raw = released_database(&path).await;
    fs::create_dir(directory.path().join("manager.db.v2.backup.partial")).unwrap();
    assert!(matches!(Database::at(&Location::File(path.clone())).await, Err(DbError::Backup { .. })));
    assert_eq!(Migrator::applied(&raw).await.unwrap().len(), 2);
}

#[tokio::test]
async fn check_and_open_refuse_a_newer_database_and_another_key() {
    let directory = tempfile::tempdir().unwrap();
    let file = Location::File(directory.path().join("manager.db"));
    let location = d7y_databases::url_of_this_run().await.map_or(file, |url| url.parse().unwrap());
    let [own, other] = ["11", "22"].map(|digits| Vault::new(&digits.repeat(32)).unwrap());
    Database::check(&location, None).await.unwrap();
    let db = Database::at(&location).await.unwrap();
    db.agree_on_key(&own).await.unwrap();
    Database::check(&location, Some(&own)).await.unwrap();
    for vault in [Some(&other), None] {
        let checked = Database::check(&location, vault).await;
        assert_eq!(matches!(checked, Err(DbError::OtherKey)), db.is_shared(), "{checked:?}");
    }
    db.close().await.unwrap();

    let raw = location.connect(Duty::Migrating).await.unwrap();
    insert(&raw, "seaql_migrations", row!(version: "9999_later", applied_at: 0)).await;
    if matches!(location, Location::File(_)) {
        raw.execute_unprepared("PRAGMA wal_checkpoint(TRUNCATE)").await.unwrap();
    }
    raw.close().await.unwrap();
    assert!(matches!(Database::check(&location, Some(&own)).await, Err(DbError::Newer { .. })));
    assert!(matches!(Database::at(&location).await, Err(DbError::Newer { .. })));
    assert_eq!(backups(directory.path()), [""; 0]);
}
