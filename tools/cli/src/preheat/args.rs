//! The arguments of `d7y preheat`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use d7y_command::files::Choice;
use d7y_command::output::Form;
use globset::{Glob, GlobBuilder};

use crate::manager::{At, kubernetes};

/// The manager gives a job no more.
const MAX_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
/// Arguments that a job which is there already has.
const OF_NEW_JOBS: [&str; 13] = [
    "manifests",
    "dry_run",
    "allow_nodes_without_d7y",
    "selector",
    "min_share",
    "pin_until",
    "images",
    "platform",
    "scope",
    "count",
    "ips",
    "cluster",
    "schedule",
];

#[derive(clap::Args, Debug)]
#[command(group(clap::ArgGroup::new("manifests").conflicts_with_all(["schedule", "ips"])))]
pub struct Args {
    /// Images, with a tag or digest, or files as `d7y get` names them: hf://, ms://, oci://, s3://, http(s)://. `stat [NAME]` shows what
    /// was preheated, and which peers have it now. `rm NAME...` removes content from all peers, unless it is in use
    #[arg(value_name = "IMAGE", required_unless_present_any = ["cancel", "retry", "manifests"])]
    pub images: Vec<String>,
    /// Kubernetes manifests whose images and model volumes are preheated, each on the nodes that its pod may run on. A file, a directory,
    /// a URL, or - for standard input. Can be repeated
    #[arg(short, long, value_name = "FILE", group = "manifests")]
    pub filename: Vec<PathBuf>,
    /// Also read the subdirectories of a directory in -f. --recursive does the same
    #[arg(short = 'R', requires = "filename", conflicts_with = "kustomize")]
    pub subdirectories: bool,
    /// Directory whose kustomization kubectl builds, in place of -f
    #[arg(short, long, value_name = "DIRECTORY", group = "manifests")]
    pub kustomize: Option<PathBuf>,
    /// Namespace of the manifests' objects that have none, for their pull secrets. Default: that of the kubeconfig's context
    #[arg(short, long, value_name = "NAME", requires = "manifests", value_parser = kubernetes::namespace)]
    pub namespace: Option<String>,
    /// Workload, image or model of the manifests to leave out, such as Job/migrate or 'registry.example/debug*'. Can be repeated
    #[arg(long, value_name = "GLOB", requires = "manifests", value_parser = |text: &str| GlobBuilder::new(text).case_insensitive(true).build())]
    pub skip: Vec<Glob>,
    /// Print each image and model with its workloads and nodes, and download nothing
    #[arg(long, conflicts_with_all = ["schedule", "ips"])]
    pub dry_run: bool,
    /// Leave out Kubernetes Nodes that are not meant to run d7y. Otherwise they count as missing
    #[arg(long, conflicts_with_all = ["schedule", "ips"])]
    pub allow_nodes_without_d7y: bool,
    /// Accept a workload that no node can run, as when its pool is scaled to zero, once the seeds have its content
    #[arg(long, requires = "manifests")]
    pub allow_no_nodes: bool,
    /// Cancel this job. Peers keep what they have downloaded
    #[arg(long, value_name = "JOB", conflicts_with_all = OF_NEW_JOBS, conflicts_with = "retry")]
    pub cancel: Option<i64>,
    /// Repeat this preheat or removal on the peers that it did not finish or reach
    #[arg(long, value_name = "JOB", conflicts_with_all = OF_NEW_JOBS)]
    pub retry: Option<i64>,
    /// Preheat on this cron schedule in UTC, such as '0 3 * * *', instead of now. With a * in the tag, each run preheats the new tags that match. `d7y schedule` lists and deletes schedules
    #[arg(long, value_name = "CRON", conflicts_with = "username")]
    pub schedule: Option<String>,
    /// Platform of the images for all peers, such as linux/arm64. Can be repeated. Default: each node's own, and for a seed those of
    /// the nodes
    #[arg(long, value_name = "OS/ARCH")]
    pub platform: Vec<String>,
    /// Peers to preheat: single-seed, all-seeds, all-peers, or a share of the nodes such as 25%. Default: all-peers with -f, --selector
    /// or --min-share, and otherwise single-seed
    #[arg(long)]
    pub scope: Option<String>,
    /// Labels that the nodes must have, as for kubectl, such as 'gpu=true,zone in (a,b)'. It does not select objects of the manifests
    #[arg(short = 'l', long, value_name = "LABELS", conflicts_with = "ips", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub selector: Option<String>,
    /// Number of nodes to preheat, or of seeds with --scope all-seeds
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub count: Option<u32>,
    /// Addresses or names of the peers to preheat, separated by commas
    #[arg(long, value_name = "IP", visible_alias = "peers", value_delimiter = ',', conflicts_with_all = ["scope", "count"])]
    pub ips: Vec<String>,
    /// Share of the selected nodes that must have all of the content, such as 90%; offline nodes and Nodes without d7y count as missing. Default: every
    /// connected node, and at least one. It is 100% for a pod whose nodes the command cannot determine
    #[arg(long, value_name = "PERCENT", value_parser = percent, conflicts_with = "schedule")]
    pub min_share: Option<u32>,
    /// Have peers evict the content last until this time, such as 2030-01-31T18:00:00Z, or for a duration such as 48h. At most 30 days.
    /// 0s ends an earlier pin
    #[arg(long, value_name = "TIME", conflicts_with = "schedule")]
    pub pin_until: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Form::Text)]
    pub output: Form,
    /// Wait until the jobs have ended. With --wait=false, only start them and print their ids
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true", action = clap::ArgAction::Set)]
    pub wait: bool,
    /// Time limit, at most a week. The exit code is 3 if it is exceeded
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = timeout)]
    pub timeout: Duration,
    /// Cluster to preheat in. Can be repeated. Default: all clusters that have a scheduler or peers
    #[arg(long)]
    pub cluster: Vec<String>,
    #[command(flatten)]
    pub manager: At,
    #[command(flatten)]
    pub kubernetes: kubernetes::Flags,
    /// Registry user for private images. Needs --password-stdin. Default: your Docker login, or the pods' pull secrets
    #[arg(long, value_name = "NAME", requires = "password_stdin")]
    pub username: Option<String>,
    /// Registry that --username is for, such as registry.example:5000. Default: the registry of the images, if they have only one
    #[arg(long, value_name = "HOST", requires = "username")]
    pub registry: Option<String>,
    /// Read the registry's password from standard input
    #[arg(long, requires = "username")]
    pub password_stdin: bool,
    #[command(flatten, next_help_heading = "Files")]
    pub choice: Choice,
}

