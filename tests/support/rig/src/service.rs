//! One of d7y's daemons: program, configuration file, and how to see that it is up.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};

use super::clock::Clock;
use super::command::{command, run};
use super::daemon::Daemon;
use super::group::Group;
use super::host::Host;
use super::http;
use super::lab::Lab;

const READY: Duration = Duration::from_secs(30);

/// What is started, and started again after a kill.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Also the name of the log.
    pub name: String,
    /// `d7y-peer` and so on.
    pub program: &'static str,
    pub config: String,
    /// More of the command line, for tests: `--set KEY=VALUE`.
    pub arguments: Vec<String>,
    pub host: Host,
    /// Its `/healthy`.
    pub health: SocketAddr,
}

/// Peers are started with what this sets for the allocator, so that figures are those of a node that is set up with it.
const PEER_UNIT: &str = include_str!("../../../../deploy/systemd/d7y-peer.service");

/// A running daemon of ours.
pub struct Service {
    plan: Plan,
    file: PathBuf,
    /// What holds it to a part of the machine.
    group: Option<Group>,
    /// Its wall clock, where that is not the machine's.
    clock: Option<Clock>,
    pub daemon: Daemon,
}

impl Service {
    /// Writes the configuration, starts the daemon, and waits until it says that it is healthy.
    ///
    /// # Errors
    /// It is not built, or does not come up: with the tail of its log.
    pub fn start(lab: &Lab, plan: Plan) -> Result<Self> {
        let file = plan.host.dir.join(format!("{}.yaml", plan.program));
        let config = format!("{}{}", plan.config, in_cluster(lab, plan.program, &plan.host)?);
        std::fs::write(&file, config).with_context(|| format!("cannot write {}", file.display()))?;
        let daemon = launch(lab, &plan, &file, None, None)?;
        Ok(Self { plan, file, group: None, clock: None, daemon })
    }

    /// Starts it again, from the same file, after it has ended.
    ///
    /// # Errors
    /// As [`Service::start`].
    pub fn restart(&mut self, lab: &Lab) -> Result<()> {
        self.daemon = launch(lab, &self.plan, &self.file, self.group.as_ref(), self.clock.as_ref())?;
        Ok(())
    }

    /// Kills it and starts it again with more of a command line, which it keeps.
    ///
    /// # Errors
    /// As [`Service::start`].
    pub fn restart_with(&mut self, lab: &Lab, arguments: &[String]) -> Result<()> {
        self.daemon.kill()?;
        self.plan.arguments.extend_from_slice(arguments);
        self.restart(lab)
    }

    /// Kills it and starts it again in a control group, where it stays.
    ///
    /// # Errors
    /// As [`Service::start`].
    pub fn confine(&mut self, lab: &Lab, group: Group) -> Result<()> {
        self.group = Some(group);
        self.restart_with(lab, &[])
    }

    /// Kills it and starts it again with a wall clock of its own, which it keeps.
    ///
    /// # Errors
    /// As [`Service::start`] and [`Clock::new`].
    pub fn give_own_clock(&mut self, lab: &Lab) -> Result<()> {
        self.clock = Some(Clock::new(self.file.with_extension("clock"))?);
        self.restart_with(lab, &[])
    }

    pub fn clock(&self) -> Option<&Clock> {
        self.clock.as_ref()
    }

    /// The configuration that it was started with.
    pub fn config_file(&self) -> &std::path::Path {
        &self.file
    }

    pub fn host(&self) -> &Host {
        &self.plan.host
    }

    /// Its `/healthy` and `/metrics`.
    pub fn address(&self) -> SocketAddr {
        self.plan.health
    }
}

/// What tells a daemon that talks with others where its host's key is, or else the lab's secret. The seeds' key lies beside that.
fn in_cluster(lab: &Lab, program: &str, host: &Host) -> Result<String> {
    if program == "d7y-snapshotter" {
        return Ok(String::new());
    }
    if lab.is_plaintext {
        return Ok("cluster:\n  plaintext: true\n".into());
    }
    let file = Some(host_key(host)).filter(|own| own.exists()).unwrap_or_else(|| cluster_secret(lab));
    if !file.exists() {
        run(command(lab.places.daemon("d7y")?, ["cluster", "init", "--file"]).arg(&file))?;
    }
    Ok(format!("cluster:\n  secretFile: {}\n", file.display()))
}

pub(super) fn host_key(host: &Host) -> PathBuf {
    host.dir.join("cluster.secret")
}

pub fn cluster_secret(lab: &Lab) -> PathBuf {
    lab.dir().join("cluster.secret")
}

fn launch(
    lab: &Lab,
    plan: &Plan,
    file: &std::path::Path,
    group: Option<&Group>,
    clock: Option<&Clock>,
) -> Result<Daemon> {
    let program = lab.places.daemon(plan.program)?;
    let mut command = match group {
        Some(group) => group.command(&plan.host, &program),
        None => plan.host.command(&program),
    };
    command.arg("--config").arg(file).args(&plan.arguments);
    if plan.program == "d7y-peer" {
        command.envs(allocator_of(PEER_UNIT));
        // Results must not depend on how full this machine's disk is. A test can override it with `--set`.
        command.envs((!lab.places.is_release).then_some(("D7Y_PEER__STORE__KEEP_FREE_PERCENT", "0")));
    }
    if let Some(clock) = clock {
        clock.give_to(&mut command);
    }
    let daemon = lab.start(&plan.name, &mut command)?;
    let ready = daemon.wait_ready(READY, || http::get(plan.health, "/healthy").is_ok());
    if clock.is_some() {
        Clock::tidy_after(daemon.pid());
    }
    ready.map(|()| daemon)
}

/// What a unit tells the allocator.
fn allocator_of(unit: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let set = unit.lines().filter_map(|line| line.strip_prefix("Environment=")?.split_once('='));
    set.filter(|(name, _)| name.starts_with("MALLOC_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_have_the_allocator_of_their_unit() {
        assert_eq!(allocator_of(PEER_UNIT).collect::<Vec<_>>(), [("MALLOC_TRIM_THRESHOLD_", "131072")]);
    }
}
