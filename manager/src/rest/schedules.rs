//! Schedules: preheats that are begun again and again.

use axum::extract::Path;
use d7y_manager_db::entity::schedule;
use d7y_manager_db::{MAX_SCHEDULES, MAX_SCHEDULES_OF_A_USER};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::access::{Call, Caller};
use super::audit::{self, Changed};
use super::body::Sent;
use super::error::ApiError;
use super::job_view::{Outcome, outcome};
use super::jobs::{self, MAX_BIO_CHARS};
use super::listing::{Listed, Listing};
use super::pages::{Paged, time};
use super::versions::{IfMatch, Shown, Tagged};
use crate::auth::pace::Cost;
use crate::auth::reach::Reach;
use crate::manager::App;
use crate::preheat::tags::{self, Followed, Pace, ScheduleArgs};
use crate::preheat::{
    DEFAULT_TIMEOUT, Keyring, MAX_CRON_BYTES, MAX_IPS, MAX_TIMEOUT, PreheatArgs, Wish, follow, next_time,
};

/// A recurring preheat. Each run uses the permissions that the schedule's user has at that time.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Schedule")]
pub(super) struct ScheduleView {
    id: i64,
    /// Cron expression, in UTC.
    cron: String,
    /// A copy of `args.url`.
    image: String,
    args: PreheatArgs,
    /// Ids of the clusters. Empty means all clusters in which the schedule's user may preheat.
    cluster_ids: Vec<i64>,
    timeout_seconds: i64,
    bio: String,
    paused: bool,
    user_id: i64,
    /// That user's name.
    user_name: Option<String>,
    /// Time of the next run. Null while the schedule is paused.
    next_at: Option<String>,
    last_job_id: Option<i64>,
    /// The reason why the last scheduled run started no job, if it started none.
    note: String,
    /// The outcome of the last run, which has failed if it could start no job. Null before the first job, and after its record was deleted.
    last_outcome: Option<Outcome>,
    /// Why the last run failed, or which peers it missed.
    last_cause: String,
    created_at: String,
}

impl Listed for ScheduleView {
    const FIELDS: &'static [&'static str] =
        &["id", "cron", "image", "paused", "user_id", "last_job_id", "note"];
    const TIMES: &'static [&'static str] = &["next_at", "created_at"];
    const COLUMNS: &'static [&'static str] = &[
        "id",
        "cron",
        "image",
        "paused",
        "user_name",
        "next_at",
        "last_job_id",
        "last_outcome",
        "last_cause",
    ];
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewSchedule {
    /// Minute, hour, day, month and weekday in UTC, such as "0 3 * * *".
    #[schemars(length(min = 1, max = MAX_CRON_BYTES))]
    cron: String,
    /// The image to preheat. Its tag is resolved again for each run. If the tag has a `*`, each run preheats the new tags that match.
    #[schemars(length(min = 1))]
    image: String,
    /// Platform of the image, such as linux/arm64. Default: each node's own.
    platform: Option<String>,
    /// single-seed (the default), all-seeds, all-peers, or a share of the nodes such as 25%.
    scope: Option<String>,
    /// Number of nodes to preheat, or of seeds with all-seeds.
    #[schemars(range(min = 1))]
    count: Option<u32>,
    /// Restricts each run to nodes with these labels, in the syntax of `kubectl get -l`.
    selector: Option<String>,
    /// Addresses or names of the peers to preheat. They are resolved for each run.
    #[serde(default)]
    #[schemars(length(max = MAX_IPS))]
    ips: Vec<String>,
    /// Names of the clusters. Default: all clusters that have a scheduler and allow preheats at the time of the run.
    #[serde(default)]
    clusters: Vec<String>,
    /// Time limit for each job in seconds, at most a week. Default: one hour.
    #[schemars(range(min = 1))]
    timeout_seconds: Option<u32>,
    /// Description.
    #[serde(default)]
    #[schemars(length(max = MAX_BIO_CHARS))]
    bio: String,
}

