//! Compares the host with the release's settings by a dry run of `d7y setup node`, and then runs it.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use d7y_chassis::Backoff;
use d7y_kubernetes::marks::is_installed;
use serde_json::Value;

use super::admission;
use super::converge::{Host, Run};
use super::host::{self, ProgramsStamp, Report, Staging};
use super::membership::{self, Membership, Owner};
use super::state::State;
use super::status::Status;
use crate::kubernetes::release::Release;
use crate::setup::overlay;

pub const OTHER_SECRET: &str =
    "d7y was installed on this host with another cluster's secret. Run `d7y uninstall` on it first.";
const REMOVED_MEANWHILE: &str = "an earlier uninstall has just removed d7y from this host; starting again";
/// The pauses between attempts to join, and their time in one inspection. In a new release, the manager starts beside the agents.
const JOIN_PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));
const JOIN_FOR: Duration = Duration::from_secs(60);
const SCHEDULER_POLL: Duration = Duration::from_secs(1);

#[derive(clap::Args, Debug)]
pub struct DaemonSettings {
    /// The peer's settings
    #[arg(long, value_name = "JSON", default_value = "{}", value_parser = parse_json)]
    peer_config: Value,
    /// YAML file with further settings of the peer, which take precedence
    #[arg(long, value_name = "PATH")]
    peer_config_file: Option<PathBuf>,
    /// The snapshotter's settings
    #[arg(long, value_name = "JSON", default_value = "{}", value_parser = parse_json)]
    snapshotter_config: Value,
}

pub struct Installer<'a> {
    release: &'a Release,
    membership: &'a Membership<'a>,
    status: &'a Status<'a>,
    settings: &'a DaemonSettings,
    /// The programs that this agent has installed. While the host has those, none are copied.
    installed: Option<ProgramsStamp>,
    /// Whether a whole setup has succeeded. The first one of a new node leaves work for the second.
    is_settled: bool,
    /// A key that the manager knows, and that is not on the host yet.
    new_key: Option<String>,
    prepared: Option<PreparedSetup>,
    /// The peer's settings, if it had no scheduler at the last inspection.
    disconnected: Option<Value>,
}

/// The result of an inspection, for the run that follows it.
struct PreparedSetup {
    staging: Staging,
    arguments: Vec<String>,
    had_key: bool,
}

impl<'a> Installer<'a> {
    pub fn new(
        release: &'a Release,
        membership: &'a Membership<'a>,
        status: &'a Status<'a>,
        settings: &'a DaemonSettings,
    ) -> Self {
        let (installed, is_settled, new_key, prepared, disconnected) = Default::default();
        Self { release, membership, status, settings, installed, is_settled, new_key, prepared, disconnected }
    }

    /// Changes nothing on the host but the staging directory.
    pub async fn inspect(&mut self, node: &Value) -> Result<Host> {
        (self.prepared, self.disconnected) = (None, None);
        self.status.announce().await?;
        ensure!(!self.release.is_uninstalling().await?, "the release is being uninstalled");
        if !host::has_systemd() {
            return Ok(Host::Unsupported(
                "This host does not run systemd. Use the chart's mirror mode.".into(),
            ));
        }
        if self.membership.owner(&host::key_file()) == Owner::User {
            return Ok(Host::Unsupported(OTHER_SECRET.into()));
        }
        ensure!(!host::is_containerd_stopped().await, "containerd was stopped on this node; start it again");
        let must_join = self.renew_key().await?;
        let (had_key, cluster) = (has_key(), self.membership.setup_arguments().await?);
        let mut setup = match self.stage(node, cluster, had_key).await {
            Ok(setup) => setup,
            Err(_) if had_key && !has_key() => bail!("{REMOVED_MEANWHILE}"),
            Err(error) => return Ok(refusal(&Report::failed(&error))),
        };
        let mut plan = setup.run(&["--dry-run"]).await;
        if plan.restarts_runtime()
            && let Some(obstacle) = admission::obstacle(self.status, node).await?
        {
            let message =
                format!("{obstacle} Until then, images that need a pull secret may be downloaded in full.");
            self.status.warn("KubeletNotRestarted", &message).await;
            setup.arguments.push("--keep-kubelet".into());
            plan = setup.run(&["--dry-run"]).await;
        }
        ensure!(!setup.is_removed(), "{REMOVED_MEANWHILE}");
        if plan.has_failed() || plan.is_unsupported() {
            return Ok(refusal(&plan));
        }
        if must_join {
            self.join().await?;
        }
        self.prepared = Some(setup);
        match plan.has_changes() || self.new_key.is_some() {
            true => Ok(Host::Differs { restarts_runtime: plan.restarts_runtime() }),
            false => self.diagnose(node).await,
        }
    }

