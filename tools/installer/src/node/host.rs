//! Runs `d7y setup node`, `d7y uninstall`, `d7y doctor` and `d7y warm-up` on the host, from the agent's privileged pod.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use d7y_chassis::durable::{self, Readers};
use d7y_command::http;
use d7y_snapshotter::volumes::STAND_IN_UNIT;
use serde_json::Value;
use tokio::process::Command;

use crate::containerd::mounts::takes_programs;
use crate::containerd::{Record, Stage, Unsupported, check_system};
use crate::installed::State as SetupState;
use crate::setup::report::{Outcome, Report};
use crate::setup::{PROGRAM_DIRECTORIES, SAVED_SETTINGS};

/// The host's file system, as a pod with `hostPID` sees it.
const ROOT: &str = "/proc/1/root";
const KEY_FILE: &str = "/etc/d7y/cluster.secret";
const INDEX_KEY_FILE: &str = "/etc/d7y/index.key";
/// The first of these that takes programs holds them and their configuration while `d7y setup` installs them.
/// Hardened hosts forbid execution in `/var`, and Container-Optimized OS allows it only in a few directories.
const STAGING: [&str; 4] = [
    "/var/lib/d7y/staging",
    "/opt/d7y/staging",
    "/usr/local/bin/.d7y-staging",
    "/home/kubernetes/bin/.d7y-staging",
];
const PROGRAMS: [&str; 3] = ["d7y", "d7y-peer", "d7y-snapshotter"];
/// The doctor's checks have timeouts of their own, which add up to less than this.
const DOCTOR_TIMEOUT: Duration = Duration::from_secs(300);
/// systemd restarts a daemon that has crashed within this time.
const RESTART_TIME: Duration = Duration::from_secs(3);
const PEER_STATUS_PORT: u16 = 4002;

/// A directory on the host for the daemons' settings, and for a copy of this image's programs. It is removed when it is dropped.
pub struct Staging {
    path: &'static str,
    has_programs: bool,
}

/// The sizes and modification times of the installed programs.
#[derive(Debug, PartialEq, Eq)]
pub struct ProgramsStamp(Vec<Option<(u64, SystemTime)>>);

/// The daemons that should run and do not.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pulse {
    /// containerd uses the snapshotter, which is down.
    pub is_broken: bool,
    lacks_peer: bool,
}

/// What the agent reads in the output of `d7y setup node -o json` and `d7y uninstall -o json`.
impl Report {
    pub fn is_unsupported(&self) -> bool {
        self.outcome == Outcome::Unsupported
    }

    pub fn has_failed(&self) -> bool {
        self.outcome == Outcome::Failed
    }

    /// Whether the run restarts containerd or the kubelet, or stops the peer to move its store.
    pub fn is_disruptive(&self) -> bool {
        self.moves_store || self.restarts_runtime()
    }

    pub fn restarts_runtime(&self) -> bool {
        self.restarted.iter().any(|service| !service.starts_with("d7y-"))
    }

    /// After a real run, returns true if it has changed the host, even if it has restored it since.
    pub fn has_touched_host(&self) -> bool {
        self.changed || self.has_left_changes()
    }

    /// After a real run, returns true if the host may differ from before. A run that was killed does not report its changes.
    pub fn has_left_changes(&self) -> bool {
        (self.changed || self.has_failed()) && !self.rolled_back
    }

    pub fn message(&self) -> String {
        let note = match (self.has_failed(), self.rolled_back) {
            (false, _) => "",
            (true, true) => " (the node is as it was)",
            (true, false) => " (the node may be partly changed; run `d7y doctor` on it)",
        };
        format!("{}{note}", self.message)
    }
}

