//! `d7y preheat`: images and files on the disks of a cluster's peers before anybody starts them.
//!
//! The manager does the work; this asks for it, follows it, and says how it ended. Killing this command ends nothing.

mod files;
mod follow;

use std::io::Read;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use d7y_origin::{TreeProtocol, origin_url};
use serde_json::{Value, json};

use crate::manager::At;
use crate::source::args::Choice;

/// The manager gives a job no more.
const MAX_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(clap::Args, Debug)]
pub struct Args {
    /// Images by name, with tag or digest; or files as `d7y get` names them: hf://, ms://, oci://, s3://, http(s)://
    #[arg(value_name = "IMAGE", required = true)]
    images: Vec<String>,
    /// Platform of the images, such as linux/arm64; the manager's own without it
    #[arg(long, value_name = "OS/ARCH")]
    platform: Option<String>,
    /// Whose disks: single-seed, all-seeds, all-peers, or a share of the nodes such as 25%
    #[arg(long, default_value = "single-seed")]
    scope: String,
    /// Wait until every image is where it should be; with --wait=false only start, and print the jobs' numbers
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true", action = clap::ArgAction::Set)]
    wait: bool,
    /// Give an image up after this long, at most a week; exit code 3 when only time was missing
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = timeout)]
    timeout: Duration,
    /// Name of the cluster; all clusters that have a scheduler without it
    #[arg(long)]
    cluster: Vec<String>,
    #[command(flatten)]
    manager: At,
    /// User at the registry, for private images; with --password-stdin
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
    id: i64,
}

pub fn run(args: &Args) -> Result<ExitCode> {
    if let Some(name) = args.images.iter().find(|name| TreeProtocol::of(name).is_some()) {
        bail!("{} cannot be preheated: run `d7y get` on a node for file://, hdfs:// and ftp://", shown(name));
    }
    let api = args.manager.api()?;
    let login = login(args)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut jobs = Vec::new();
        for image in &args.images {
            let failed = || format!("{} cannot be preheated", shown(image));
            for (image, request) in requests(args, image, login.as_deref()).await.with_context(failed)? {
                let made = api.post("/api/v1/jobs", &request).await.with_context(failed)?;
                let id = made["id"].as_i64().context("the manager's answer has no job number")?;
                jobs.push(Job { image, id });
            }
        }
        if !args.wait {
            jobs.iter().for_each(|job| println!("{}\t{}", job.id, job.image));
            return Ok(ExitCode::SUCCESS);
        }
        follow::to_the_end(&api, &jobs, args.timeout).await
    })
}

fn timeout(text: &str) -> Result<Duration, String> {
    let timeout = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    match timeout.is_zero() || timeout > MAX_TIMEOUT {
        true => Err("it is more than 0s and at most 7days".to_owned()),
        false => Ok(timeout),
    }
}

/// Each with its name for people.
async fn requests(args: &Args, name: &str, password: Option<&str>) -> Result<Vec<(String, Value)>> {
    if !files::are_meant(name) {
        ensure!(
            args.choice.include.is_empty() && args.choice.exclude.is_empty(),
            "images and artifacts are preheated whole, without --include and --exclude"
        );
        return Ok(vec![(name.to_owned(), request(args, name, password))]);
    }
    let all = files::of(name, &args.choice).await?;
    let job = |(number, files): (u32, &[_])| {
        let name = if all.len() > files::PER_JOB { format!("{}#{number}", shown(name)) } else { shown(name) };
        let mut request = request(args, &name, None);
        (request["args"]["type"], request["args"]["files"]) = (json!("file"), json!(files));
        (name, request)
    };
    Ok((1..).zip(all.chunks(files::PER_JOB)).map(job).collect())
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
    let password = password.trim_end_matches(['\r', '\n']).to_owned();
    if password.is_empty() {
        bail!("the password on standard input is empty");
    }
    Ok(Some(password))
}
