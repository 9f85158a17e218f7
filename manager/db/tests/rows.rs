#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]
//! The database as the manager uses it: opened again and again. Every test with a [`Fixture`] runs on SQLite, PostgreSQL and
//! MariaDB.

#[path = "rows/people.rs"]
mod people;
#[path = "rows/preheats.rs"]
mod preheats;
#[path = "rows/replicas.rs"]
mod replicas;

use std::time::Duration;

use d7y_manager_db::entity::{join_token, token};
use d7y_manager_db::{
    ANY_JOB, Database, DbError, JobState, Kind, Location, NewHost, NewJob, NewMember, PeerRole, Placement,
    PlacementState, RegistryLogin, SeenPeer, Timestamp, UserChange, UserRole, Vault,
};
use d7y_types::{Compression, LayerRef, Sha256Digest};

const T: Timestamp = Timestamp(1_000_000);

d7y_databases::also_on_servers!("");

struct Fixture {
    location: Location,
    directory: tempfile::TempDir,
    db: Database,
    vault: Vault,
}

impl Fixture {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let file = Location::File(directory.path().join("manager.db"));
        let location = d7y_databases::url_of_this_run().await.map_or(file, |url| url.parse().unwrap());
        let db = Database::at(&location).await.unwrap();
        Self { location, directory, db, vault: Vault::new(&"ab".repeat(32)).unwrap() }
    }

    /// As after a kill: it is opened by somebody who knows nothing.
    async fn again(&self) -> Database {
        Database::at(&self.location).await.unwrap()
    }

    async fn job(&self, login: Option<(String, RegistryLogin)>) -> i64 {
        let new = NewJob { deadline: T.plus(Duration::from_secs(3600)), login, ..new_job() };
        self.db.add_job(&self.vault, new, T).await.unwrap().id
    }
}

fn member(kind: Kind, name: &str, address: &str) -> NewMember {
    NewMember { kind, cluster_id: 1, name: name.into(), address: address.into(), version: "1".into() }
}

fn new_job() -> NewJob {
    NewJob {
        resolved: None,
        cause: None,
        kind: "preheat".into(),
        bio: String::new(),
        args: "{}".into(),
        clusters: vec![1],
        deadline: T,
        user_id: 1,
        login: None,
    }
}