    /// Runs the setup that the last inspection has prepared.
    pub async fn set_up(&mut self, node: &Value, is_new_node: bool) -> Result<Run> {
        let setup = self.prepared.take().filter(|setup| !setup.is_removed()).context(REMOVED_MEANWHILE)?;
        let index_key = self.membership.index_key()?;
        let report = match write_keys(self.new_key.take().as_deref(), index_key.as_deref()) {
            Ok(()) => setup.run(if is_new_node { &["--new-node"] } else { &[] }).await,
            Err(error) => Report::failed(&error),
        };
        // The uninstall may also have finished while `d7y setup` waited for its lock.
        ensure!(!(report.has_failed() && setup.is_removed()), "{REMOVED_MEANWHILE}");
        if report.is_rolled_back() && !setup.had_key {
            host::remove_keys(index_key.is_some());
        }
        let has_succeeded = !report.has_failed() && !report.is_unsupported();
        if has_succeeded {
            (self.installed, self.is_settled) = (Some(ProgramsStamp::of_host()), !is_new_node);
        }
        if (has_succeeded || report.has_left_changes()) && !is_installed(node) {
            self.status.mark_installed().await;
        }
        for warning in report.warnings() {
            self.status.warn("SetupWarning", warning).await;
        }
        Ok(Run {
            error: (!has_succeeded).then(|| report.message()),
            has_changed: report.has_touched_host(),
            is_disruptive: report.is_disruptive(),
        })
    }

    /// Switches containerd and the kubelet back, and records the result as an Event.
    pub async fn stand_down(&mut self, node: &Value) {
        self.discard();
        // The kubelet starts no pod until it has left d7y's image service, so this restart cannot wait.
        let ended = admission::obstacle(self.status, node).await.ok().flatten().unwrap_or_default();
        let report = match self.staging().await {
            Ok(staging) => staging.run(&["setup", "--stand-down"]).await,
            Err(error) => Report::failed(&error),
        };
        let reason = if report.has_failed() { "StandDownFailed" } else { "StoodDown" };
        self.status.warn(reason, format!("{} {ended}", report.message()).trim()).await;
    }

    /// Returns when a peer that had no scheduler has found one. Otherwise it never returns.
    pub async fn wait_for_scheduler(&self) {
        let Some(settings) = &self.disconnected else { return std::future::pending().await };
        loop {
            tokio::time::sleep(SCHEDULER_POLL).await;
            if host::has_scheduler(settings).await {
                return;
            }
        }
    }

    /// Removes the staging directory.
    pub fn discard(&mut self) {
        self.prepared = None;
    }

    async fn diagnose(&mut self, node: &Value) -> Result<Host> {
        if !self.is_settled {
            return Ok(Host::Unsettled);
        }
        let found = host::diagnose().await;
        // Not the node's condition: one image that its registry has deleted would hold up the DaemonSet's upgrade.
        if let Some(risk) = &found.images_at_risk {
            self.status.warn("ImagesAtRisk", risk).await;
        }
        if !found.is_healthy {
            return Ok(Host::Unsettled);
        }
        let settings = self.peer_settings(node)?;
        let is_member = host::has_scheduler(&settings).await;
        self.disconnected = (!is_member).then_some(settings);
        Ok(Host::Matches { is_member })
    }

