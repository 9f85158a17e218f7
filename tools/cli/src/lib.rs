//! `d7y`, the command line for people: one module per subcommand, each with its `Args` and a `run`.
//!
//! Exit codes: 0 done, 1 failed, 2 wrong usage, 3 not done within `--timeout` (get, preheat); of the manager's resources
//! also 4 not there, 5 not allowed, 6 in conflict. What a command prints for programs or for pipes goes to standard output, everything said to the person goes to standard error.

#[macro_use]
extern crate d7y_command;

mod cache;
mod dfdaemon;
mod dfget;
mod get;
mod help;
mod image;
mod image_name;
mod login;
mod manager;
mod manuals;
mod names;
mod preheat;
mod proxy;
mod reference;
mod resource;
mod status;
mod task;
mod warm_up;
mod why;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use d7y_command::{node_peer, printing};
use d7y_installer::{cluster, containerd_command, doctor, kubernetes, mirror, node, setup};
use d7y_mount as mount;
use d7y_snapshotter::volumes::confine;
use d7y_sources as source;

#[derive(Parser, Debug)]
#[command(name = "d7y", version, about = "Starts containers before their images have been downloaded")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Print docs/reference/openapi.json, the manager's REST API
    #[command(hide = true)]
    ApiReference,
    Cluster(cluster::Args),
    /// Print a shell completion script
    Completions {
        shell: clap_complete::Shell,
    },
    /// Configure this node's containerd to use d7y
    Containerd(containerd_command::Args),
    /// Configure CRI-O to pull through this node's peer
    #[command(subcommand)]
    Crio(mirror::OfOne),
    /// Print docs/reference/configuration.md, all keys of all daemons
    #[command(hide = true)]
    ConfigReference,
    /// Print docs/reference/metrics.md, all metrics of all daemons
    #[command(hide = true)]
    MetricsReference,
    /// Serve Dragonfly's dfdaemon socket, for modctl and model-csi-driver
    Dfdaemon(dfdaemon::Args),
    /// Configure Docker to pull from Docker Hub through this node's peer
    #[command(subcommand)]
    Docker(mirror::OfOne),
    /// Check whether this node can start containers through d7y, and show how to fix each problem
    Doctor(doctor::Args),
    #[command(flatten)]
    Quick(QuickCommand),
    /// Run a step of the Helm chart
    #[command(subcommand, hide = true)]
    Kubernetes(kubernetes::Command),
    /// Log in to a manager and save a token for later commands
    Login(login::Args),
    /// Revoke the token that `d7y login` saved, and delete it
    Logout,
    /// Write a manual page for each command
    Man {
        /// Output directory, such as /usr/local/share/man/man1
        directory: PathBuf,
    },
    /// Configure container tools to use this node's peer as a registry mirror
    #[command(subcommand)]
    Mirror(mirror::OfAll),
    /// Mount a model or other files, and read them while they download
    Mount(Box<mount::Args>),
    /// Keep d7y installed on this Kubernetes Node; the Helm chart's DaemonSet runs this agent
    Node(Box<node::Args>),
    /// Configure Podman, Buildah and skopeo to pull through this node's peer
    #[command(subcommand)]
    Podman(mirror::OfOne),
    /// Download images, models or files to the nodes before they are needed
    Preheat(Box<preheat::Args>),
    /// Configure other programs to use this node's peer as an HTTP proxy
    Proxy(proxy::Args),
    /// Install or update d7y on this host, and connect containerd to it
    Setup(setup::Args),
    /// Remove d7y from this host; running containers keep working until they end
    Uninstall(setup::uninstall::Args),
    /// Restore d7y's settings in the files of containerd and the kubelet; their units run this before each start
    #[command(hide = true)]
    RestoreConfig,
    /// Show an image's status on this node, or inspect, index and convert one in its registry
    Image(image::Args),
    /// Show this node's images, downloads, cache and recent errors
    Status(status::NodeArgs),
    /// List, pin, remove, import and export this node's cached content
    #[command(visible_alias = "cache")]
    Task(task::Args),
    /// Wait until this node has its cluster's warm-up images, then remove a taint or label from it
    WarmUp(warm_up::Args),
    /// Explain where the time of a container's start went
    Why(why::Args),
}

