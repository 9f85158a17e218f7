//! The command line of `d7y setup`, and the roles and addresses that it stands for.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use d7y_command::output::Output;
use d7y_peer::GossipConfig;
use d7y_types::is_address;

use crate::cluster::{MANAGER_PORT, address};

/// The manager's host in a cluster of one host.
pub const LOCALHOST: &str = "localhost";
pub const SCHEDULER_PORT: u16 = 8002;
pub const PEER_PORT: u16 = 4000;

const EXAMPLES: &str = "Examples:
  d7y setup                                                  # everything on one host
  d7y setup manager scheduler seed --manager first.example   # the first host of a cluster
  d7y setup node --manager first.example --token TOKEN       # each node
  d7y setup node --standalone                                # in a Kubernetes node's image or user data
  d7y setup node --gossip first.example --layer-trust members   # each node of a cluster without a scheduler

Exit codes: 0 ready, 1 failed, 2 wrong usage, 7 unsupported host (nothing was changed).";

#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES, group = clap::ArgGroup::new("first").args(["manager", "scheduler", "gossip", "standalone"]))]
pub struct Args {
    /// Roles of this host [default: its current roles; on a new host, manager, scheduler and node]
    #[arg(value_name = "ROLE", value_enum, requires = "first")]
    roles: Vec<Role>,
    /// The manager's host, as the other hosts reach it
    #[arg(long, value_name = "HOST[:PORT]", requires = "roles")]
    manager: Option<String>,
    /// A token from `d7y cluster join-token`; used if this host has not joined, or the manager no longer knows it
    #[arg(long, env = "D7Y_JOIN_TOKEN", hide_env_values = true, requires = "manager")]
    pub(super) token: Option<String>,
    /// The name under which this host joins [default: its host name]
    #[arg(long, requires = "manager")]
    pub(super) name: Option<String>,
    /// The scheduler's host, in a cluster without a manager
    #[arg(long, value_name = "HOST[:PORT]", requires = "roles")]
    scheduler: Option<String>,
    /// A seed's host, in a cluster without a manager; may be repeated
    #[arg(long, value_name = "HOST[:PORT]", conflicts_with = "manager", requires = "scheduler")]
    seed: Vec<String>,
    /// A member of a cluster that uses gossip instead of a manager and a scheduler; may be repeated
    #[arg(long, value_name = "HOST[:PORT]", requires = "roles")]
    gossip: Vec<String>,
    /// Join no cluster, and leave a stopped containerd stopped. The Helm chart's agent adopts such a node
    #[arg(long, requires = "roles")]
    pub(super) standalone: bool,
    /// Peers that may sign image layers in a gossip cluster: all `members`, or only `listed` seeds
    #[arg(long, value_name = "PEERS", value_parser = ["members", "listed"], conflicts_with_all = ["manager", "scheduler", "standalone"], requires = "gossip")]
    pub(super) layer_trust: Option<String>,
    /// YAML settings for the peer; they replace all settings in peer.yaml that setup did not generate
    #[arg(long, value_name = "FILE")]
    pub(super) peer_config: Option<PathBuf>,
    /// YAML settings for the snapshotter; they replace all settings in snapshotter.yaml that setup did not generate
    #[arg(long, value_name = "FILE")]
    pub(super) snapshotter_config: Option<PathBuf>,
    /// Do not configure or restart containerd and the kubelet
    #[arg(long)]
    pub(super) no_containerd: bool,
    /// Make Docker Engine 25 or newer start containers through d7y. Docker restarts, and must have no containers
    #[arg(long, conflicts_with = "no_containerd")]
    pub(super) docker: bool,
    /// Print what would change, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Text)]
    pub(super) output: Output,
    /// Record that the manager, the schedulers and the seeds are pods, as the node agent does
    #[arg(long, hide = true)]
    pub(super) from_chart: bool,
    /// Bring d7y back after a boot that has reset /etc, and prepare the next boot, as the node agent does
    #[arg(long, hide = true, conflicts_with_all = ["dry_run", "roles"])]
    pub(super) resume: bool,
    /// Restart containerd only once, and leave the images of running containers and the checks to the next run, as the node agent does
    #[arg(long, hide = true)]
    pub(super) new_node: bool,
    /// Leave the kubelet's restart to a later run, as the node agent does when it would end a pod
    #[arg(long, hide = true)]
    pub(super) keep_kubelet: bool,
    /// Switch containerd and the kubelet back without the snapshotter's help, as the node agent does when that does not start
    #[arg(long, hide = true, conflicts_with_all = ["dry_run", "roles", "resume"])]
    pub(super) stand_down: bool,
    /// Only move the snapshotter's root, as d7y-move.service does
    #[arg(long, hide = true, conflicts_with_all = ["dry_run", "roles", "resume"])]
    pub(super) finish_move: bool,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Manager,
    Scheduler,
    /// Downloads from registries for the whole cluster
    Seed,
    /// Runs containers
    Node,
}

