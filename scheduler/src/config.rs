use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use d7y_chassis::config::OriginBudgetConfig;
use d7y_chassis::{
    DaemonConfig, Fault, HumanDuration, LogConfig, Preflight, ShutdownConfig, TracingConfig, Validate,
};
use d7y_identity::ClusterConfig;
use d7y_manager_client::ManagerConfig;
use d7y_types::advertised;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Shorter, and heartbeats are the load; longer, and a dead parent is recommended for minutes.
const HEARTBEAT_LIMITS: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(60));
/// Longer, and a cluster without seeds looks broken after a restart of the scheduler.
const MAX_SETTLE: Duration = Duration::from_secs(60);
/// Longer, and a cluster runs on its old schedulers for most of a rollout.
const MAX_JOIN_DELAY: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Config {
    /// Where peers open their sessions (gRPC).
    pub server: ListenConfig,
    /// Where `/metrics` and `/healthy` are served.
    pub metrics: ListenConfig,
    pub heartbeat: HeartbeatConfig,
    /// With whom peers and managers have to share a secret.
    pub cluster: ClusterConfig,
    /// The manager that peers find this scheduler through.
    pub manager: ManagerConfig,
    /// The scheduler's name. It must be unique in the cluster and stay the same across restarts. If empty, the host name is used.
    pub name: String,
    /// The host:port at which peers and the manager reach `server.listen`. If empty, the manager uses the address that the scheduler connects from.
    #[serde(deserialize_with = "d7y_types::deserialize_address")]
    pub advertise: String,
    /// Time after the scheduler's start during which it tells no node to read an origin, so that peers with the content can reconnect first.
    pub settle: HumanDuration,
    /// Time from the first peer's connection until this scheduler takes its share of the tasks from other schedulers. All peers must find
    /// it within this time, so keep it above the manager's `discovery.refresh`. It does not delay a cluster's only scheduler.
    pub join_delay: HumanDuration,
    /// Limits on the combined load that the cluster's peers put on an origin host. Peers wait for their turn. Unlisted hosts have no
    /// limit, and no limit applies while no scheduler is reachable. Give all schedulers of a cluster the same list.
    pub origin_budgets: Vec<OriginBudgetConfig>,
    /// Set to false to refuse all peers, which then work as if there were no scheduler. The manager sets it from the cluster's `schedule` switch.
    pub schedule: bool,
    pub log: LogConfig,
    pub tracing: TracingConfig,
    pub shutdown: ShutdownConfig,
}

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ListenConfig {
    /// IP address and port to listen on. Port 0 picks a free port.
    pub listen: SocketAddr,
}

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct HeartbeatConfig {
    /// Interval between a peer's heartbeats. After three missed heartbeats, the peer counts as disconnected.
    pub interval: HumanDuration,
}

impl Config {
    pub(crate) fn name_or_host_name(&self) -> nix::Result<String> {
        match self.name.is_empty() {
            false => Ok(self.name.clone()),
            true => Ok(nix::unistd::gethostname()?.to_string_lossy().into_owned()),
        }
    }
}

impl ListenConfig {
    fn everywhere(port: u16) -> Self {
        Self { listen: (Ipv4Addr::UNSPECIFIED, port).into() }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            server: ListenConfig::everywhere(8002),
            metrics: ListenConfig::everywhere(8000),
            heartbeat: HeartbeatConfig::default(),
            cluster: ClusterConfig::default(),
            manager: ManagerConfig::default(),
            name: String::new(),
            advertise: String::new(),
            settle: HumanDuration::from_secs(3),
            join_delay: HumanDuration::from_secs(45),
            origin_budgets: Vec::new(),
            schedule: true,
            log: LogConfig::default(),
            tracing: TracingConfig::default(),
            shutdown: ShutdownConfig::default(),
        }
    }
}

impl Default for HeartbeatConfig {
    fn default() -> Self {
        Self { interval: HumanDuration::from_secs(5) }
    }
}

impl Validate for Config {
    fn validate(&self) -> Vec<Fault> {
        let mut faults: Vec<_> = self.log.validate().into_iter().map(|fault| fault.within("log")).collect();
        faults.extend(self.tracing.validate().into_iter().map(|fault| fault.within("tracing")));
        faults.extend(self.manager.validate().into_iter().map(|fault| fault.within("manager")));
        faults.extend(self.origin_budgets.validate());
        let (least, most) = HEARTBEAT_LIMITS;
        if !(least..=most).contains(&self.heartbeat.interval.get()) {
            faults.push(Fault::new("heartbeat.interval", format!("must be from {least:?} to {most:?}")));
        }
        if self.settle.get() > MAX_SETTLE {
            faults.push(Fault::new("settle", format!("must be at most {MAX_SETTLE:?}")));
        }
        if self.join_delay.get() > MAX_JOIN_DELAY {
            faults.push(Fault::new("joinDelay", format!("must be at most {MAX_JOIN_DELAY:?}")));
        }
        if !self.advertise.is_empty() && advertised(&self.advertise, None).is_err() {
            let problem = format!("{:?} is not of the form host:port", self.advertise);
            faults.push(Fault::new("advertise", problem));
        }
        let (server, metrics) = (self.server.listen, self.metrics.listen);
        if server == metrics && server.port() != 0 {
            faults.push(Fault::new("metrics.listen", format!("{metrics} is also used by server.listen")));
        }
        faults
    }
}

impl DaemonConfig for Config {
    fn log(&self) -> &LogConfig {
        &self.log
    }

    fn shutdown(&self) -> &ShutdownConfig {
        &self.shutdown
    }

    fn reloadable() -> Vec<&'static str> {
        vec!["log.level", "originBudgets", "schedule"]
    }
}

impl Config {
    pub(crate) fn preflight(&self, checks: &mut Preflight<'_>) {
        checks.address(self.server.listen, "server.listen");
        checks.address(self.metrics.listen, "metrics.listen");
        checks.require(crate::manager::identity(self));
    }
}
