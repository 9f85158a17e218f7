//! `d7y task`: the files and layers that this node's peer holds.

mod files;
mod show;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use d7y_command::output::Output;
use d7y_command::table::short;
use d7y_peer_client::LocalClient;
use d7y_proto::local::{Change, Task};
use d7y_types::Sha256Digest;

use crate::cache;
use crate::node_peer::{self, NodePeer};

/// Deleting a large file takes a disk some seconds.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// Fewer digits of an id are more likely a slip.
const LEAST_DIGITS: usize = 6;

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    peer: NodePeer,
    /// The peer's socket. Default: the one in the peer's configuration
    #[arg(short, long, global = true, value_name = "SOCKET")]
    endpoint: Option<PathBuf>,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// List the running downloads, then the cached layers and files, the most recently used first
    Ls(Shown),
    /// Show a cached layer or file: which peers have it, its progress on this node, how long it is kept, and its sources
    #[command(visible_alias = "why")]
    Stat {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        shown: Shown,
    },
    /// Import a local file so that every node can export it, and print its sha256
    Import(files::ImportArgs),
    /// Export a file that this node has cached, or that was imported anywhere in the cluster
    Export(files::ExportArgs),
    /// Remove files from this node; other nodes keep their copies
    Rm(Named),
    /// Protect files on this node from eviction
    Pin(Named),
    /// Allow pinned files to be evicted again
    Unpin(Named),
    /// Push a directory, such as a cache of compiled kernels, to a registry; only changes are uploaded
    Push(cache::Args),
    /// Download a pushed directory through the cluster, and add its files to a local directory
    Pull(cache::Args),
}

#[derive(clap::Args, Debug)]
struct Shown {
    #[arg(short, long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

#[derive(clap::Args, Debug)]
struct Named {
    /// At least six leading digits of a task id or sha256, or a name as `ls` shows it. A name that ends with / selects everything below it
    #[arg(required = true, value_name = "TASK")]
    tasks: Vec<String>,
}

pub async fn run(args: &Args) -> Result<ExitCode> {
    let mut peer = args.peer.clone();
    peer.socket.clone_from(&args.endpoint);
    let connect = async || node_peer::connect(&peer.config()?.local.socket).await.map_err(anyhow::Error::msg);
    match &args.command {
        Command::Ls(shown) => {
            show::list(&connect().await?.tasks_and_downloads(ANSWER_WITHIN).await?, shown.output)?
        }
        Command::Stat { named, shown } => show::stat(&connect().await?, &named.tasks, shown.output).await?,
        Command::Import(import) => files::import(&connect().await?, import).await?,
        Command::Export(export) => return files::export(&connect().await?, export).await,
        Command::Rm(named) => named.change(&connect().await?, Change::Remove, "removed").await?,
        Command::Pin(named) => named.change(&connect().await?, Change::Pin, "pinned").await?,
        Command::Unpin(named) => named.change(&connect().await?, Change::Unpin, "unpinned").await?,
        Command::Push(directory) => return cache::push(directory, &peer).await,
        Command::Pull(directory) => return cache::pull(directory, &peer).await,
    }
    Ok(ExitCode::SUCCESS)
}

impl Named {
    async fn change(&self, client: &LocalClient, change: Change, done: &str) -> Result<()> {
        let all = client.tasks(ANSWER_WITHIN).await?;
        if let Some(unknown) = self.tasks.iter().find(|name| !all.iter().any(|task| means(name, task))) {
            bail!(lacks(unknown));
        }
        for task in all.iter().filter(|task| self.tasks.iter().any(|name| means(name, task))) {
            client.change_task(task, change, ANSWER_WITHIN).await?;
            eprintln!("{done} {} {}", short(&task.id), task.name);
        }
        Ok(())
    }
}

/// The sentence for a name that means nothing here.
fn lacks(name: &str) -> String {
    format!(
        "this node has no task {}; `d7y task ls` lists the tasks, and a name that ends with / selects everything below it",
        name.split('?').next().unwrap_or_default()
    )
}

/// A name that has all 64 digits.
fn whole_digest(name: &str) -> Option<Sha256Digest> {
    format!("sha256:{}", name.trim_start_matches("sha256:")).parse().ok()
}

fn means(name: &str, task: &Task) -> bool {
    let name = name.split('?').next().unwrap_or_default().trim_start_matches("sha256:");
    let begins =
        |digest: &str| name.len() >= LEAST_DIGITS && digest.trim_start_matches("sha256:").starts_with(name);
    begins(&task.id)
        || begins(&task.digest)
        || task.name == name
        || (name.ends_with('/') && task.name.starts_with(name))
}