    /// Confirms or replaces the key of a host that has one of this cluster, whatever else fails. Returns true if it has none.
    async fn renew_key(&self) -> Result<bool> {
        let key_file = host::key_file();
        let renewed = match self.membership.must_join(&key_file).await {
            Ok(true) => return Ok(true),
            Ok(false) => self.membership.confirm(&key_file).await,
            Err(error) if self.is_settled => Err(error),
            Err(error) => return Err(error),
        };
        // Such a host does not depend on the manager for an upgrade or a repair.
        if let Err(error) = renewed.and_then(|key| key.as_deref().map_or(Ok(()), host::write_key)) {
            eprintln!("d7y: cannot confirm that this node still belongs to the d7y cluster: {error:#}");
        }
        Ok(false)
    }

    async fn join(&mut self) -> Result<()> {
        let (key_file, began) = (host::key_file(), Instant::now());
        let mut backoff = Backoff::new(JOIN_PAUSE.0, JOIN_PAUSE.1);
        while self.new_key.is_none() {
            match self.membership.confirm(&key_file).await.context("cannot join the cluster yet") {
                Ok(None) => break,
                Ok(key) => self.new_key = key,
                Err(error) if began.elapsed() > JOIN_FOR => return Err(error),
                Err(error) => {
                    self.status.report(State::Waiting, &format!("{error:#}")).await;
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
        Ok(())
    }

    async fn stage(&self, node: &Value, cluster: Vec<String>, had_key: bool) -> Result<PreparedSetup> {
        let (peer, staging) = (self.peer_settings(node)?, self.staging().await?);
        let peer = staging.write("peer.json", &peer)?;
        let snapshotter = staging.write("snapshotter.json", &self.settings.snapshotter_config)?;
        let own = ["setup", "node", "--peer-config", &peer, "--snapshotter-config", &snapshotter];
        Ok(PreparedSetup {
            staging,
            arguments: own.map(String::from).into_iter().chain(cluster).collect(),
            had_key,
        })
    }

    async fn staging(&self) -> Result<Staging> {
        match self.installed == Some(ProgramsStamp::of_host()) {
            true => Staging::without_programs(),
            false => Staging::new().await,
        }
    }

    fn peer_settings(&self, node: &Value) -> Result<Value> {
        let mut peer = super::topology::settings_of(node);
        overlay(&mut peer, &self.settings.peer_config);
        if let Some(path) = &self.settings.peer_config_file {
            let text =
                std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
            // The parser's message would quote the file, which holds secrets.
            let settings = serde_saphyr::from_str::<Value>(&text).ok().filter(Value::is_object);
            let settings = settings.with_context(|| format!("{} is not a YAML mapping", path.display()))?;
            overlay(&mut peer, &settings);
        }
        Ok(peer)
    }
}

impl PreparedSetup {
    async fn run(&self, flags: &[&str]) -> Report {
        let words: Vec<_> = self.arguments.iter().map(String::as_str).chain(flags.iter().copied()).collect();
        self.staging.run(&words).await
    }

    /// `d7y-uninstall.service` of an earlier release may delete the key and the staged files until `d7y setup` cancels it.
    fn is_removed(&self) -> bool {
        (self.had_key && !has_key()) || !self.staging.exists()
    }
}

fn refusal(report: &Report) -> Host {
    if report.is_unsupported() {
        Host::Unsupported(report.message())
    } else {
        Host::Blocked(report.message())
    }
}

fn has_key() -> bool {
    membership::read(&host::key_file()).is_some()
}

fn write_keys(key: Option<&str>, index_key: Option<&str>) -> Result<()> {
    // An earlier release with gossip may have left its index key.
    if key.is_some()
        && index_key.is_none()
        && membership::read(&host::key_file()).is_some_and(|old| old.host.is_none())
    {
        host::remove_keys(true);
    }
    key.map_or(Ok(()), host::write_key)?;
    index_key.map_or(Ok(()), host::write_index_key)
}

fn parse_json(text: &str) -> Result<Value> {
    Ok(serde_json::from_str(text)?)
}
