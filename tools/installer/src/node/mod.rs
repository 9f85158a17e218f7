//! `d7y node`: the agent in the Helm chart's DaemonSet.
//!
//! On a host, [`agent::Agent`] keeps comparing the host and its Node with the release. [`converge`] chooses each step, and [`installer`] runs `d7y setup`.
//! With `--mirror`, the peer is a container of the same pod, and the agent only keeps its key and containerd's mirror entry.

mod admission;
mod agent;
mod converge;
mod host;
mod installer;
mod leases;
mod membership;
mod mirror;
mod pods;
mod removal;
mod state;
mod status;
mod topology;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_chassis::{DaemonName, Health, Shutdown, ShutdownConfig, Tasks, metrics};

use crate::kubernetes::release;
use membership::Membership;

#[derive(clap::Args, Debug)]
pub struct Args {
    /// Name of this Node
    #[arg(long, value_name = "NAME", env = "NODE_NAME")]
    node: String,
    #[command(flatten)]
    release: release::Args,
    /// File with this pod's service account token for the audience d7y
    #[arg(long, value_name = "PATH", default_value = "/var/run/secrets/d7y/token")]
    token_file: PathBuf,
    /// Use gossip instead of a manager, with cluster.secret and, if it exists, index.key from this directory
    #[arg(long, value_name = "PATH")]
    gossip_secrets: Option<PathBuf>,
    /// Time between two checks of the node's health and membership
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = humantime::parse_duration)]
    check_interval: Duration,
    /// Address of /healthy and /alive
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:4005")]
    listen: SocketAddr,
    /// Install nothing on the host; only write the cluster key for this pod's peer to PATH
    #[arg(long, value_name = "PATH", help_heading = "Mirror mode")]
    mirror: Option<PathBuf>,
    #[command(flatten)]
    in_mirror_mode: mirror::MirrorArgs,
    #[command(flatten, next_help_heading = "Host mode")]
    options: agent::Options,
}

pub fn run(args: &Args) -> Result<ExitCode> {
    ensure!(d7y_kubernetes::is_node_name(&args.node), "{:?} is not the name of a Node", args.node);
    let release = args.release.open()?;
    let membership = Membership::new(&release, &args.node, &args.token_file, args.gossip_secrets.as_deref());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (tasks, health) = (Tasks::new(Shutdown::new(ShutdownConfig::default())), Health::new());
        health.fail(status::HEALTH, "starting");
        let listener = tokio::net::TcpListener::bind(args.listen).await;
        let listener = listener.with_context(|| format!("cannot listen on {}", args.listen))?;
        let registry = metrics::registry(DaemonName::new("d7y-node"), env!("CARGO_PKG_VERSION"));
        metrics::serve(&tasks, vec![listener], Arc::new(registry), health.clone());
        let status = status::Status::new(&release, &args.node, health.clone());
        if let Some(key_file) = &args.mirror {
            return mirror::run(args, &membership, &status, key_file, &health).await;
        }
        agent::Agent::new(membership, status, &args.options).run(args.check_interval).await
    })?;
    Ok(ExitCode::SUCCESS)
}
