//! `d7y preheat`: images and files on the disks of a cluster's peers before anybody starts them.
//!
//! The manager does the work; this asks for it, follows it, and says how it ended. Killing this command ends nothing.

mod files;
mod follow;
mod renewal;
mod stat;

use std::cell::Cell;
use std::io::Read;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use d7y_command::output::Form;
use d7y_origin::{TreeProtocol, origin_url};
use serde_json::{Value, json};

use self::renewal::Renewal;
use crate::manager::{Api, At};
use crate::source::args::{Choice, Purpose};

/// The manager gives a job no more.
const MAX_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
/// Arguments that a job which is there already has.
const OF_NEW_JOBS: [&str; 9] =
    ["min_share", "pin_until", "images", "platform", "scope", "count", "ips", "cluster", "schedule"];

#[derive(clap::Args, Debug)]
pub struct Args {
    /// Images, with a tag or digest, or files as `d7y get` names them: hf://, ms://, oci://, s3://, http(s)://. `stat [NAME]` shows what
    /// was preheated, and which peers have it now
    #[arg(value_name = "IMAGE", required_unless_present_any = ["cancel", "retry"])]
    images: Vec<String>,
    /// Cancel this job. Peers keep what they have downloaded
    #[arg(long, value_name = "JOB", conflicts_with_all = OF_NEW_JOBS, conflicts_with = "retry")]
    cancel: Option<i64>,
    /// Preheat again on the peers that this failed job did not finish or reach
    #[arg(long, value_name = "JOB", conflicts_with_all = OF_NEW_JOBS)]
    retry: Option<i64>,
    /// Preheat on this cron schedule in UTC, such as '0 3 * * *', instead of now. With a * in the tag, each run preheats the new tags that match. `d7y schedule` lists and deletes schedules
    #[arg(long, value_name = "CRON", conflicts_with = "username")]
    schedule: Option<String>,
    /// Platform of the images, such as linux/arm64. Default: the manager's platform
    #[arg(long, value_name = "OS/ARCH")]
    platform: Option<String>,
    /// Peers to preheat: single-seed, all-seeds, all-peers, or a share of the nodes such as 25%
    #[arg(long, default_value = "single-seed")]
    scope: String,
    /// Number of nodes to preheat, or of seeds with --scope all-seeds
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    count: Option<u32>,
    /// Addresses or names of the peers to preheat, separated by commas
    #[arg(long, value_name = "IP", visible_alias = "peers", value_delimiter = ',', conflicts_with_all = ["scope", "count"])]
    ips: Vec<String>,
    /// Share of the selected nodes that must get the content, such as 90%; offline nodes count as not reached. Default: every
    /// connected node, and at least one
    #[arg(long, value_name = "PERCENT", value_parser = percent, conflicts_with = "schedule")]
    min_share: Option<u32>,
    /// Have peers evict the content last until this time, such as 2030-01-31T18:00:00Z, or for a duration such as 48h. At most 30 days.
    /// 0s ends an earlier pin
    #[arg(long, value_name = "TIME", conflicts_with = "schedule")]
    pin_until: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Form::Text)]
    output: Form,
    /// Wait until the jobs have ended. With --wait=false, only start them and print their ids
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true", action = clap::ArgAction::Set)]
    wait: bool,
    /// Time limit for each job, at most a week. The exit code is 3 if it is exceeded
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = timeout)]
    timeout: Duration,
    /// Cluster to preheat in. Can be repeated. Default: all clusters that have a scheduler
    #[arg(long)]
    cluster: Vec<String>,
    #[command(flatten)]
    manager: At,
    /// Registry user for private images. Needs --password-stdin
    #[arg(long, value_name = "NAME", requires = "password_stdin")]
    username: Option<String>,
    /// Read the registry's password from standard input
    #[arg(long, requires = "username")]
    password_stdin: bool,
    #[command(flatten, next_help_heading = "Files")]
    choice: Choice,
}

/// An image and the job that brings it.
struct Job {
    image: String,
    /// Changes when a job with new signed URLs takes its place.
    id: Cell<i64>,
    renewal: Option<Renewal>,
}

pub fn run(args: &Args) -> Result<ExitCode> {
    if let Some(name) = args.images.iter().find(|name| TreeProtocol::of(name).is_some()) {
        bail!("{} cannot be preheated: run `d7y get` on a node for file://, hdfs:// and ftp://", shown(name));
    }
    let api = args.manager.api()?;
    let login = login(args)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        match (args.images.as_slice(), args.cancel, &args.schedule) {
            ([verb, names @ ..], ..) if verb == "stat" => {
                ensure!(names.len() <= 1, "`d7y preheat stat` takes at most one image");
                stat::run(&api, &names.first().map(|name| shown(name)).unwrap_or_default(), args.output)
                    .await?;
            }
            (_, Some(job), _) => cancel(&api, job, args.output).await?,
            (_, _, Some(cron)) => schedule(&api, args, cron).await?,
            _ => return preheat(&api, args, login.as_deref()).await,
        }
        Ok(ExitCode::SUCCESS)
    })
}

