//! Rows of the first step's time through all later steps, and the lock that those end with.

use sea_orm::{ColumnTrait, EntityTrait, QueryFilter};

use super::*;
use crate::entity::{credential, member};
use crate::location::Duty;
use crate::{Database, Kind, Location, Timestamp, UserRole};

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