impl Staging {
    pub async fn new() -> Result<Self> {
        check_system(Path::new(ROOT))?;
        let path = staging_directory(|path| takes_programs(&on_host(path)))?;
        let staging = Self { path, has_programs: true };
        // Reading the programs may wait for the network, and the probes must be answered meanwhile.
        let copied = tokio::task::spawn_blocking(move || {
            let (own, directory) = (std::env::current_exe()?, on_host(path));
            // An agent that was killed may have left a directory whose programs still run.
            let _ = fs::remove_dir_all(&directory);
            fs::create_dir_all(&directory)?;
            PROGRAMS
                .iter()
                .try_for_each(|name| fs::copy(own.with_file_name(name), directory.join(name)).map(drop))
        });
        copied.await?.with_context(|| format!("cannot copy the programs to {path}"))?;
        // An installed host has run d7y, so a failure there is a fault.
        let runs = output_of(&format!("{path}/d7y"), &["--version"]).await?.status.success();
        if !runs && staging.exists() && !key_file().exists() {
            let reason =
                "d7y's programs do not run on this host (see the agent's log); they need glibc 2.28 or newer";
            return Err(Unsupported(format!("{reason}; use the chart's mirror mode here")).into());
        }
        Ok(staging)
    }

    /// For a host that has this image's programs. It runs the installed `d7y`.
    pub fn without_programs() -> Result<Self> {
        let path = staging_directory(|path| takes_programs(&on_host(path)))?;
        fs::create_dir_all(on_host(path)).with_context(|| format!("cannot create {path}"))?;
        Ok(Self { path, has_programs: false })
    }

    /// Returns false if the end of an earlier uninstall has deleted the directory.
    pub fn exists(&self) -> bool {
        let directory = on_host(self.path);
        directory.exists()
            && (!self.has_programs || PROGRAMS.iter().all(|name| directory.join(name).exists()))
    }

    /// Writes a daemon's configuration, and returns its path on the host.
    pub fn write(&self, name: &str, config: &Value) -> Result<String> {
        let path = format!("{}/{name}", self.path);
        durable::replace(&on_host(&path), config.to_string().as_bytes(), Readers::None)
            .with_context(|| format!("cannot write {path}"))?;
        Ok(path)
    }

    /// Runs `d7y` with `-o json`.
    pub async fn run(&self, arguments: &[&str]) -> Report {
        let report = async {
            let mut words = [arguments, &["-o", "json"]].concat();
            words.extend((arguments[0] == "setup").then_some("--from-chart"));
            let program = if self.has_programs { format!("{}/d7y", self.path) } else { "d7y".to_owned() };
            let output = output_of(&program, &words).await?;
            serde_json::from_slice::<Report>(&output.stdout).with_context(|| {
                format!("`d7y {}` ended with {}; see the agent's log", arguments[0], output.status)
            })
        };
        report.await.unwrap_or_else(|error| {
            let mut failed = Report::failed(&error);
            failed.rolled_back = arguments.contains(&"--dry-run");
            failed
        })
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        let directory = on_host(self.path);
        let _ = fs::remove_dir_all(&directory);
        // This succeeds only where d7y is not installed.
        let _ = directory.parent().filter(|parent| parent.ends_with("d7y")).map(fs::remove_dir);
    }
}

impl ProgramsStamp {
    pub fn of_host() -> Self {
        let paths = PROGRAM_DIRECTORIES
            .iter()
            .flat_map(|directory| PROGRAMS.map(|name| on_host(directory).join(name)));
        Self(
            paths
                .map(|path| fs::metadata(path).and_then(|file| Ok((file.len(), file.modified()?))).ok())
                .collect(),
        )
    }
}

fn staging_directory(takes_programs: impl Fn(&str) -> bool) -> Result<&'static str, Unsupported> {
    STAGING.into_iter().find(|path| takes_programs(path)).ok_or_else(|| {
        let reason = "/var, /opt and /usr/local are read-only or forbid running programs";
        Unsupported(format!("{reason}; use the chart's mirror mode here"))
    })
}

/// On a host that loses /etc at each boot, brings the installed d7y back and prepares the next boot.
/// It needs neither the API server nor the manager, whose pods may depend on d7y's images.
pub async fn resume() {
    if on_host(SAVED_SETTINGS).exists()
        && !output_of("d7y", &["setup", "--resume"]).await.is_ok_and(|output| output.status.success())
    {
        eprintln!("d7y: `d7y setup --resume` failed on this host");
    }
}

pub fn has_systemd() -> bool {
    on_host("/run/systemd/system").exists()
}

