//! `d7y task`: the files and layers that this node's peer holds.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use d7y_peer_client::LocalClient;
use d7y_proto::local::{Change, Task};
use serde_json::json;

use crate::cache;
use crate::node_peer::{self, NodePeer};
use crate::output::Output;
use crate::status::table::{Table, amount, percent, short};

/// Deleting a large file takes a disk some seconds.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// Fewer digits of an id are more likely a slip.
const LEAST_DIGITS: usize = 6;

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Text)]
    output: Output,
    #[command(flatten)]
    peer: NodePeer,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// List them, the one that was used last first
    Ls,
    /// Show how much of one is here, and where it came from
    #[command(visible_alias = "why")]
    Stat(Named),
    /// Remove files from this node; other nodes keep theirs
    Rm(Named),
    /// Keep files on this node however full its store is
    Pin(Named),
    /// Let pinned files make room again
    Unpin(Named),
    /// Put a directory, such as one of compiled kernels, into a registry; only what has changed is sent
    Push(cache::Args),
    /// Add the files of such a directory to one here, through the swarm
    Pull(cache::Args),
}

#[derive(clap::Args, Debug)]
struct Named {
    /// The first six digits or more of an id or of the content's sha256, or a name as `ls` shows it; one that ends with / means all below
    #[arg(required = true, value_name = "TASK")]
    tasks: Vec<String>,
}

pub fn run(args: &Args) -> Result<ExitCode> {
    match &args.command {
        Command::Ls => with_tasks(args, async |_, all| show(all, args.output, table)),
        Command::Stat(named) => {
            with_tasks(args, async |_, all| show(&named.among(all)?, args.output, details))
        }
        Command::Rm(named) => change(args, named, Change::Remove, "removed"),
        Command::Pin(named) => change(args, named, Change::Pin, "pinned"),
        Command::Unpin(named) => change(args, named, Change::Unpin, "unpinned"),
        Command::Push(directory) => cache::push(directory, &args.peer),
        Command::Pull(directory) => cache::pull(directory, &args.peer),
    }
}

fn with_tasks(
    args: &Args,
    work: impl AsyncFnOnce(&LocalClient, &[Task]) -> Result<ExitCode>,
) -> Result<ExitCode> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let client =
            node_peer::connect(&args.peer.config()?.local.socket).await.map_err(anyhow::Error::msg)?;
        work(&client, &client.tasks(ANSWER_WITHIN).await?).await
    })
}

fn change(args: &Args, named: &Named, change: Change, done: &str) -> Result<ExitCode> {
    with_tasks(args, async |client, all| {
        for task in named.among(all)? {
            client.change_task(&task, change, ANSWER_WITHIN).await?;
            eprintln!("{done} {} {}", short(&task.id), task.name);
        }
        Ok(ExitCode::SUCCESS)
    })
}

impl Named {
    fn among(&self, all: &[Task]) -> Result<Vec<Task>> {
        if let Some(unknown) = self.tasks.iter().find(|name| !all.iter().any(|task| means(name, task))) {
            bail!(
                "this node has no task {}; `d7y task ls` lists them, and a name that ends with / means all below it",
                unknown.split('?').next().unwrap_or_default()
            );
        }
        Ok(all.iter().filter(|task| self.tasks.iter().any(|name| means(name, task))).cloned().collect())
    }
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

fn show(tasks: &[Task], output: Output, text: fn(&[Task]) -> String) -> Result<ExitCode> {
    let json = |task: &Task| {
        json!({
            "id": task.id, "kind": kind(task), "name": task.name, "version": task.version, "digest": task.digest, "bytes": task.bytes,
            "keptBytes": task.kept_bytes, "pieces": task.pieces, "piecesPresent": task.pieces_present, "pinned": task.pinned,
            "originBytes": task.origin_bytes, "seedBytes": task.seed_bytes, "nodeBytes": task.node_bytes,
        })
    };
    let shown = match output {
        Output::Text => text(tasks),
        Output::Json => serde_json::to_string_pretty(&Vec::from_iter(tasks.iter().map(json)))? + "\n",
    };
    match std::io::Write::write_all(&mut std::io::stdout(), shown.as_bytes()) {
        // `| head` has seen enough.
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(ExitCode::SUCCESS),
    }
}

fn table(tasks: &[Task]) -> String {
    let mut table = Table::new(["NAME", "ID", "KIND", "SIZE", "HERE", "PINNED"]);
    for task in tasks {
        let pinned = if task.pinned { "yes" } else { "" };
        table.row([
            task.name.clone(),
            short(&task.id),
            kind(task).into(),
            amount(task.bytes),
            here(task),
            pinned.into(),
        ]);
    }
    table.text()
}

fn details(tasks: &[Task]) -> String {
    let one = |task: &Task| {
        let [size, kept, origin, seeds, nodes] =
            [task.bytes, task.kept_bytes, task.origin_bytes, task.seed_bytes, task.node_bytes].map(amount);
        let lines = [
            (kind(task), task.name.clone()),
            ("id", task.id.clone()),
            ("version", task.version.clone()),
            ("content", format!("{size}, {}", task.digest)),
            ("here", format!("{}, {kept} on disk{}", here(task), if task.pinned { ", pinned" } else { "" })),
            (
                "came",
                format!(
                    "{origin} from the origin, {seeds} from seeds, {nodes} from nodes, since the peer started"
                ),
            ),
        ];
        lines
            .iter()
            .filter(|(_, text)| !text.is_empty())
            .map(|(name, text)| format!("{name:8} {text}\n"))
            .collect::<String>()
    };
    tasks.iter().map(one).collect::<Vec<_>>().join("\n")
}

fn kind(task: &Task) -> &'static str {
    if task.is_layer { "layer" } else { "file" }
}

fn here(task: &Task) -> String {
    percent(if task.pieces == 0 { 1.0 } else { f64::from(task.pieces_present) / f64::from(task.pieces) })
}
