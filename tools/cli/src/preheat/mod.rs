//! `d7y preheat`: images and files on the disks of a cluster's peers before anybody starts them.
//!
//! The manager does the work; this asks for it, follows it, and says how it ended. Killing this command ends nothing.

mod args;
mod dry_run;
mod files;
mod follow;
mod job;
mod logins;
mod manifests;
mod renewal;
mod report;
mod request;
mod resources;
mod stat;
mod wanted;

use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use d7y_command::output::Form;
use serde_json::json;

pub use self::args::Args;
use self::files::shown;
use self::job::{Job, Label, text};
use self::logins::Logins;
use self::request::Request;
use self::wanted::Wishlist;
use crate::manager::Api;

/// Taken as images, these would preheat the names after them.
const MISTAKEN_VERBS: [&str; 5] = ["remove", "delete", "ls", "list", "status"];

pub async fn run(args: &Args) -> Result<ExitCode> {
    let (verb, names) = match args.images.split_first() {
        Some((verb, names)) if verb == "stat" || verb == "rm" => (verb.as_str(), names),
        _ => ("", args.images.as_slice()),
    };
    ensure!(
        verb.is_empty() || !(args.has_manifests() || args.dry_run),
        "`d7y preheat {verb}` takes names, and no manifests or --dry-run"
    );
    if let Some(word) =
        names.first().filter(|word| verb.is_empty() && MISTAKEN_VERBS.contains(&word.as_str()))
    {
        bail!("`d7y preheat` has no command {word}; use `stat` to list preheats, or `rm` to remove content");
    }
    ensure!(
        !(args.allow_nodes_without_d7y || args.allow_no_nodes) || !args.scope().contains("seed"),
        "--allow-nodes-without-d7y and --allow-no-nodes have no effect on seeds; add --scope all-peers"
    );
    let password = args.password()?;
    let mut list = Wishlist::read(args, names).await?;
    let (api, password) = (args.manager.api_or(&args.kubernetes)?, password.as_deref());
    list.complete(&api, args).await?;
    if args.dry_run {
        return dry_run::run(&api, args, &list).await;
    }
    let (request, jobs) = match (verb, args.cancel, args.retry, &args.schedule) {
        ("stat", ..) => {
            ensure!(
                names.len() <= 1 && args.selector.is_none(),
                "`d7y preheat stat` takes at most one image, and no selector"
            );
            let name = names.first().map(|name| shown(name)).unwrap_or_default();
            return stat::run(&api, &name, args.output).await.map(|()| ExitCode::SUCCESS);
        }
        ("rm", ..) => {
            ensure!(!list.wanted.is_empty(), "`d7y preheat rm` needs an image or a model");
            ensure!(
                args.schedule.is_none() && args.pin_until.is_none() && args.platform.is_empty(),
                "`d7y preheat rm` removes all platforms now, and takes no --schedule, --pin-until or --platform"
            );
            let logins = list.logins(&api, args, password).await?;
            (Request::none(), request::remove(&api, args, &list, &logins).await?)
        }
        (_, Some(job), ..) => return cancel(&api, job, args.output).await.map(|()| ExitCode::SUCCESS),
        (_, _, Some(failed), _) => (Request::none(), vec![retry(&api, args, failed, password).await?]),
        (.., Some(cron)) => return schedule(&api, args, cron).await.map(|()| ExitCode::SUCCESS),
        _ => Request::start(&api, args, &list, &list.logins(&api, args, password).await?).await?,
    };
    if args.wait {
        let jobs = follow::until_certain(&api, &request, jobs, args.timeout).await?;
        return report::print(&jobs, request.cold(), list.skipped, args);
    }
    let lines: Vec<_> = jobs.iter().map(|job| format!("{}\t{}\n", job.id, job.label.name)).collect();
    let values = jobs.iter().map(|job| json!({ "id": job.id, "image": job.label.name }));
    args.output.print(&values.collect(), &lines.concat())?;
    Ok(if request.cold() == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn retry(api: &Api, args: &Args, failed: i64, password: Option<&str>) -> Result<Job> {
    let job = api.get(&format!("/api/v1/jobs/{failed}")).await?;
    let name = text(&job["args"]["url"]);
    let logins = Logins::choose(api, args, &[name], Vec::new(), password).await?;
    let (username, password) = logins.of(name).unzip();
    let login = json!({ "username": username, "password": password });
    let made = api.post(&format!("/api/v1/jobs/{failed}/retry"), &login).await?;
    Job::new(Label::of(text(&made["url"])), &made)
}

/// A job that has ended stays as it is, and that is said.
async fn cancel(api: &Api, id: i64, form: Form) -> Result<()> {
    let path = format!("/api/v1/jobs/{id}");
    api.ask("DELETE", &path, None).await?;
    let job = api.get(&path).await?;
    let how = job["note"].as_str().filter(|note| !note.is_empty()).unwrap_or("done already");
    form.print(&job, &format!("job {id}: {how}\n"))
}

async fn schedule(api: &Api, args: &Args, cron: &str) -> Result<()> {
    ensure!(
        !args.images.iter().any(|name| files::are_meant(name)),
        "only images can be scheduled, because files are listed and signed by this command; run `d7y preheat` from a timer instead"
    );
    let (mut all, mut lines) = (Vec::new(), Vec::new());
    for image in &args.images {
        let new = json!({
            "cron": cron,
            "image": image,
            "platform": args.platforms(),
            "scope": args.scope(),
            "selector": args.selector,
            "count": args.count,
            "ips": args.ips,
            "clusters": args.cluster,
            "timeout_seconds": args.timeout.as_secs().max(1),
        });
        let made = api.post("/api/v1/schedules", &new).await;
        let made = made.with_context(|| format!("{} cannot be scheduled", shown(image)))?;
        let first = made["next_at"].as_str().unwrap_or_default();
        lines.push(format!("schedule {} preheats {image}, first at {first}\n", made["id"]));
        all.push(made);
    }
    args.output.print(&all.into(), &lines.concat())
}
