//! Causes of jobs, schedules and waves.

use d7y_manager_db::Selection;
use d7y_manager_db::entity::{schedule, warm_up};
use d7y_types::{Content, FileRef, FileVersion};

use super::*;

async fn job(fixture: &Fixture, clusters: &[i64], cause: Option<&str>) -> Result<i64, DbError> {
    let new = NewJob { clusters: clusters.to_vec(), cause: cause.map(str::to_owned), ..new_job() };
    Ok(fixture.db.add_job(&fixture.vault, new, T).await?.id)
}

#[tokio::test]
async fn a_cause_has_one_job_and_tenants_have_those_within_their_clusters() {
    let fixture = Fixture::new().await;
    let db = &fixture.db;
    let first = job(&fixture, &[1], Some("push a")).await.unwrap();
    assert!(matches!(job(&fixture, &[1], Some("push a")).await, Err(DbError::Taken)));
    let both = job(&fixture, &[1, 2], None).await.unwrap();
    job(&fixture, &[3], None).await.unwrap();
    let found = db.jobs_caused_by(&["push a".into(), "push b".into()]).await.unwrap();
    assert_eq!(found.iter().map(|job| (job.id, job.state)).collect::<Vec<_>>(), [(first, JobState::Pending)]);
    assert_eq!(db.pending_causes("push ").await.unwrap(), ["push a"]);
    assert!(db.pending_causes("warm-up ").await.unwrap().is_empty());
    for (only, expected) in [(vec![1], vec![first]), (vec![1, 2], vec![both, first]), (vec![], vec![])] {
        let (jobs, _) = db.jobs(Some(&only), &Selection::page(1, 10)).await.unwrap();
        assert_eq!(jobs.iter().map(|job| job.id).collect::<Vec<_>>(), expected, "{only:?}");
    }
    db.release_cause(first).await.unwrap();
    job(&fixture, &[1], Some("push a")).await.unwrap();
}

#[tokio::test]
async fn a_time_of_a_schedule_is_dealt_with_once() {
    let fixture = Fixture::new().await;
    let db = &fixture.db;
    db.restore_root("root", "none", T).await.unwrap();
    let user_id = db.user_named("root").await.unwrap().unwrap().id;
    let row = db.add_schedule(schedule::Model { user_id, next_at: T.0, ..Default::default() }).await;
    let row = row.unwrap().unwrap();
    assert_eq!(db.due_schedules(T).await.unwrap(), std::slice::from_ref(&row));
    for job in [1, 2] {
        let after = schedule::Model { next_at: T.0 + job, last_job_id: Some(job), ..row.clone() };
        db.advance_schedule(T, &after).await.unwrap();
    }
    assert!(db.due_schedules(T).await.unwrap().is_empty());
    assert!(matches!(db.remove_schedule(row.id, Some(&row)).await, Err(DbError::Changed)));
    let paused = db.change_schedule(row.id, None, |row| schedule::Model { paused: true, ..row }).await;
    assert_eq!(paused.unwrap().unwrap().last_job_id, Some(1));
    assert!(db.due_schedules(Timestamp(i64::MAX)).await.unwrap().is_empty());
    assert!(db.remove_schedule(row.id, None).await.unwrap());
}

#[tokio::test]
async fn a_wave_is_of_those_who_wait_with_one_platform_and_keeps_its_distance() {
    let fixture = Fixture::new().await;
    let (db, gap) = (&fixture.db, Duration::from_secs(5));
    let cluster_id = db.default_cluster(T).await.unwrap().id;
    let node = |peer: &str, platform: &str| {
        let (peer, platform) = (peer.to_owned(), platform.to_owned());
        warm_up::Model { cluster_id, peer, attempt: -1, platform, wave: None, asked_at: T.0 }
    };
    let scheduler = db.register(member(Kind::Scheduler, "s", "s:1"), T, T).await.unwrap();
    let seen = |name: &str| SeenPeer { name: name.into(), role: PeerRole::Node, address: "n:1".into() };
    db.replace_peers(&scheduler, None, &["a", "b", "c"].map(seen), T).await.unwrap();
    for (peer, platform) in [("a", "arm"), ("a", "amd"), ("b", "amd"), ("c", "arm"), ("gone", "amd")] {
        db.keep_warm_up(node(peer, platform)).await.unwrap();
    }
    db.begin_wave(&node("a", "amd"), gap, T).await.unwrap();
    db.begin_wave(&node("c", "arm"), gap, T.plus(gap)).await.unwrap();
    assert_eq!(db.wave(cluster_id, T.0).await.unwrap(), ["a", "b"]);
    assert_eq!(db.warm_up(cluster_id, "c").await.unwrap(), Some(node("c", "arm")));
    db.begin_wave(&node("c", "arm"), gap, T.plus(gap * 2)).await.unwrap();
    assert_eq!(db.wave(cluster_id, T.plus(gap * 2).0).await.unwrap(), ["c"]);
}