/// Changes to a schedule. The image and the peers cannot be changed, because the preheat runs with the permissions of the schedule's user.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct SchedulePatch {
    /// Minute, hour, day, month and weekday in UTC.
    #[schemars(length(min = 1, max = MAX_CRON_BYTES))]
    cron: Option<String>,
    /// Whether to pause the schedule. Runs that fall within the pause are skipped.
    paused: Option<bool>,
    /// Description.
    #[schemars(length(max = MAX_BIO_CHARS))]
    bio: Option<String>,
}

pub(super) async fn list(Call { app, caller }: Call, listing: Listing<ScheduleView>) -> Paged<ScheduleView> {
    let (mut views, rows) = (Vec::new(), app.db.schedules().await?);
    let names = app.db.user_names(rows.iter().map(|row| row.user_id).collect()).await?;
    for row in rows {
        views.push(ScheduleView::with(&app, &row, names.get(&row.user_id).cloned()).await?);
    }
    Ok(listing.cut(views.into_iter().filter(|view| view.is_shown_to(&caller))))
}

pub(super) async fn get(Call { app, caller }: Call, Path(id): Path<i64>) -> Shown<ScheduleView> {
    Ok(Tagged(find(&app, &caller, id).await?.1))
}

pub(super) async fn create(
    Call { app, caller }: Call,
    Sent(new): Sent<NewSchedule>,
) -> Changed<Tagged<ScheduleView>> {
    let (platform, scope) = (new.platform.unwrap_or_default(), new.scope.unwrap_or_default());
    let followed = Followed::of(&new.image);
    let args = PreheatArgs {
        url: followed.as_ref().map_or(new.image, |followed| followed.with_tag("latest")),
        platform,
        scope,
        selector: new.selector.unwrap_or_default(),
        count: new.count,
        ips: new.ips,
        ..PreheatArgs::default()
    };
    let (args, now) = (args.checked().map_err(ApiError::bad)?, app.clock.wall());
    let next_at = next_time(&new.cron, now).map_err(ApiError::bad)?.0;
    let given = new.timeout_seconds.filter(|seconds| *seconds > 0);
    let timeout = given.map_or(DEFAULT_TIMEOUT, |seconds| std::time::Duration::from_secs(seconds.into()));
    let clusters = app.cluster_ids(&caller.reach, &[], &new.clusters).await?;
    let mut stored = ScheduleArgs { args: args.clone(), ..ScheduleArgs::default() };
    if let Some(followed) = &followed {
        if json!(args).to_string().len() > tags::MAX_ARGS_BYTES {
            return Err(ApiError::bad(
                "a schedule with a pattern takes at most 16 KiB of arguments; name fewer peers",
            ));
        }
        app.logins.pace.admit(caller.payer(), Cost::Question)?;
        let listed = app.matching_tags(followed, Keyring::of(&caller.reach), &mut Pace::default()).await?;
        stored.remember(&listed, &listed);
        stored.args.url = followed.image();
    }
    let row = schedule::Model {
        user_id: caller.user_id,
        cron: new.cron,
        bio: jobs::bio(new.bio)?,
        args: json!(stored).to_string(),
        clusters: json!(clusters).to_string(),
        timeout_seconds: timeout.min(MAX_TIMEOUT).as_secs().cast_signed(),
        next_at,
        created_at: now.0,
        ..schedule::Model::default()
    };
    // A refusal is better heard now than at night.
    app.plan(caller.user_id, &caller.reach, Wish { clusters, ..Wish::new(args, String::new(), timeout) })
        .await?;
    let row = app.db.add_schedule(row).await?.ok_or_else(|| {
        let most = format!(
            "the limit of {MAX_SCHEDULES_OF_A_USER} schedules per user or {MAX_SCHEDULES} in total is reached; delete one"
        );
        ApiError::conflict( most)
    })?;
    let view = ScheduleView::of(&app, &row).await?;
    Ok((audit::made(&view), Tagged(view)))
}

