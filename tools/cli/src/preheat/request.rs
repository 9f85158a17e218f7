//! [`Request`]: the jobs of one command. All are planned before the first is created, and the manager checks them together.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::args::Args;
use super::files::{self, Listing, shown};
use super::job::{Job, Label, State};
use super::logins::Logins;
use super::renewal::Renewal;
use super::wanted::{Wanted, Wishlist};
use crate::manager::{Api, Refused};

/// A user can have no more pending jobs.
const MAX_JOBS: usize = 1000;

pub struct Request {
    planned: Vec<Planned>,
    /// The number of things that the manifests need and that have no job.
    cold: usize,
    /// Jobs that replace earlier ones get what is left of `--timeout`.
    deadline: Instant,
}

struct Planned {
    label: Label,
    body: Value,
    renewal: Option<Renewal>,
}

impl Request {
    /// Lists the files of each source, and creates the jobs.
    pub async fn start(api: &Api, args: &Args, list: &Wishlist, logins: &Logins) -> Result<(Self, Vec<Job>)> {
        let (mut planned, mut cold) = (Vec::new(), list.cold);
        for wanted in &list.wanted {
            let jobs = jobs_for(args, wanted, logins).await;
            match jobs.with_context(|| format!("{} cannot be preheated", shown(&wanted.name))) {
                Ok(jobs) => planned.extend(jobs),
                Err(error) if wanted.pod.is_some() => {
                    eprintln!("d7y: {error:#}");
                    cold += 1;
                }
                Err(error) => return Err(error),
            }
        }
        ensure!(!planned.is_empty(), "nothing in the manifests can be preheated");
        ensure!(planned.len() <= MAX_JOBS, "one command can have at most {MAX_JOBS} jobs; split it");
        let request = Self { planned, cold, deadline: Instant::now() + args.timeout };
        request.create(api, args.timeout).await.map(|jobs| (request, jobs))
    }

    /// For jobs that exist already.
    pub fn none() -> Self {
        Self { planned: Vec::new(), cold: 0, deadline: Instant::now() }
    }

    pub fn cold(&self) -> usize {
        self.cold
    }

    /// If the job with this number has failed on an expired URL, signs all URLs again and returns a new job for each. Peers continue
    /// with the bytes that they have.
    pub async fn renew(&self, api: &Api, number: usize, job: &Job) -> Result<Option<Vec<Job>>> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        let Some(failed) = self.planned.get(number).and_then(|it| it.renewal.as_ref()) else {
            return Ok(None);
        };
        if left < Duration::from_secs(1) || !failed.would_help(job).await {
            return Ok(None);
        }
        let others = self.planned.iter().enumerate().filter(|(place, _)| *place != number);
        for renewal in others.flat_map(|(_, other)| &other.renewal) {
            renewal.refresh().await;
        }
        self.create(api, left).await.map(Some).context("cannot renew the signed URLs")
    }

    /// Creates all jobs, or cancels those that it has created.
    async fn create(&self, api: &Api, timeout: Duration) -> Result<Vec<Job>> {
        let (id, mut jobs) = (format!("{:016x}", RandomState::new().hash_one(Instant::now())), Vec::new());
        for (number, planned) in (1..).zip(&self.planned) {
            let mut body = planned.body.clone();
            body["request"] = json!({ "id": id, "jobs": self.planned.len(), "number": number });
            body["args"]["timeout"] = json!(u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX));
            if let Some(renewal) = &planned.renewal {
                body["args"]["files"] = json!(renewal.references());
            }
            if let Err(error) = add(api, &body, &planned.label, &mut jobs).await {
                cancel_all(api, &jobs).await;
                return Err(error.context(format!("{} cannot be preheated", planned.label.name)));
            }
        }
        Ok(jobs)
    }
}