pub struct Request<'a> {
    pub args: &'a Args,
    roles: Vec<Role>,
    /// `host:port`. Both this and `scheduler` are None when a host keeps its configuration.
    pub manager: Option<String>,
    pub scheduler: Option<String>,
    pub seeds: Vec<String>,
    pub gossip: Vec<String>,
}

impl<'a> Request<'a> {
    pub fn new(args: &'a Args, root: &Path) -> Result<Self> {
        let addresses =
            |given: &[String], port| given.iter().map(|it| address(it, port)).collect::<Result<Vec<_>>>();
        let mut request = Self {
            args,
            roles: args.roles.clone(),
            manager: args.manager.as_deref().map(|manager| address(manager, MANAGER_PORT)).transpose()?,
            scheduler: args.scheduler.as_deref().map(|first| address(first, SCHEDULER_PORT)).transpose()?,
            seeds: addresses(&args.seed, PEER_PORT)?,
            gossip: addresses(&args.gossip, GossipConfig::PORT)?,
        };
        ensure!(
            request.gossip.is_empty() || !(request.has(Role::Manager) || request.has(Role::Scheduler)),
            "a cluster that uses --gossip has only nodes and seeds"
        );
        ensure!(!args.standalone || request.roles == [Role::Node], "--standalone is only for the role node");
        if request.roles.is_empty() {
            request.roles = current_roles(root);
        }
        if request.roles.is_empty() {
            request.roles = vec![Role::Manager, Role::Scheduler, Role::Node];
            request.manager = Some(format!("{LOCALHOST}:{MANAGER_PORT}"));
        }
        ensure!(
            !(request.has(Role::Seed) && request.has(Role::Node)),
            "a host cannot be both a seed and a node; give the seed its own host, or leave it out"
        );
        ensure!(!args.docker || request.has(Role::Node), "--docker needs the role node");
        Ok(request)
    }

    pub fn has(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }

    pub fn has_peer(&self) -> bool {
        self.has(Role::Seed) || self.has(Role::Node)
    }

    /// The first host creates the cluster's secret.
    pub fn is_first_host(&self) -> bool {
        self.has(Role::Manager) || (self.scheduler.is_some() && self.has(Role::Scheduler))
    }

    /// The name of the first host, if it was given.
    pub fn first_host(&self) -> Option<&str> {
        self.manager.as_deref().or(self.scheduler.as_deref()).map(host)
    }

    /// In the order in which they are started.
    pub fn daemons(&self) -> Vec<&'static str> {
        let all = [
            ("d7y-manager", self.has(Role::Manager)),
            ("d7y-scheduler", self.has(Role::Scheduler)),
            ("d7y-peer", self.has_peer()),
            ("d7y-snapshotter", self.has(Role::Node)),
        ];
        all.into_iter().filter(|(_, runs)| *runs).map(|(daemon, _)| daemon).collect()
    }
}

pub fn host(address: &str) -> &str {
    if is_address(address) { address.rsplit_once(':').map_or(address, |(host, _)| host) } else { address }
}

/// The roles that an earlier setup gave this host.
fn current_roles(root: &Path) -> Vec<Role> {
    let has = |file: &str| root.join("etc/d7y").join(file).exists();
    let roles = [
        (Role::Manager, has("manager.yaml")),
        (Role::Scheduler, has("scheduler.yaml")),
        (Role::Seed, has("peer.yaml") && !has("snapshotter.yaml")),
        (Role::Node, has("peer.yaml") && has("snapshotter.yaml")),
    ];
    let is_set_up = has("cluster.secret") || super::settings::is_standalone(root);
    roles.into_iter().filter(|(_, has)| *has && is_set_up).map(|(role, _)| role).collect()
}