impl Args {
    /// Manifests, labels and shares are about nodes, and a single seed is none.
    pub fn scope(&self) -> &str {
        let is_for_nodes = self.has_manifests() || self.selector.is_some() || self.min_share.is_some();
        self.scope.as_deref().unwrap_or(if is_for_nodes { "all-peers" } else { "single-seed" })
    }

    pub fn has_manifests(&self) -> bool {
        !self.filename.is_empty() || self.kustomize.is_some()
    }

    /// For a command with manifests and no named files. The volumes of the manifests choose their files themselves.
    pub fn refuse_flags_for_files(&self) -> Result<()> {
        let choice = &self.choice;
        let flags = [
            ("--include", !choice.include.is_empty()),
            ("--exclude", !choice.exclude.is_empty()),
            ("--digest", choice.digest.is_some()),
            ("--checksums", choice.checksums.is_some()),
            ("--header", !choice.header.is_empty()),
            ("--filter-query", !choice.filter_query.is_empty()),
            ("--tag", !choice.tag.is_empty()),
            ("--application", !choice.application.is_empty()),
            ("--hf-revision", choice.hf_revision != "main"),
            ("--ms-revision", choice.hubs.ms_revision != "master"),
            ("--recursive", choice.recursive && self.filename.is_empty()),
        ];
        if let Some((flag, _)) = flags.iter().find(|(_, is_given)| *is_given) {
            bail!(
                "{flag} has no effect on manifests; --skip leaves out an image or a workload, and a volume's attributes choose its files"
            );
        }
        Ok(())
    }

    pub fn platforms(&self) -> Option<String> {
        (!self.platform.is_empty()).then(|| self.platform.join(","))
    }

    /// Reads the registry's password from standard input.
    pub fn password(&self) -> Result<Option<String>> {
        if !self.password_stdin {
            return Ok(None);
        }
        ensure!(
            !self.filename.iter().any(|file| file == Path::new("-")),
            "-f - and --password-stdin both read standard input; use `-f <(helm template ...)`, or run `docker login` instead"
        );
        crate::login::password("the registry", true).map(Some)
    }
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