/// Starts the removal of each name. A source also gets jobs for the files that it has now, which a volume or `d7y get` may have cached.
pub async fn remove(api: &Api, args: &Args, list: &Wishlist, logins: &Logins) -> Result<Vec<Job>> {
    let mut jobs = Vec::new();
    for wanted in &list.wanted {
        let (name, before) = (shown(&wanted.name), jobs.len());
        let failed = || format!("{name} cannot be removed");
        let removal = |mut body: Value| {
            (body["type"], body["args"]["scope"]) =
                (json!("delete_task"), json!(args.scope.as_deref().unwrap_or_default()));
            body
        };
        if wanted.is_files() && wanted.choice.include.is_empty() && wanted.choice.exclude.is_empty() {
            let mut by_name = removal(body(args, wanted, &name, None));
            by_name["args"]["type"] = json!("file");
            match add(api, &by_name, &Label::of(&name), &mut jobs).await {
                // No earlier job has this name.
                Err(error) if error.downcast_ref().is_some_and(|it: &Refused| it.status == 409) => {}
                added => added.with_context(failed)?,
            }
        }
        match jobs_for(args, wanted, logins).await {
            Ok(planned) => {
                for Planned { label, mut body, renewal } in planned {
                    body["args"]["files"] = json!(renewal.map(|it| it.references()).unwrap_or_default());
                    add(api, &removal(body), &label, &mut jobs).await.with_context(failed)?;
                }
            }
            Err(error) if jobs.len() > before => {
                eprintln!("d7y: removing only what was preheated as {name}: {error:#}")
            }
            Err(error) => return Err(error.context(failed())),
        }
    }
    Ok(jobs)
}

/// A job that cannot be cancelled now ends by itself.
pub async fn cancel_all(api: &Api, jobs: &[Job]) {
    for job in jobs.iter().filter(|job| job.state() == State::Running) {
        let _ = api.ask("DELETE", &job.path(), None).await;
    }
}

/// Creates a job.
async fn add(api: &Api, body: &Value, label: &Label, jobs: &mut Vec<Job>) -> Result<()> {
    let made = api.post("/api/v1/jobs", body).await?;
    jobs.push(Job::new(label.clone(), &made)?);
    Ok(())
}

async fn jobs_for(args: &Args, wanted: &Wanted, logins: &Logins) -> Result<Vec<Planned>> {
    let (name, choice) = (&wanted.name, &wanted.choice);
    let label = |name: &str| Label {
        selector: wanted.shown_selector().to_owned(),
        workloads: wanted.used_by.clone(),
        ..Label::of(name)
    };
    if !wanted.is_files() {
        ensure!(!name.contains('*'), "a * in the tag needs --schedule, such as --schedule '* * * * *'");
        ensure!(
            wanted.pod.is_some() || (choice.include.is_empty() && choice.exclude.is_empty()),
            "images and artifacts are preheated whole, without --include and --exclude"
        );
        let body = body(args, wanted, name, logins.of(name));
        return Ok(vec![Planned { label: label(name), body, renewal: None }]);
    }
    let Listing { files, origin, version } = files::of(name, choice).await?;
    let (source, jobs, mut files) = (shown(name), files.len().div_ceil(files::PER_JOB), files.into_iter());
    let job = |number| {
        let name = if jobs > 1 { format!("{source}#{number}") } else { source.clone() };
        let mut body = body(args, wanted, &name, None);
        body["args"]["type"] = json!("file");
        let renewal = Renewal::new(files.by_ref().take(files::PER_JOB).collect(), &origin);
        let label = Label { source: source.clone(), version: version.clone(), ..label(&name) };
        Planned { label, body, renewal: Some(renewal) }
    };
    Ok((1..=jobs).map(job).collect())
}

fn body(args: &Args, wanted: &Wanted, name: &str, login: Option<(&str, &str)>) -> Value {
    json!({
        "type": "preheat",
        "args": {
            "type": "image",
            "url": name,
            "platform": args.platforms(),
            "scope": args.scope(),
            "selector": Some(&wanted.selector).filter(|selector| !selector.is_empty()),
            "pod": wanted.pod,
            "allow_nodes_without_d7y": wanted.allows_nodes_without_d7y(args),
            "count": args.count,
            "ips": args.ips,
            "min_share": wanted.min_share(args),
            "pin_until": args.pin_until,
            "timeout": u64::try_from(args.timeout.as_nanos()).unwrap_or(u64::MAX),
            "username": login.unzip().0,
            "password": login.unzip().1,
        },
        "clusters": args.cluster,
    })
}