// Those that scripts run for each file. The flags of all others take longer to make than a file that is here takes to get.
#[derive(Subcommand, Debug)]
enum QuickCommand {
    /// Download files, models or objects; needs neither root nor a daemon
    Get(Box<get::Args>),
}

pub fn main(version: &'static str) -> ExitCode {
    let mut words: Vec<_> = std::env::args_os().collect();
    // This program starts the mounts while it stands in for the snapshotter's CSI driver.
    if words.first().is_some_and(|program| program == confine::CHILD_NAME) {
        return confine::exec(words.into_iter().skip(1)).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    // A link of this name stands in for Dragonfly's command.
    if words.first().is_some_and(|program| std::path::Path::new(program).ends_with("dfget")) {
        words = dfget::words(words.into_iter().skip(1));
    }
    source::on_notice(get::print);
    let is_quick = words.get(1).and_then(|word| word.to_str()).is_some_and(QuickCommand::has_subcommand);
    let known = if is_quick {
        QuickCommand::augment_subcommands(clap::Command::new("d7y")).mut_subcommands(help::with_examples)
    } else {
        command()
    };
    let known = known.version(version).mut_subcommand("get", |get| get.version(version));
    let with_tip: fn(clap::Error) -> _ = if is_quick { get::with_tip } else { std::convert::identity };
    let matches = known.try_get_matches_from(&words).unwrap_or_else(|error| with_tip(error).exit());
    let done = kubernetes::host::forward(&words).and_then(|()| match resource::Call::meant(&matches) {
        Some((call, matches)) => block_on(call.run(matches)),
        None => run(Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()).command),
    });
    source::end_ssh();
    done.and_then(|code| printing::check().map(|()| code)).unwrap_or_else(|error| {
        eprintln!("d7y: {error:#}");
        ExitCode::FAILURE
    })
}

/// Runs a command on this thread.
fn block_on(command: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(command);
    // A name that is being looked up would be waited for.
    runtime.shutdown_background();
    done
}

fn command() -> clap::Command {
    help::grouped(resource::augment(Cli::command()).mut_subcommands(help::with_examples))
}

fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::ApiReference => reference::print(reference::OPENAPI),
        Command::Completions { shell } => manuals::completions(shell),
        Command::Man { directory } => manuals::pages(&directory),
        Command::Cluster(args) => cluster::run(&args),
        Command::Containerd(args) => containerd_command::run(args),
        Command::ConfigReference => reference::print(reference::CONFIGURATION),
        Command::Dfdaemon(args) => block_on(dfdaemon::run(&args)),
        Command::Doctor(args) => doctor::run(&args),
        Command::Quick(QuickCommand::Get(args)) => block_on(get::run(&args)),
        Command::Kubernetes(command) => kubernetes::run(&command),
        Command::Login(args) => block_on(login::run(&args)),
        Command::Logout => block_on(login::logout()),
        Command::MetricsReference => reference::print(reference::METRICS),
        Command::Mirror(args) => mirror::of_all(args),
        Command::Crio(args) => mirror::of_one(mirror::Client::Crio, args),
        Command::Docker(args) => mirror::of_one(mirror::Client::Docker, args),
        Command::Podman(args) => mirror::of_one(mirror::Client::Podman, args),
        Command::Mount(args) => mount::run(&args),
        Command::Node(args) => node::run(&args),
        Command::Preheat(args) => block_on(preheat::run(&args)),
        Command::Proxy(args) => proxy::run(&args),
        Command::Task(args) => block_on(task::run(&args)),
        Command::Setup(args) => setup::run(&args),
        Command::Uninstall(args) => setup::uninstall::run(&args),
        Command::RestoreConfig => setup::switch::restore(),
        Command::Image(args) => image::run(&args),
        Command::Status(args) => block_on(status::node(&args)),
        Command::WarmUp(args) => block_on(warm_up::run(&args)),
        Command::Why(args) => block_on(why::run(&args)),
    }
}
