//! Schedules that are due become jobs. A time that is due is the cause of its job, so that it has one however many managers look,
//! and whenever one of them is killed.

use std::time::Duration;

use chrono::DateTime;
use croner::parser::{CronParser, Seconds, Year};
use d7y_manager_db::entity::{job, schedule, user};
use d7y_manager_db::{DbError, JobState, NewJob, Timestamp};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde_json::json;

use super::follow::{MAX_ENTRIES, POLL_EVERY};
use super::order::{Keyring, Unwished, Wish};
use super::request::PreheatArgs;
use super::tags::{self, Followed, Pace, ScheduleArgs, malformed};
use crate::auth::permission::{Permission, Resource};
use crate::auth::reach::Reach;
use crate::auth::rights::{Rights, may_act_unattended};
use crate::channels::log_failure;
use crate::manager::Manager;

/// The beginning of the causes of these jobs.
pub(super) const CAUSE: &str = "schedule ";
/// The most by which a job is late.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Between two looks for times that a wrong clock has set; also the most by which two right ones differ.
const RECALL_EVERY: Duration = Duration::from_secs(60);
pub(crate) const MAX_CRON_BYTES: usize = 128;
/// The new tags that one run preheats. Further ones wait for the next run.
const MAX_TAGS_AT_ONCE: usize = 5;
/// More than one user may have schedules, so that a silent registry costs the others one timeout and not one for each schedule.
const LISTINGS_AT_ONCE: usize = 128;
/// The jobs of one run are created within this time. Runs are at least a minute apart.
const RUN_CREATED_WITHIN: Duration = Duration::from_secs(10);

/// The outcome of a schedule's run.
enum Run {
    Started(i64),
    /// Another manager is starting the job.
    Taken,
    NoNewTag,
}

/// The first time after `now` that five fields of crontab(5) name, in UTC.
pub(crate) fn next_time(cron: &str, now: Timestamp) -> Result<Timestamp, String> {
    let refuse = |why: &dyn std::fmt::Display| {
        format!("cron must be minute, hour, day, month and weekday in UTC, such as \"0 3 * * *\": {why}")
    };
    if cron.len() > MAX_CRON_BYTES || !cron.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
        return Err(refuse(&"it must have at most 128 printable ASCII characters"));
    }
    let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).build();
    let times = parser.parse(cron).map_err(|_| refuse(&"it does not have five valid fields"))?;
    let now = DateTime::from_timestamp(now.0.div_euclid(1000), 0).unwrap_or_default();
    let next = times.find_next_occurrence(&now, false).map_err(|_| refuse(&"it never matches a date"))?;
    Ok(Timestamp(next.timestamp_millis()))
}

impl Manager {
    /// For ever.
    pub(crate) async fn keep_schedules(&self) {
        tokio::join!(
            every(LOOK_EVERY, 1, || self.run_schedules(self.clock.wall())),
            every(RECALL_EVERY, 1, || self.recall_schedules(self.clock.wall())),
            every(POLL_EVERY, 1, || self.apply_follow_file()),
            // These looks overlap, so that a silent registry delays no other.
            every(LOOK_EVERY, MAX_ENTRIES + 1, || self.poll_for_seeds()),
        );
    }

    /// The jobs of the last run that started any, the newest first. A pattern starts one for each new tag.
    pub(crate) async fn last_run(&self, row: &schedule::Model) -> Result<Vec<job::Model>, DbError> {
        let Some(last) = row.last_job_id else { return Ok(Vec::new()) };
        // Other schedules create their jobs at the same time.
        let ids = last - (LISTINGS_AT_ONCE * MAX_TAGS_AT_ONCE) as i64..=last;
        let cause = format!("{CAUSE}{} ", row.id);
        let mut jobs = self.db.scheduled_jobs(&cause, ids, MAX_TAGS_AT_ONCE as u64).await?;
        let newest = jobs.first().filter(|job| job.id == last).map(|job| Timestamp(job.created_at));
        let since = newest.map_or(i64::MAX, |at| at.minus(RUN_CREATED_WITHIN).0);
        let is_of_tag = |job: &job::Model| job.cause.as_ref().is_some_and(|cause| cause.contains(" tag "));
        jobs.retain(|job| job.id == last || (is_of_tag(job) && job.created_at >= since));
        Ok(jobs)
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
        let follows_tags = |row: &schedule::Model| {
            serde_json::from_str(&row.args).is_ok_and(|it: ScheduleArgs| Followed::of(&it.args.url).is_some())
        };
        let (following, plain): (Vec<_>, _) =
            self.db.due_schedules(now).await?.into_iter().partition(follows_tags);
        for row in plain {
            self.run_and_advance(row, now).await?;
        }
        let following = stream::iter(following).map(Ok);
        following.try_for_each_concurrent(LISTINGS_AT_ONCE, |row| self.run_and_advance(row, now)).await
    }