#[tokio::test]
async fn a_user_has_so_many_jobs_and_tokens_and_a_step_without_news_writes_nothing() {
    let fixture = Fixture::new().await;
    let db = &fixture.db;
    let before = db.changes();
    fixture.job(Some(("a.example".into(), RegistryLogin::password("me", "x")))).await;
    db.keep_placements(Vec::new()).await.unwrap();
    assert_eq!(db.changes(), before + 1, "a job is made with its login, at once");
    // The rule is the same everywhere, and two thousand commits take their time.
    if db.is_shared() {
        return;
    }
    for _ in 1..1000 {
        fixture.job(None).await;
    }
    assert!(matches!(job(&fixture, &[1], None).await, Err(DbError::TooMany(_))));
    db.restore_root("root", "none", T).await.unwrap();
    let token = |number: i64| {
        let expires_at = (number == 0).then_some(T.0);
        db.add_token(token::Model { expires_at, ..new_token(1, &number.to_string()) })
    };
    for number in 0..=1000 {
        token(number).await.expect("the one that has expired makes room");
    }
    assert!(matches!(token(1001).await, Err(DbError::TooMany(_))));
}

/// One statement for all would outlast the patience of other writers.
#[tokio::test]
async fn old_jobs_go_one_by_one() {
    let fixture = Fixture::new().await;
    let db = &fixture.db;
    for _ in 0..3 {
        db.end_job(fixture.job(None).await, JobState::Success, "", (T, T)).await.unwrap();
    }
    let before = db.changes();
    assert_eq!(db.prune_jobs(T.plus(Duration::from_secs(1)), 100, T).await.unwrap(), 3);
    assert_eq!(db.changes(), before + 3);
}

#[tokio::test]
async fn signed_urls_are_stored_encrypted_until_their_job_ends() {
    let fixture = Fixture::new().await;
    let (db, vault) = (&fixture.db, &fixture.vault);
    let file = FileRef {
        ignored_parameters: vec!["Expires".into(), "Signature".into()],
        ..FileRef::new("https://files.example/a?Expires=1&Signature=s3cret".into(), FileVersion::default())
    };
    let (signed, unsigned) = (vec![Content::File(file.clone())], vec![Content::File(file.unsigned())]);
    let new = NewJob { resolved: Some(("sha256:x".into(), signed.clone())), ..new_job() };
    let encrypted = db.add_job(vault, new, T).await.unwrap().id;
    for entry in std::fs::read_dir(fixture.directory.path()).unwrap() {
        let stored = std::fs::read(entry.unwrap().path()).unwrap();
        assert!(!stored.windows(6).any(|part| part == b"s3cret"));
    }
    assert_eq!(db.layers(encrypted).await.unwrap(), unsigned);
    assert!(db.signed_layers(&Vault::new(&"cd".repeat(32)).unwrap(), encrypted).await.is_err());
    // As 7c55f28 stored it.
    let plain = fixture.job(None).await;
    db.keep_layers(plain, "sha256:x", &signed, T).await.unwrap();
    for job in [encrypted, plain] {
        assert_eq!(db.signed_layers(vault, job).await.unwrap(), signed);
        db.end_job(job, JobState::Success, "", (T, T)).await.unwrap();
        assert_eq!(db.signed_layers(vault, job).await.unwrap(), unsigned);
    }
}
