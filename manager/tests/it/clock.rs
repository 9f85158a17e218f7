//! The clock on the wall is set while the manager runs, and between two runs of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use d7y_manager::Clock;
use d7y_manager_db::Timestamp;
use d7y_origin::testing::FakeRegistry;
use d7y_proto::manager::Kind;
use serde_json::{Value, json};

use crate::manager::{Manager, with_image};
use crate::members::Member;

const TEN_YEARS_MS: i64 = 10 * 365 * 86_400_000;
const AN_HOUR_MS: i64 = 3_600_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_jumps_loses_no_job_and_no_member() {
    for jump_ms in [TEN_YEARS_MS, -AN_HOUR_MS] {
        let directory = tempfile::tempdir().unwrap();
        let ahead_ms = Arc::new(AtomicI64::new(0));
        let wall = ahead_ms.clone();
        let clock = move || {
            let wall = wall.clone();
            Clock::of(move || Timestamp(Timestamp::now().0 + wall.load(Ordering::Relaxed)))
        };
        let manager = Manager::start_by(clock.clone(), directory.path(), |_| {}).await;
        let registry = with_image(FakeRegistry::start().await);
        let image = |tag: u8| json!({ "type": "image", "url": format!("{}/app:{tag}", registry.host()) });
        let _seed = Member::join(manager.running.grpc, Kind::Seed, "seed", "").await.unwrap();
        let over = manager.preheat(image(2)).await;
        manager.wait(&over, |job| job["state"] == "FAILURE").await;
        let waits = manager.preheat(image(1)).await;
        let is_looked_at = |job: &Value| job["note"] != "";
        manager.wait(&waits, is_looked_at).await;

        ahead_ms.store(jump_ms, Ordering::Relaxed);
        let seeds = manager.get("/api/v1/seed-peers").await;
        assert_eq!(seeds[0]["host_name"], "seed", "{jump_ms}: {seeds}");
        // A whole job later, the one from before has been looked at again.
        let later = manager.preheat(image(2)).await;
        manager.wait(&later, |job| job["state"] == "FAILURE").await;
        let job = manager.get(&waits).await;
        assert_eq!(job["overdue"], false, "{jump_ms}: {job}");
        assert_eq!(manager.get("/api/v1/seed-peers").await[0]["host_name"], "seed", "{jump_ms}");

        ahead_ms.store(2 * jump_ms, Ordering::Relaxed);
        let manager = manager.again(clock, directory.path()).await;
        let again = manager.preheat(image(2)).await;
        manager.wait(&again, |job| job["state"] == "FAILURE").await;
        let jobs = manager.get("/api/v1/jobs").await;
        assert_eq!(jobs.as_array().unwrap().len(), 4, "{jump_ms}: {jobs}");
        let job = manager.wait(&waits, is_looked_at).await;
        assert_eq!(job["overdue"], false, "{jump_ms}: {job}");
        manager.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_does_not_wait_for_the_time_of_a_clock_that_was_ahead() {
    let directory = tempfile::tempdir().unwrap();
    let ahead = || Clock::of(|| Timestamp(Timestamp::now().0 + TEN_YEARS_MS));
    let manager = Manager::start_by(ahead, directory.path(), |_| {}).await;
    let new = json!({ "cron": "0 3 1 1 *", "image": "127.0.0.1:1/app" });
    let far = manager.post("/api/v1/schedules", &new).await;
    let manager = manager.again(Clock::system, directory.path()).await;
    let right = manager.post("/api/v1/schedules", &new).await;
    assert_ne!(far["next_at"], right["next_at"]);
    manager.wait("/api/v1/schedules/1", |first| first["next_at"] == right["next_at"]).await;
}