/// The path of the host's key, as the agent sees it.
pub fn key_file() -> PathBuf {
    on_host(KEY_FILE)
}

pub fn write_key(text: &str) -> Result<()> {
    write_secret(KEY_FILE, text)
}

pub fn write_index_key(text: &str) -> Result<()> {
    write_secret(INDEX_KEY_FILE, text)
}

fn write_secret(path: &str, text: &str) -> Result<()> {
    let file = on_host(path);
    let written = file.parent().map_or(Ok(()), fs::create_dir_all);
    written
        .and_then(|()| durable::replace(&file, text.as_bytes(), Readers::None))
        .with_context(|| format!("cannot write {path}"))?;
    let saved = on_host(SAVED_SETTINGS).join(file.file_name().unwrap_or_default());
    if saved.exists() {
        durable::replace(&saved, text.as_bytes(), Readers::None)
            .with_context(|| format!("cannot save {path} for the next boot"))?;
    }
    Ok(())
}

/// Removes the keys of a host on which the first installation has failed.
pub fn remove_keys(with_index_key: bool) {
    if with_index_key {
        let _ = fs::remove_file(on_host(INDEX_KEY_FILE));
    }
    let file = key_file();
    let _ = fs::remove_file(&file);
    let _ = file.parent().map(fs::remove_dir);
}

/// The findings of `d7y doctor` that the agent uses.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    pub is_healthy: bool,
    pub images_at_risk: Option<String>,
}

impl Diagnosis {
    fn of(report: &Value) -> Self {
        let checks = || report["checks"].as_array().into_iter().flatten();
        let is_fault =
            |check: &Value| check["state"] == "failed" && check["name"] != crate::doctor::VERIFIERS;
        let is_healthy = checks().next().is_some() && !checks().any(is_fault);
        let risk = checks().find(|check| check["name"] == crate::doctor::IMAGES_AT_RISK);
        Self {
            is_healthy,
            images_at_risk: risk.and_then(|check| check["detail"].as_str()).map(str::to_owned),
        }
    }
}

pub async fn diagnose() -> Diagnosis {
    let doctor = output_of("d7y", &["doctor", "-o", "json", "--no-sandbox"]);
    let Ok(Ok(output)) = tokio::time::timeout(DOCTOR_TIMEOUT, doctor).await else {
        return Diagnosis::default();
    };
    Diagnosis::of(&serde_json::from_slice(&output.stdout).unwrap_or_default())
}

/// Asks the running peer, which has these settings. A peer without a status address counts as connected.
pub async fn has_scheduler(settings: &Value) -> bool {
    let listen = &settings["observability"]["listen"];
    let address = match listen.as_str().or(listen[0].as_str()) {
        None if listen.is_null() => Some(SocketAddr::from((Ipv4Addr::LOCALHOST, PEER_STATUS_PORT))),
        address => address.and_then(|address| address.parse().ok()),
    };
    let Some(address) = address else { return true };
    let status = http::get(http::reachable(address), "/status").await.ok();
    let status =
        status.and_then(|status| serde_json::from_str::<d7y_peer::status::StatusView>(&status.body).ok());
    status.is_some_and(|status| status.scheduler_connected)
}

/// A daemon counts as down only if systemd has had the time to restart it.
pub async fn pulse() -> Pulse {
    let once = async || match may_use_snapshotter() {
        true => {
            let [snapshotter, peer] = unit_states(["d7y-snapshotter", "d7y-peer"]).await;
            let is_down = |state: &str| !["", "active", "reloading"].contains(&state);
            Pulse { is_broken: is_down(&snapshotter), lacks_peer: is_down(&peer) }
        }
        false => Pulse::default(),
    };
    if once().await == Pulse::default() {
        return Pulse::default();
    }
    tokio::time::sleep(RESTART_TIME).await;
    once().await
}