    async fn run_and_advance(&self, mut row: schedule::Model, now: Timestamp) -> Result<(), DbError> {
        let (last_job_id, note) = match self.run_schedule(&mut row).await {
            Ok(Run::Started(job)) => (Some(job), String::new()),
            Ok(Run::NoNewTag) => (row.last_job_id, String::new()),
            // Another manager is at it; if it is killed now, the next look finds its job.
            Ok(Run::Taken) => return Ok(()),
            Err(Unwished::Database(error)) if !matches!(error, DbError::TooMany(_)) => return Err(error),
            Err(why) => {
                tracing::warn!(schedule = row.id, "no job was started: {why}");
                (row.last_job_id, why.to_string())
            }
        };
        let (due, next_at) = (row.next_at, next_time(&row.cron, now).map_or(i64::MAX, |next| next.0));
        let after = schedule::Model { next_at, last_job_id, note, ..row };
        self.db.advance_schedule(Timestamp(due), &after).await.map(drop)
    }

    async fn run_schedule(&self, row: &mut schedule::Model) -> Result<Run, Unwished> {
        let mut stored: ScheduleArgs = serde_json::from_str(&row.args).map_err(|_| malformed())?;
        let Some(followed) = Followed::of(&stored.args.url) else {
            return self.job_for(format!("{CAUSE}{} {}", row.id, row.next_at), row, stored.args).await;
        };
        let keyring = Keyring::of(&Reach::of(&self.user_of(row).await?));
        let listed = self.matching_tags(&followed, keyring, &mut Pace::default()).await?;
        let mut run = Run::NoNewTag;
        // Each tag has a job of its own, which need not wait for the last one.
        let unblocked = schedule::Model { last_job_id: None, ..row.clone() };
        let new = stored.new_among(&listed, MAX_TAGS_AT_ONCE);
        for tag in &new {
            let args = PreheatArgs { url: followed.with_tag(tag), ..stored.args.clone() };
            run =
                self.job_for(format!("{CAUSE}{} tag {}", row.id, tags::hash(tag)), &unblocked, args).await?;
        }
        stored.remember(&new, &listed);
        row.args = json!(stored).to_string();
        Ok(run)
    }

    async fn job_for(
        &self,
        cause: String,
        row: &schedule::Model,
        args: PreheatArgs,
    ) -> Result<Run, Unwished> {
        let job = match self.db.jobs_caused_by(std::slice::from_ref(&cause)).await?.pop() {
            Some(job) => Some(job.id),
            None => self.begin_once(cause, self.plan_of(row, args).await?).await?,
        };
        Ok(job.map_or(Run::Taken, Run::Started))
    }

    /// The schedule's user, if the REST API would let that user begin a job.
    async fn user_of(&self, row: &schedule::Model) -> Result<user::Model, Unwished> {
        if let Some(user) = self.db.user(row.user_id).await?
            && may_act_unattended(&user, self.clock.wall())
            && Rights::of_user(&self.db, &user).await?.have(Permission::Write(Resource::Jobs))
        {
            return Ok(user);
        }
        Err(Unwished::Conflict(
            "the schedule's user is disabled, or no longer has permission to preheat".into(),
        ))
    }

    /// With the rights that its user has now.
    async fn plan_of(&self, row: &schedule::Model, args: PreheatArgs) -> Result<NewJob, Unwished> {
        let user = self.user_of(row).await?;
        if let Some(last) = row.last_job_id
            && self.db.job(last).await?.is_some_and(|job| job.state == JobState::Pending)
        {
            return Err(Unwished::Conflict(format!("job {last} was still running")));
        }
        let clusters = serde_json::from_str(&row.clusters).map_err(|_| malformed())?;
        let timeout = Duration::from_secs(row.timeout_seconds.unsigned_abs());
        let wish =
            Wish { clusters, is_kept: false, ..Wish::new(args, format!("schedule {}", row.id), timeout) };
        self.plan(user.id, &Reach::of(&user), wish).await
    }
}

/// Looks at once, and then after each pause in which fewer than `at_once` looks are running.
async fn every<F: Future<Output = Result<(), DbError>>>(
    pause: Duration,
    at_once: usize,
    look: impl Fn() -> F,
) {
    let (times, look) = (stream::iter([()]).chain(stream::repeat(pause).then(tokio::time::sleep)), &look);
    let logged = |()| async move {
        look().await.unwrap_or_else(|error| log_failure("failed to run the scheduled preheats", &error));
    };
    times.for_each_concurrent(at_once, logged).await;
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
