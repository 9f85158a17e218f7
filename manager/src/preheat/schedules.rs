//! Schedules that are due become jobs. A time that is due is the cause of its job, so that it has one however many managers look,
//! and whenever one of them is killed.

use std::time::Duration;

use chrono::DateTime;
use croner::parser::{CronParser, Seconds, Year};
use d7y_manager_db::entity::{schedule, user};
use d7y_manager_db::{DbError, JobState, NewJob, Timestamp};

use super::order::{Unwished, Wish};
use crate::auth::permission::{Permission, Resource};
use crate::auth::reach::Reach;
use crate::auth::rights::{Rights, may_act_unattended};
use crate::channels::chain;
use crate::manager::Manager;

/// The most by which a job is late.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Between two looks for times that a wrong clock has set; also the most by which two right ones differ.
const RECALL_EVERY: Duration = Duration::from_secs(60);
pub(crate) const MAX_CRON_BYTES: usize = 128;

/// The first time after `now` that five fields of crontab(5) name, in UTC.
pub(crate) fn next_time(cron: &str, now: Timestamp) -> Result<Timestamp, String> {
    let refuse = |why: &dyn std::fmt::Display| {
        format!("cron must be minute, hour, day, month and weekday in UTC, such as \"0 3 * * *\": {why}")
    };
    if cron.len() > MAX_CRON_BYTES || !cron.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
        return Err(refuse(&"it must have at most 128 printable ASCII characters"));
    }
    let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).build();
    let times = parser.parse(cron).map_err(|error| refuse(&error))?;
    let now = DateTime::from_timestamp(now.0.div_euclid(1000), 0).unwrap_or_default();
    let next = times.find_next_occurrence(&now, false).map_err(|_| refuse(&"it never matches a date"))?;
    Ok(Timestamp(next.timestamp_millis()))
}

impl Manager {
    /// For ever.
    pub(crate) async fn keep_schedules(&self) {
        tokio::join!(
            every(LOOK_EVERY, || self.run_schedules(self.clock.wall())),
            every(RECALL_EVERY, || self.recall_schedules(self.clock.wall())),
        );
    }

    /// Brings back the next times that were counted from a clock that was ahead.
    async fn recall_schedules(&self, now: Timestamp) -> Result<(), DbError> {
        for row in self.db.schedules().await? {
            if let Ok(Timestamp(next_at)) = next_time(&row.cron, now.plus(RECALL_EVERY))
                && next_at < row.next_at
            {
                tracing::info!(
                    schedule = row.id,
                    "moved a scheduled preheat earlier, because the system clock was set back"
                );
                self.db.advance_schedule(Timestamp(row.next_at), &schedule::Model { next_at, ..row }).await?;
            }
        }
        Ok(())
    }

    /// All times of a schedule that have passed give one job together.
    pub(crate) async fn run_schedules(&self, now: Timestamp) -> Result<(), DbError> {
        for row in self.db.due_schedules(now).await? {
            let (last_job_id, note) = match self.job_for(&row).await {
                Ok(Some(job)) => (Some(job), String::new()),
                // Another manager is at it; if it is killed now, the next look finds its job.
                Ok(None) => continue,
                Err(Unwished::Database(error)) if !matches!(error, DbError::TooMany(_)) => return Err(error),
                Err(why) => {
                    tracing::warn!(schedule = row.id, "no job was started: {why}");
                    (row.last_job_id, why.to_string())
                }
            };
            let (due, next_at) = (row.next_at, next_time(&row.cron, now).map_or(i64::MAX, |next| next.0));
            let after = schedule::Model { next_at, last_job_id, note, ..row };
            self.db.advance_schedule(Timestamp(due), &after).await?;
        }
        Ok(())
    }

    async fn job_for(&self, row: &schedule::Model) -> Result<Option<i64>, Unwished> {
        let cause = format!("schedule {} {}", row.id, row.next_at);
        match self.db.jobs_caused_by(std::slice::from_ref(&cause)).await?.pop() {
            Some(job) => Ok(Some(job.id)),
            None => Ok(self.begin_once(cause, self.plan_of(row).await?).await?),
        }
    }

    /// True if the REST API would let this user begin a job.
    async fn may_preheat(&self, user: &user::Model) -> Result<bool, DbError> {
        let rights = Rights::of_user(&self.db, user).await?;
        Ok(may_act_unattended(user, self.clock.wall()) && rights.have(Permission::Write(Resource::Jobs)))
    }

    /// With the rights that its user has now.
    async fn plan_of(&self, row: &schedule::Model) -> Result<NewJob, Unwished> {
        let conflict = |why: &str| Unwished::Conflict(why.to_owned());
        let user = match self.db.user(row.user_id).await? {
            Some(user) if self.may_preheat(&user).await? => user,
            _ => {
                return Err(conflict(
                    "the schedule's user is disabled, or no longer has permission to preheat",
                ));
            }
        };
        if let Some(last) = row.last_job_id
            && self.db.job(last).await?.is_some_and(|job| job.state == JobState::Pending)
        {
            return Err(conflict(&format!("job {last} was still running")));
        }
        let (Ok(args), Ok(clusters)) = (serde_json::from_str(&row.args), serde_json::from_str(&row.clusters))
        else {
            return Err(conflict("the schedule's database record is malformed; create the schedule again"));
        };
        let timeout = Duration::from_secs(row.timeout_seconds.unsigned_abs());
        let wish = Wish { clusters, ..Wish::new(args, format!("schedule {}", row.id), timeout) };
        self.plan(user.id, &Reach::of(&user), wish).await
    }
}

async fn every<F: Future<Output = Result<(), DbError>>>(pause: Duration, look: impl Fn() -> F) {
    loop {
        match look().await {
            Ok(()) | Err(DbError::Unavailable(..)) => {}
            Err(error) => tracing::error!("failed to run the scheduled preheats: {}", chain(&error)),
        }
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_those_of_a_crontab_in_utc() {
        const HOUR: i64 = 3_600_000;
        // 1970 began on a Thursday.
        for (cron, now, expected) in [
            ("0 3 * * *", 0, Some(3 * HOUR)),
            ("0 3 * * *", 3 * HOUR - 1, Some(3 * HOUR)),
            ("0 3 * * *", 3 * HOUR + 500, Some(27 * HOUR)),
            ("*/15 * * * *", 1, Some(HOUR / 4)),
            ("0 0 * * MON", 0, Some(96 * HOUR)),
            ("@daily", 0, Some(24 * HOUR)),
            ("* * * * * *", 0, None),
            ("0 0 30 2 *", 0, None),
            ("*/0 * * * *", 0, None),
            ("0 3 * * é", 0, None),
            ("", 0, None),
        ] {
            assert_eq!(next_time(cron, Timestamp(now)).ok(), expected.map(Timestamp), "{cron} after {now}");
        }
    }
}