async fn preheat(api: &Api, args: &Args, password: Option<&str>) -> Result<ExitCode> {
    let number = |made: &Value| made["id"].as_i64().context("the manager's response has no job id");
    let mut jobs = Vec::new();
    if let Some(failed) = args.retry {
        let login = json!({ "username": args.username, "password": password });
        let made = api.post(&format!("/api/v1/jobs/{failed}/retry"), &login).await?;
        jobs.push(Job {
            image: made["url"].as_str().unwrap_or_default().to_owned(),
            id: number(&made)?.into(),
            renewal: None,
        });
    }
    for image in &args.images {
        let failed = || format!("{} cannot be preheated", shown(image));
        let mut started = start(api, args, image, password, Purpose::Preheat).await;
        if started.as_ref().is_err_and(files::is_refused_by_older_manager) {
            started = start(api, args, image, password, Purpose::PreheatAtOlderManager).await;
        }
        for (image, made, renewal) in started.with_context(failed)? {
            let id = number(&made)?;
            ensure!(
                args.min_share.is_none() || !made["args"]["min_share"].is_null(),
                "this manager is too old for --min-share; job {id} runs without it"
            );
            ensure!(
                args.pin_until.is_none() || !made["args"]["pin_until"].is_null(),
                "this manager is too old for --pin-until; job {id} runs without it"
            );
            jobs.push(Job { image, id: id.into(), renewal });
        }
    }
    if args.wait {
        return follow::to_the_end(api, &jobs, args.timeout, args.output).await;
    }
    let lines: Vec<_> = jobs.iter().map(|job| format!("{}\t{}\n", job.id.get(), job.image)).collect();
    let values = jobs.iter().map(|job| json!({ "id": job.id.get(), "image": job.image }));
    args.output.print(&values.collect(), &lines.concat())?;
    Ok(ExitCode::SUCCESS)
}

/// Starts the jobs for one name. Each is returned with its name for people, and the manager's answer.
async fn start(
    api: &Api,
    args: &Args,
    name: &str,
    password: Option<&str>,
    purpose: Purpose,
) -> Result<Vec<(String, Value, Option<Renewal>)>> {
    let mut jobs = requests(args, name, password, purpose).await?;
    for (_, request, _) in &mut jobs {
        *request = api.post("/api/v1/jobs", request).await?;
    }
    Ok(jobs)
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
            "platform": args.platform,
            "scope": args.scope,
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

fn percent(text: &str) -> Result<u32, &'static str> {
    let number = text.strip_suffix('%').and_then(|number| number.parse().ok());
    number.filter(|percent| (1..=100).contains(percent)).ok_or("write a percentage from 1% to 100%")
}

fn timeout(text: &str) -> Result<Duration, String> {
    let timeout = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    match timeout.is_zero() || timeout > MAX_TIMEOUT {
        true => Err("must be more than 0s and at most 7days".to_owned()),
        false => Ok(timeout),
    }
}

/// Each with its name for people.
async fn requests(
    args: &Args,
    name: &str,
    password: Option<&str>,
    purpose: Purpose,
) -> Result<Vec<(String, Value, Option<Renewal>)>> {
    if !files::are_meant(name) {
        ensure!(!name.contains('*'), "a * in the tag needs --schedule, such as --schedule '* * * * *'");
        ensure!(
            args.choice.include.is_empty() && args.choice.exclude.is_empty(),
            "images and artifacts are preheated whole, without --include and --exclude"
        );
        return Ok(vec![(name.to_owned(), request(args, name, password), None)]);
    }
    let (all, origin) = files::of(name, &Choice { purpose, ..args.choice.clone() }).await?;
    let (jobs, mut all) = (all.len().div_ceil(files::PER_JOB), all.into_iter());
    let job = |number| {
        let name = if jobs > 1 { format!("{}#{number}", shown(name)) } else { shown(name) };
        let files: Vec<_> = all.by_ref().take(files::PER_JOB).collect();
        let references: Vec<_> = files.iter().map(|file| &file.reference).collect();
        let mut request = request(args, &name, None);
        (request["args"]["type"], request["args"]["files"]) = (json!("file"), json!(references));
        let renewal = Renewal::new(&request, files, &origin, args.timeout);
        (name, request, Some(renewal))
    };
    Ok((1..=jobs).map(job).collect())
}

/// Without a login and a query, which may open the file.
fn shown(name: &str) -> String {
    // Behind a slash `@` begins a revision or a digest, but for a password that has one.
    let has_login = |rest: &str| {
        TreeProtocol::of(name).is_some() || rest.split('/').next().is_some_and(|host| host.contains('@'))
    };
    let name = match (origin_url(name), name.split_once("://")) {
        (Ok((url, _)), _) => url,
        (_, Some((scheme, rest))) if has_login(rest) => {
            format!("{scheme}://{}", rest.rsplit('@').next().unwrap_or_default())
        }
        _ => name.to_owned(),
    };
    name.split('?').next().unwrap_or_default().to_owned()
}

fn request(args: &Args, image: &str, password: Option<&str>) -> Value {
    json!({
        "type": "preheat",
        "args": {
            "type": "image",
            "url": image,
            "platform": args.platform,
            "scope": args.scope,
            "count": args.count,
            "ips": args.ips,
            "min_share": args.min_share,
            "pin_until": args.pin_until,
            "timeout": u64::try_from(args.timeout.as_nanos()).unwrap_or(u64::MAX),
            "username": args.username,
            "password": password,
        },
        "clusters": args.cluster,
    })
}

fn login(args: &Args) -> Result<Option<String>> {
    if !args.password_stdin {
        return Ok(None);
    }
    let mut password = String::new();
    std::io::stdin().read_to_string(&mut password).context("cannot read the password")?;
    let password =
        d7y_chassis::config::secret_in(&password).context("the password on standard input is empty")?;
    Ok(Some(password.to_owned()))
}
