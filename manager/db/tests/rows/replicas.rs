//! Several managers on one database, and what databases would do differently.

use d7y_manager_db::entity::audit;
use d7y_manager_db::{ClusterChange, Order, Selection};
use tokio::task::JoinSet;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(15);

fn seconds(seconds: u64) -> Timestamp {
    T.plus(Duration::from_secs(seconds))
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_that_start_together_make_one_set_of_tables_and_one_default_cluster() {
    let Some(url) = d7y_databases::url_of_this_run().await else { return };
    let mut replicas = JoinSet::new();
    for wall in 0..4 {
        let location: Location = url.parse().unwrap();
        replicas.spawn(async move {
            let db = Database::at(&location).await.unwrap();
            (db.default_cluster(T).await.unwrap().id, db.join_clock(seconds(wall)).await.unwrap())
        });
    }
    let found = replicas.join_all().await;
    assert!(found.iter().all(|one| *one == found[0]), "{found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_replica_s_change_is_lost_to_another_s() {
    let fixture = Fixture::new().await;
    let id = fixture.db.default_cluster(T).await.unwrap().id;
    let mut replicas = JoinSet::new();
    for replica in 0..3 {
        let db = fixture.again().await;
        replicas.spawn(async move {
            for key in 0..10 {
                let peer_config = [(format!("{replica}.{key}"), Some(String::new()))].into();
                db.change_cluster(id, None, ClusterChange { peer_config, ..Default::default() }, T)
                    .await
                    .unwrap();
            }
        });
    }
    replicas.join_all().await;
    assert_eq!(fixture.db.cluster(id).await.unwrap().unwrap().peer_settings().len(), 30);
}

#[tokio::test]
async fn a_member_that_has_moved_is_not_silenced_by_the_replica_that_it_left() {
    let fixture = Fixture::new().await;
    let (old, new) = (&fixture.db, fixture.again().await);
    old.default_cluster(T).await.unwrap();
    let peer = |name: &str| vec![SeenPeer { name: name.into(), role: PeerRole::Node, address: "n:1".into() }];
    let before = old.register(member(Kind::Scheduler, "s", "a:1"), seconds(9), T).await.unwrap();
    let after = new.register(member(Kind::Scheduler, "s", "a:1"), T, T).await.unwrap();
    new.replace_peers(&after, None, &peer("newer"), T).await.unwrap();
    old.replace_peers(&before, None, &peer("older"), T).await.unwrap();
    old.silence(&before).await.unwrap();
    let names: Vec<_> = old.peers(T).await.unwrap().into_iter().map(|row| row.name).collect();
    assert_eq!(names, ["newer"]);
}

#[tokio::test]
async fn the_clock_goes_by_the_furthest_replica_and_by_no_wall() {
    let fixture = Fixture::new().await;
    let (one, two) = (&fixture.db, fixture.again().await);
    assert_eq!(one.join_clock(T).await.unwrap(), T);
    assert_eq!(one.wind_clock(seconds(5), None).await.unwrap(), seconds(5));
    for wall in [seconds(10 * 365 * 86_400), Timestamp(1)] {
        assert_eq!(two.join_clock(wall).await.unwrap(), seconds(5));
    }
    assert_eq!(two.wind_clock(seconds(4), None).await.unwrap(), seconds(5));
}

#[tokio::test]
async fn an_outage_of_all_replicas_counts_against_no_member_and_that_of_one_revives_none() {
    for (back, alive) in [(seconds(3600), vec!["a", "b"]), (seconds(101), vec!["a"])] {
        let Fixture { db, directory: _directory, .. } = Fixture::new().await;
        db.default_cluster(T).await.unwrap();
        db.join_clock(seconds(100)).await.unwrap();
        for (heard, name) in [(100, "a"), (85, "b"), (84, "c")] {
            db.register(member(Kind::Seed, name, name), T, seconds(heard)).await.unwrap();
        }
        db.wind_clock(back, Some(TIMEOUT)).await.unwrap();
        let found = db.alive(Kind::Seed, back.minus(TIMEOUT)).await.unwrap();
        assert_eq!(found.into_iter().map(|row| row.name).collect::<Vec<_>>(), alive);
    }
}

#[tokio::test]
async fn a_replica_with_another_key_is_refused() {
    let fixture = Fixture::new().await;
    fixture.db.agree_on_key(&fixture.vault).await.unwrap();
    let (other, key) = (fixture.again().await, Vault::new(&"cd".repeat(32)).unwrap());
    assert!(matches!(other.agree_on_key(&key).await, Err(DbError::OtherKey)));
    other.agree_on_key(&fixture.vault).await.unwrap();
}

#[tokio::test]
async fn texts_are_kept_and_compared_as_they_are() {
    let Fixture { db, directory: _directory, .. } = Fixture::new().await;
    let bio = "\u{1f409}".repeat(100_000);
    for name in ["prod", "Prod", "prod ", "pr\u{f6}d", "pr\0d"] {
        let with = ClusterChange { bio: Some(bio.clone()), ..Default::default() };
        let made = db.add_cluster(name, with, T).await.unwrap();
        assert!(made.bio == bio && made.name == name.replace('\0', "\u{fffd}"), "{name:?}");
        assert!(db.cluster_named(name).await.unwrap() == Some(made), "{name:?}");
    }
    let long: String = (0..20_000_u64).map(|n| (n * n * n % 9973).to_string()).collect();
    match db.add_cluster(&long, Default::default(), T).await {
        Ok(made) => assert!(made.name == long),
        Err(error) => assert!(matches!(error, DbError::Unfit(_)), "{error:?}"),
    }
}

#[tokio::test]
async fn audit_records_are_found_sorted_and_go_two_at_a_time() {
    let Fixture { db, directory: _directory, .. } = Fixture::new().await;
    let add = async |actor: &str, at: Timestamp| {
        let record =
            audit::Model { actor: actor.into(), status: 200, created_at: at.0, ..Default::default() };
        db.add_audit(record, Duration::from_secs(60)).await.unwrap();
    };
    let actors = async |selection| {
        db.audits(&selection).await.unwrap().0.into_iter().map(|row| row.actor).collect::<Vec<_>>()
    };
    let all = || Selection::page(1, 10);
    for actor in ["b", "\u{c4}rger", "a_%", "B"] {
        add(actor, T).await;
    }
    let sort = Some(("actor", Order::Asc));
    assert_eq!(actors(Selection { sort, ..all() }).await, ["B", "a_%", "b", "\u{c4}rger"]);
    for (text, found) in [("B", 2), ("\u{c4}RG", 1), ("_%", 1), ("\0", 0), ("\\", 0)] {
        assert_eq!(actors(Selection { search: Some(text.into()), ..all() }).await.len(), found, "{text:?}");
    }
    for (field, value, found) in [("actor", "b", 1), ("status", "200", 4), ("status", "99999999999", 0)] {
        assert_eq!(actors(Selection { equal: vec![(field, value.into())], ..all() }).await.len(), found);
    }
    add("late", seconds(61)).await;
    assert_eq!(actors(all()).await.len(), 3);
}