/// Its next time is counted from now.
pub(super) async fn change(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
    version: IfMatch,
    Sent(wanted): Sent<SchedulePatch>,
) -> Changed<Tagged<ScheduleView>> {
    let (row, before) = find(&app, &caller, id).await?;
    caller.may_change("schedule", row.user_id)?;
    // It runs with its user's logins.
    if row.user_id != caller.user_id && (wanted.cron.is_some() || wanted.paused == Some(false)) {
        caller.needs_all_clusters("start another user's schedule")?;
    }
    let (cron, bio) =
        (wanted.cron.unwrap_or_else(|| row.cron.clone()), wanted.bio.map(jobs::bio).transpose()?);
    let next_at = next_time(&cron, app.clock.wall()).map_err(ApiError::bad)?.0;
    let change = |row: schedule::Model| schedule::Model {
        cron,
        next_at,
        paused: wanted.paused.unwrap_or(row.paused),
        bio: bio.unwrap_or(row.bio),
        ..row
    };
    version.seen(&row, &before)?;
    // `cron` and `next_at` come from this row, so they would undo a change that was made meanwhile.
    let after = app.db.change_schedule(id, Some(&row), change).await?;
    let after = ScheduleView::of(&app, &after.ok_or_else(|| ApiError::missing("schedule", id))?).await?;
    Ok((audit::changed(before, &after), Tagged(after)))
}

/// Its jobs go on.
pub(super) async fn delete(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
    version: IfMatch,
) -> Changed<StatusCode> {
    let (row, before) = find(&app, &caller, id).await?;
    caller.may_change("schedule", row.user_id)?;
    let was_there = app.db.remove_schedule(id, version.seen(&row, &before)?).await?;
    was_there.then(|| audit::deleted(before)).ok_or_else(|| ApiError::missing("schedule", id))
}

async fn find(app: &App, caller: &Caller, id: i64) -> Result<(schedule::Model, ScheduleView), ApiError> {
    let row = app.db.schedule(id).await?.ok_or_else(|| ApiError::missing("schedule", id))?;
    let view = ScheduleView::of(app, &row).await?;
    if view.is_shown_to(caller) { Ok((row, view)) } else { Err(ApiError::missing("schedule", id)) }
}

impl ScheduleView {
    /// A tenant sees his own, and those that name clusters and none but his. Only `followFile` changes its own entries.
    fn is_shown_to(&self, caller: &Caller) -> bool {
        let is_within =
            !self.cluster_ids.is_empty() && self.cluster_ids.iter().all(|id| caller.reach.has(*id));
        self.cron != follow::CRON
            && (caller.reach == Reach::Whole || self.user_id == caller.user_id || is_within)
    }

    async fn of(app: &App, row: &schedule::Model) -> Result<Self, ApiError> {
        Self::with(app, row, app.db.user(row.user_id).await?.map(|user| user.name)).await
    }

    async fn with(app: &App, row: &schedule::Model, user_name: Option<String>) -> Result<Self, ApiError> {
        let args: PreheatArgs = serde_json::from_str(&row.args).unwrap_or_default();
        let jobs = app.last_run(row).await?;
        let worst = jobs.iter().min_by_key(|job| match outcome(job) {
            Outcome::Running => 1,
            Outcome::Done => 2,
            _ => 0,
        });
        let (last_outcome, last_cause) = match worst.map(|job| (outcome(job), job)) {
            _ if !row.note.is_empty() => (Some(Outcome::Failed), row.note.clone()),
            Some((it @ (Outcome::Running | Outcome::Done), _)) => (Some(it), String::new()),
            Some((it, job)) => (Some(it), format!("job {}: {}", job.id, job.note)),
            None => (None, String::new()),
        };
        Ok(Self {
            id: row.id,
            cron: row.cron.clone(),
            image: args.url.clone(),
            args,
            cluster_ids: serde_json::from_str(&row.clusters).unwrap_or_default(),
            timeout_seconds: row.timeout_seconds,
            bio: row.bio.clone(),
            paused: row.paused,
            user_id: row.user_id,
            user_name,
            next_at: (!row.paused).then(|| time(row.next_at)),
            last_job_id: row.last_job_id,
            note: row.note.clone(),
            last_outcome,
            last_cause,
            created_at: time(row.created_at),
        })
    }
}
