//! `d7y doctor`: whether this node can start containers through d7y (or this seed serve them), and what to do where it
//! cannot.
//!
//! The daemons' own configuration files say what to look at. Nothing is compared by version where it can be tried, and
//! everything that is tried is removed again. Only its lines about the host stay, for the console.

mod check;
mod cluster;
mod containerd;
mod daemons;
mod kernel;
mod machine;
mod manager;
mod network;
mod note;
mod registries;
pub mod settings;
mod storage;
#[cfg(test)]
mod tests;
mod trust;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use d7y_fuse::mounts::IdMappedMounts;
use serde::Serialize;

use check::{Check, State};
use machine::{Machine, ThisMachine};
use settings::Settings;

use crate::containerd::UserNamespaces;
use crate::output::Output;

/// The snapshotter's configuration file.
pub const DEFAULT_SNAPSHOTTER: &str = "/etc/d7y/snapshotter.yaml";

/// Exit codes: 0 when nothing has failed (warnings may have been given), 1 otherwise.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Text for people, or JSON
    #[arg(short, long, value_enum, default_value_t = Output::Text)]
    output: Output,
    /// The peer's configuration file
    #[arg(long, value_name = "PATH", default_value = "/etc/d7y/peer.yaml")]
    peer: PathBuf,
    /// The snapshotter's configuration file
    #[arg(long, value_name = "PATH", default_value = DEFAULT_SNAPSHOTTER)]
    snapshotter: PathBuf,
    /// containerd's configuration file
    #[arg(long, value_name = "PATH", default_value = crate::containerd::DEFAULT_CONFIG)]
    containerd_config: PathBuf,
    /// The containerd that reads it
    #[arg(long, value_name = "PROGRAM", default_value = crate::containerd::DEFAULT_PROGRAM)]
    containerd: PathBuf,
    /// The kubelet's configuration file, where there is one
    #[arg(long, value_name = "PATH", default_value = "/var/lib/kubelet/config.yaml")]
    kubelet_config: PathBuf,
    /// A registry to ask, besides those in the peer's configuration; may be given many times
    #[arg(long, value_name = "HOST")]
    registry: Vec<String>,
}

#[derive(Serialize)]
struct Report {
    checks: Vec<Check>,
    warnings: usize,
    failed: usize,
}

pub fn run(args: &Args) -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let report = Report::new(runtime.block_on(examine(args, &ThisMachine)));
    match args.output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&report)?),
        Output::Text => report.print(),
    }
    Ok(ExitCode::from(report.exit_code()))
}

/// What containerd is to be told of containers with user namespaces on this machine.
pub fn user_namespaces(root: &Path, snapshotter: &Path) -> UserNamespaces {
    let driver = settings::driver(snapshotter);
    let config = d7y_snapshotter::Config { driver, root_directory: root.into(), ..Default::default() };
    to_tell(kernel::id_mapped_mounts(&config, &ThisMachine).as_ref())
}

fn to_tell(found: Option<&IdMappedMounts>) -> UserNamespaces {
    match found {
        Some(IdMappedMounts::Work) => UserNamespaces::Lazy,
        Some(IdMappedMounts::Refused(_)) => UserNamespaces::Copied,
        None => UserNamespaces::Unknown,
    }
}

async fn examine(args: &Args, machine: &impl Machine) -> Vec<Check> {
    let (settings, mut checks) = Settings::load(&args.peer, &args.snapshotter);
    if settings.mounts() {
        let id_mapped = kernel::id_mapped_mounts(&settings.snapshotter, machine);
        checks.extend(kernel::check(&settings, machine, id_mapped.as_ref()));
        let user_namespaces = to_tell(id_mapped.as_ref());
        checks.extend(containerd::check(args, &settings, machine, user_namespaces).await);
    }
    checks.extend(storage::check(&settings, machine));
    checks.extend(daemons::check(&settings).await);
    let (identity, secret) = cluster::check(&settings, machine.now()).await;
    let is_shut_out = secret.mend == Some(cluster::join_again(&settings));
    checks.push(secret);
    // The others would cut it off, and be blamed for that.
    if !is_shut_out {
        checks.extend(network::check(&settings, &identity).await);
    }
    checks.extend(registries::check(&settings, &args.registry, machine.now()).await);
    if let Err(error) = note::leave(&d7y_peer::doctor_file(&settings.peer), &checks, machine.now()) {
        eprintln!("d7y: the console will not show these lines: {error}");
    }
    checks
}

impl Report {
    fn new(checks: Vec<Check>) -> Self {
        let count = |state| checks.iter().filter(|check| check.state == state).count();
        let (warnings, failed) = (count(State::Warning), count(State::Failed));
        Self { checks, warnings, failed }
    }

    fn exit_code(&self) -> u8 {
        u8::from(self.failed > 0)
    }

    fn print(&self) {
        let width = self.checks.iter().map(|check| check.name.len()).max().unwrap_or_default();
        for Check { name, state, detail, mend } in &self.checks {
            println!("{state:<8} {name:<width$}  {detail}");
            if let Some(mend) = mend {
                println!("{:<8} {:<width$}  -> {mend}", "", "");
            }
        }
        println!("{} checks, {} failed, {} warnings", self.checks.len(), self.failed, self.warnings);
    }
}