/// Starts the CSI driver by itself while the snapshotter is down. Without it, no pod with a model volume could be deleted.
pub async fn keep_volume_driver() {
    if record().is_none_or(|record| record.stage == Stage::Removed) {
        return;
    }
    let [snapshotter, stand_in] = unit_states(["d7y-snapshotter", STAND_IN_UNIT]).await;
    if !["", "active", "reloading"].contains(&snapshotter.as_str()) && stand_in != "active" {
        let unit = ["--quiet", "--collect", "--unit", STAND_IN_UNIT, "-pUMask=0077", "-pLimitCORE=0"];
        let command =
            ["-pEnvironmentFile=-/etc/d7y/containerd-proxy.env", "d7y", "kubernetes", "volume-driver"];
        // The next check tries again.
        let _ = output_of("systemd-run", &[&unit[..], &command].concat()).await;
    }
}

/// Whether an administrator has stopped containerd, which `d7y setup` would start.
pub async fn is_containerd_stopped() -> bool {
    let Some(record) = record() else { return false };
    let [state] = unit_states([&record.layout.unit]).await;
    state == "inactive" || state == "deactivating"
}

/// A switch back that has failed halfway leaves containerd or the kubelet on d7y's sockets.
fn may_use_snapshotter() -> bool {
    record().is_some_and(|record| {
        record.stage == Stage::Selected || !SetupState::load_below(Path::new(ROOT)).to_restart.is_empty()
    })
}

fn record() -> Option<Record> {
    Record::load(Path::new(ROOT)).ok().flatten()
}

/// The states that systemd reports, or empty strings if it does not answer.
async fn unit_states<const N: usize>(units: [&str; N]) -> [String; N] {
    let output = output_of("systemctl", &[&["is-active"][..], &units].concat()).await;
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let mut lines = text.lines();
    units.map(|_| lines.next().unwrap_or_default().to_owned())
}

/// Returns true when the peer has the cluster's warm-up images.
pub async fn warm_up(timeout: Duration) -> bool {
    let timeout = format!("{}s", timeout.as_secs());
    let output = output_of("d7y", &["warm-up", "--on-failure", "hold", "--timeout", &timeout]).await;
    output.is_ok_and(|output| output.status.success())
}

/// The program's standard error goes to the agent's log.
async fn output_of(program: &str, arguments: &[&str]) -> Result<std::process::Output> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["kubernetes", "on-host", "--", program]).args(arguments);
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    Ok(child.wait_with_output().await?)
}

pub fn on_host(path: &str) -> PathBuf {
    Path::new(ROOT).join(path.trim_start_matches('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staging_needs_a_directory_that_takes_programs() {
        let below = |allowed: &'static str| staging_directory(move |path| path.starts_with(allowed));
        assert_eq!(below("/").unwrap(), "/var/lib/d7y/staging");
        assert_eq!(below("/opt").unwrap(), "/opt/d7y/staging");
        assert_eq!(below("/home/kubernetes/bin").unwrap(), "/home/kubernetes/bin/.d7y-staging");
        let report = Report::failed(&below("/none").unwrap_err().into());
        assert!(report.is_unsupported() && report.message().ends_with("mirror mode here"), "{report:?}");
    }

    #[test]
    fn a_failure_leaves_changes_unless_it_is_rolled_back() {
        for (outcome, changed, rolled_back, expected) in [
            (Outcome::Failed, true, false, true),
            (Outcome::Failed, false, false, true),
            (Outcome::Failed, true, true, false),
            (Outcome::Unsupported, false, true, false),
        ] {
            let mut report = Report::new(false);
            (report.outcome, report.changed, report.rolled_back) = (outcome, changed, rolled_back);
            assert_eq!(report.has_left_changes(), expected, "{report:?}");
        }
    }

    #[test]
    fn images_at_risk_and_bypassed_verifiers_are_no_fault_of_the_node() {
        let risk = serde_json::json!({ "name": "images.complete", "state": "warning", "detail": "stuck" });
        let other =
            serde_json::json!({ "name": "containerd.verifiers", "state": "failed", "detail": "away" });
        for (checks, expected) in [(vec![&other], None), (vec![&other, &risk], Some("stuck".to_owned()))] {
            let found = Diagnosis::of(&serde_json::json!({ "checks": checks }));
            assert_eq!(found, Diagnosis { is_healthy: true, images_at_risk: expected });
        }
    }
}