fn new_token(user_id: i64, hash: &str) -> token::Model {
    let (name, scopes, prefix) = ("cli".into(), r#"["jobs"]"#.into(), Some(hash.into()));
    token::Model { user_id, name, hash: hash.into(), prefix, scopes, created_at: T.0, ..Default::default() }
}

fn new_placement(job_id: i64, layer: i32, state: PlacementState, bytes_done: i64) -> Placement {
    let (peer, error) = ("node".into(), String::new());
    Placement {
        job_id,
        cluster_id: 1,
        peer,
        layer,
        state,
        bytes_done,
        bytes_total: 9,
        error,
        updated_at: T.0,
    }
}

#[tokio::test]
async fn the_default_cluster_is_made_once_and_names_are_unique() {
    let fixture = Fixture::new().await;
    let first = fixture.db.default_cluster(T).await.unwrap();
    assert_eq!(fixture.again().await.default_cluster(T).await.unwrap(), first);
    assert_eq!(fixture.db.add_cluster("prod", Default::default(), T).await.unwrap().name, "prod");
    assert!(matches!(fixture.db.add_cluster("prod", Default::default(), T).await, Err(DbError::Taken)));
    assert_eq!(fixture.db.clusters().await.unwrap().len(), 2);
}

#[tokio::test]
async fn a_newer_database_is_refused_and_left_as_it_is() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("manager.db");
    Database::at(&Location::File(path.clone())).await.unwrap().close().await.unwrap();
    let raw = sea_orm::Database::connect(format!("sqlite:{}", path.display())).await.unwrap();
    let later = "INSERT INTO seaql_migrations VALUES ('0900_later', 0), ('0901_last', 0)";
    sea_orm::ConnectionTrait::execute_unprepared(&raw, later).await.unwrap();
    raw.close().await.unwrap();
    let before = std::fs::read(&path).unwrap();
    match Database::at(&Location::File(path.clone())).await {
        Err(error @ DbError::Newer { .. }) => {
            let said = error.to_string();
            assert!(said.contains("0901_last") && said.contains("manager.db"), "{said}");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(std::fs::read(&path).unwrap(), before);
}

#[tokio::test]
async fn members_leave_the_view_when_they_are_silent_and_keep_their_id() {
    let Fixture { db, directory: _directory, .. } = Fixture::new().await;
    db.default_cluster(T).await.unwrap();
    let one = db.register(member(Kind::Scheduler, "one", "a:1"), T, T).await.unwrap();
    let seed = db.register(member(Kind::Seed, "one", "a:2"), T, T).await.unwrap();
    let later = T.plus(Duration::from_secs(10));
    db.keep_alive(seed.id, later).await.unwrap();
    let names = async |kind, since| {
        let alive = db.alive(kind, since).await.unwrap();
        alive.into_iter().map(|row| row.address).collect::<Vec<_>>()
    };
    assert_eq!(names(Kind::Scheduler, T).await, ["a:1"]);
    assert!(names(Kind::Scheduler, later).await.is_empty());
    assert_eq!(names(Kind::Seed, later).await, ["a:2"]);
    let again = db.register(member(Kind::Scheduler, "one", "b:1"), T, later).await.unwrap();
    assert_eq!((again.id, again.address.as_str()), (one.id, "b:1"));
    db.silence(&again).await.unwrap();
    assert!(names(Kind::Scheduler, T).await.is_empty());
}

#[tokio::test]
async fn ended_jobs_grow_no_older_than_time_goes() {
    let keep_for = Duration::from_secs(30 * 86_400);
    let day = |days: u64| Duration::from_secs(days * 86_400);
    for (wall, running, left) in [
        (T.plus(day(3650)), day(0), 2),
        (T.minus(Duration::from_secs(3600)), day(0), 2),
        (T, day(29), 1),
        (T, day(1), 2),
    ] {
        let fixture = Fixture::new().await;
        let db = &fixture.db;
        for ended in [T.minus(day(5)), T] {
            let job = fixture.job(None).await;
            db.end_job(job, JobState::Success, "", (T, ended)).await.unwrap();
        }
        let now = db.join_clock(wall).await.unwrap().plus(running);
        db.prune_jobs(now.minus(keep_for), 100, now).await.unwrap();
        assert_eq!(db.count_jobs().await.unwrap()["success"], left, "{now:?}");
    }
}

#[tokio::test]
async fn another_process_finds_the_members_that_were_not_silent() {
    let heartbeat_timeout = Duration::from_secs(15);
    let then = Timestamp(1_800_000_000_000);
    for (wall, name) in [
        (then.plus(Duration::from_secs(10 * 365 * 86_400)), "ahead"),
        (then.minus(Duration::from_secs(3600)), "back"),
    ] {
        let Fixture { db, directory: _directory, .. } = Fixture::new().await;
        db.default_cluster(T).await.unwrap();
        for (age, name) in [(0, "a"), (14, "b"), (16, "c"), (0, "d")] {
            let heard = then.minus(Duration::from_secs(age));
            let row = db.register(member(Kind::Seed, name, name), T, heard).await.unwrap();
            if name == "d" {
                db.silence(&row).await.unwrap();
            }
        }
        let now = db.join_clock(wall).await.unwrap();
        let alive = db.alive(Kind::Seed, now.minus(heartbeat_timeout)).await.unwrap();
        let names: Vec<_> = alive.into_iter().map(|row| row.name).collect();
        assert_eq!(names, ["a", "b"], "{name}");
        let later = now.plus(Duration::from_secs(1));
        assert!(db.alive(Kind::Seed, later).await.unwrap().is_empty(), "{name}");
    }
}

#[tokio::test]
async fn peers_are_what_a_living_scheduler_says() {
    let Fixture { db, directory: _directory, .. } = Fixture::new().await;
    db.default_cluster(T).await.unwrap();
    let scheduler = db.register(member(Kind::Scheduler, "s", "a:1"), T, T).await.unwrap();
    let seen = |name: &str, role| SeenPeer { name: name.into(), role, address: format!("{name}:4000") };
    let ids = async || {
        let peers = db.peers(T).await.unwrap();
        peers.into_iter().map(|row| (row.name, row.id)).collect::<Vec<_>>()
    };
    let crowd: Vec<_> = (0..2500).map(|n| seen(&format!("n{n}"), PeerRole::Node)).collect();
    db.replace_peers(&scheduler, None, &crowd, T).await.unwrap();
    let before = ids().await;
    assert_eq!(before.len(), 2500);
    let some = [seen("n7", PeerRole::Node), seen("n8", PeerRole::Seed), seen("new", PeerRole::Node)];
    db.replace_peers(&scheduler, None, &some, T).await.unwrap();
    let after = ids().await;
    assert_eq!(after.len(), 3);
    assert!(after.contains(&before[7]), "a peer that stays keeps its id");
    let other = db.register(member(Kind::Scheduler, "t", "b:1"), T, T).await.unwrap();
    db.replace_peers(&other, None, &[seen("n8", PeerRole::Seed)], T).await.unwrap();
    assert_eq!(ids().await.len(), 3, "a peer of two schedulers counts once");
    let later = [seen("n7", PeerRole::Node), seen("N8", PeerRole::Seed), seen("new", PeerRole::Seed)];
    db.replace_peers(&scheduler, Some(&some[..]), &later, T).await.unwrap();
    let (names, numbers): (Vec<_>, Vec<_>) = ids().await.into_iter().unzip();
    assert_eq!(names, ["n7", "n8", "N8", "new"], "the other scheduler's stays");
    assert_eq!(numbers[0], before[7].1);
    db.silence(&other).await.unwrap();
    db.silence(&scheduler).await.unwrap();
    assert!(ids().await.is_empty());
}

#[tokio::test]
async fn tokens_expire_and_can_be_taken_back() {
    let Fixture { db, directory: _directory, .. } = Fixture::new().await;
    assert!(!db.has_users().await.unwrap());
    let root = db.add_user("root", "$argon2id$x", UserRole::Root, T).await.unwrap();
    assert!(db.has_users().await.unwrap());
    assert!(!format!("{root:?}").contains("argon2"));
    let token = |hash: &str, expires_at| token::Model { expires_at, ..new_token(root.id, hash) };
    let kept = db.add_token(token("aa", None)).await.unwrap();
    db.add_token(token("bb", Some(T.0))).await.unwrap();
    let found = db.token("aa", T).await.unwrap().unwrap();
    assert_eq!((found.0.scopes.as_str(), found.1.name.as_str()), (r#"["jobs"]"#, "root"));
    assert!(db.token("bb", T).await.unwrap().is_none(), "expired");
    assert!(db.remove_token(kept.id).await.unwrap());
    assert!(!db.remove_token(kept.id).await.unwrap());
    assert!(db.token("aa", T).await.unwrap().is_none());
}

#[tokio::test]
async fn somebody_may_always_do_everything() {
    let Fixture { db, directory: _directory, .. } = Fixture::new().await;
    let root = db.add_user("root", "one", UserRole::Root, T).await.unwrap();
    let guest = db.add_user("guest", "one", UserRole::Guest, T).await.unwrap();
    let to = |role, disabled| UserChange { role, disabled, clusters: None };
    for (role, disabled) in [(Some(UserRole::Guest), None), (None, Some(true))] {
        let refused = db.change_user(root.id, None, to(role, disabled)).await;
        assert!(matches!(refused, Err(DbError::LastRoot)), "{refused:?}");
    }
    assert_eq!(db.user(root.id).await.unwrap().unwrap(), root, "a refused change is none");
    let promoted = db.change_user(guest.id, None, to(Some(UserRole::Root), None)).await.unwrap().unwrap();
    assert_eq!(promoted.role, UserRole::Root);
    assert!(
        db.change_user(root.id, None, to(Some(UserRole::Guest), Some(true))).await.unwrap().unwrap().disabled
    );
    assert!(db.change_user(99, None, to(None, None)).await.unwrap().is_none());
    db.restore_root("root", "two", T).await.unwrap();
    let restored = db.user_named("root").await.unwrap().unwrap();
    assert_eq!((restored.id, restored.role, restored.disabled), (root.id, UserRole::Root, false));
    assert_eq!(restored.password_hash, "two");
}

#[tokio::test]
async fn ended_jobs_go_when_they_are_old_or_too_many() {
    let fixture = Fixture::new().await;
    let db = &fixture.db;
    let at = |seconds| T.plus(Duration::from_secs(seconds));
    let mut jobs = Vec::new();
    for _ in 0..6 {
        jobs.push(fixture.job(None).await);
    }
    // The second is pending, whatever its age.
    for (job, ended) in [(0, 10), (2, 20), (3, 30), (4, 40), (5, 50)] {
        db.end_job(jobs[job], JobState::Success, "", (at(ended), at(ended))).await.unwrap();
    }
    let placement = new_placement(jobs[0], 0, PlacementState::Done, 9);
    db.keep_placements(vec![placement]).await.unwrap();
    let left = async || {
        let (rows, _) = db.jobs(None, &d7y_manager_db::Selection::page(1, 100)).await.unwrap();
        rows.into_iter().rev().map(|row| row.id - jobs[0]).collect::<Vec<_>>()
    };
    assert_eq!(db.prune_jobs(T, 100, T).await.unwrap(), 0);
    assert_eq!(db.prune_jobs(at(15), 100, T).await.unwrap(), 1);
    assert_eq!(left().await, [1, 2, 3, 4, 5]);
    assert!(db.placements(jobs[0]).await.unwrap().is_empty(), "its rows go with it");
    assert_eq!(db.prune_jobs(T, 2, T).await.unwrap(), 2);
    assert_eq!(left().await, [1, 4, 5], "the newest stay, and what is pending");
}

#[tokio::test]
async fn a_lease_is_held_by_one_and_taken_over_when_it_runs_out() {
    let fixture = Fixture::new().await;
    let job = fixture.job(None).await;
    let db = &fixture.db;
    let other = fixture.again().await;
    let ids = async |db: &Database, holder: &str, seconds| {
        db.wind_clock(T.plus(Duration::from_secs(seconds)), None).await.unwrap();
        db.claim(holder, Duration::from_secs(10), 10)
            .await
            .unwrap()
            .into_iter()
            .map(|row| row.id)
            .collect::<Vec<_>>()
    };
    assert_eq!(ids(db, "one", 0).await, [job]);
    assert!(ids(&other, "two", 0).await.is_empty());
    assert_eq!(ids(db, "one", 9).await, [job], "renewed");
    assert!(ids(&other, "two", 18).await.is_empty());
    assert_eq!(ids(&other, "two", 19).await, [job], "taken over");
    assert!(ids(db, "one", 20).await.is_empty());
    assert!(ids(db, "one", 28).await.is_empty());
    other.free_leases().await.unwrap();
    assert_eq!(ids(db, "one", 28).await, [job], "freed by the database's only user");
    assert_eq!(ids(&other, "two", 30).await, [0; 0]);
    assert_eq!(ids(&other, "two", 40).await, [job], "taken over again");
    other.end_job(job, JobState::Success, "", (T, T)).await.unwrap();
    assert!(ids(&other, "two", 99).await.is_empty(), "it has ended");
    assert_eq!(db.count_jobs().await.unwrap()["success"], 1);
}

#[tokio::test]
async fn layers_and_placements_survive() {
    let fixture = Fixture::new().await;
    let job = fixture.job(None).await;
    let layer = |n: u8| LayerRef {
        registry: "registry.example".into(),
        repository: "app".into(),
        digest: Sha256Digest([n; 32]),
        diff_id: Sha256Digest([n; 32]),
        size: 5,
        compression: Compression::Gzip,
        format: d7y_types::Format::Tar,
    };
    let layers = [layer(1), layer(2)].map(d7y_types::Content::Layer);
    fixture.db.keep_layers(job, "sha256:x", &layers, T).await.unwrap();
    let placement = |number, state, bytes_done| new_placement(job, number, state, bytes_done);
    let first = vec![placement(0, PlacementState::Waiting, 0), placement(1, PlacementState::Waiting, 0)];
    fixture.db.keep_placements(first).await.unwrap();
    fixture.db.keep_placements(vec![placement(1, PlacementState::Done, 9)]).await.unwrap();
    let again = fixture.again().await;
    assert_eq!(again.layers(job).await.unwrap(), layers);
    let states: Vec<_> = again.placements(job).await.unwrap().iter().map(|row| row.state).collect();
    assert_eq!(states, [PlacementState::Waiting, PlacementState::Done]);
    assert_eq!(again.job(job).await.unwrap().unwrap().manifest.as_deref(), Some("sha256:x"));
}

#[tokio::test]
async fn credentials_lie_encrypted_and_go_with_their_job() {
    let fixture = Fixture::new().await;
    let Fixture { db, vault, directory, .. } = &fixture;
    let all = RegistryLogin::password("robot", "correct horse");
    let own = RegistryLogin::authorization("Bearer short-lived");
    let registry = "registry.example:5000";
    let job = fixture.job(Some((registry.into(), own.clone()))).await;
    db.keep_credential(vault, registry, &all, T).await.unwrap();
    db.keep_credential(vault, registry, &all, T).await.unwrap();
    assert_eq!(db.credential(vault, registry, job).await.unwrap(), Some(own));
    assert_eq!(db.credential(vault, registry, job + 1).await.unwrap(), None);
    assert_eq!(db.credential(vault, "other.example", ANY_JOB).await.unwrap(), None);
    assert_eq!(db.credentials().await.unwrap().len(), 1, "a job's own is not listed, a newer replaces");
    for file in ["manager.db", "manager.db-wal"] {
        let bytes = std::fs::read(directory.path().join(file)).unwrap_or_default();
        for secret in [&b"correct horse"[..], b"short-lived"] {
            assert!(!bytes.windows(secret.len()).any(|window| window == secret), "in clear in {file}");
        }
    }
    db.end_job(job, JobState::Failure, "no such image", (T, T)).await.unwrap();
    assert_eq!(db.credential(vault, registry, job).await.unwrap(), None, "the job's own is gone");
    assert_eq!(db.credential(vault, registry, ANY_JOB).await.unwrap(), Some(all));
}

#[tokio::test]
async fn a_name_is_free_once_its_host_is_gone_and_whoever_is_revoked_is_told_of() {
    let (fixture, day) = (Fixture::new().await, |days: u64| T.plus(Duration::from_secs(days * 24 * 3600)));
    let db = &fixture.db;
    for role in ["node", "seed"] {
        let (hash, roles) = (role.into(), role.into());
        let token = join_token::Model {
            id: 0,
            hash,
            roles,
            cluster: None,
            name: None,
            uses_left: 9,
            created_at: T.0,
            expires_at: day(99).0,
        };
        db.add_join_token(token).await.unwrap();
    }
    let joins = async |token_hash, key, on| {
        let new = NewHost { token_hash, key, name: "one", life: day(on)..day(on + 1), gone_before: day(on) };
        db.admit_host(new).await.unwrap().is_ok()
    };
    assert!(joins("seed", "first", 0).await && !joins("seed", "second", 0).await);
    let cluster_id = db.default_cluster(T).await.unwrap().id;
    db.register(NewMember { cluster_id, ..member(Kind::Seed, "one", "a:1") }, T, T).await.unwrap();
    assert!(!joins("node", "second", 2).await && joins("seed", "second", 2).await);
    assert_eq!(db.revoked_keys(day(2)).await.unwrap(), ["first"]);
    // It has kept its connections, and not renewed.
    db.revoke_host("one", day(60)).await.unwrap().unwrap();
    assert_eq!(db.revoked_keys(day(60)).await.unwrap(), ["second"]);
    assert!(!joins("node", "third", 60).await && joins("seed", "third", 60).await);
    assert!(db.revoked_keys(day(91)).await.unwrap().is_empty());
}
