//! The calls of `systemctl`.

use std::io::{Read, Seek};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::containerd::Unsupported;

pub const SOCKET_UNIT: &str = "d7y-snapshotter.socket";
/// k3s's unit has no start timeout of its own.
const COMMAND_DEADLINE: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// systemd counts the kubelet as started at once. With a bad configuration it exits within this time.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The kubelet's default `healthzPort`. It listens there once it has accepted its configuration and reached its image service.
const KUBELET_HEALTH_PORT: u16 = 10248;
/// The first systemd with `LoadCredential`.
const CREDENTIALS_VERSION: u32 = 247;

pub fn is_running() -> bool {
    Path::new("/run/systemd/system").exists()
}

pub fn require() -> Result<(), Unsupported> {
    is_running().then_some(()).ok_or_else(|| Unsupported("this host does not run systemd".into()))
}

/// The units of the manager and the scheduler get the cluster's secret as a credential. `version` is the output of `systemctl --version`.
pub fn require_credentials(version: &str) -> Result<(), Unsupported> {
    match version.split_whitespace().nth(1).and_then(|number| number.parse::<u32>().ok()) {
        Some(found) if found < CREDENTIALS_VERSION => Err(Unsupported(format!(
            "the manager and the scheduler need systemd {CREDENTIALS_VERSION} or newer to read the cluster's secret, and this host has {found}; \
             run them on another host, and set this one up as a node or a seed"
        ))),
        _ => Ok(()),
    }
}

pub fn systemctl(words: &[&str]) -> Result<()> {
    run("systemctl", words).map(drop)
}

pub fn is_active(unit: &str) -> bool {
    systemctl(&["is-active", unit]).is_ok()
}

pub fn is_enabled(unit: &str) -> bool {
    systemctl(&["is-enabled", unit]).is_ok()
}

/// Also starts a unit that is not running.
pub fn restart(unit: &str) -> Result<()> {
    systemctl(&["restart", unit])
        .map_err(|_| anyhow::anyhow!("{unit} failed to start: {}", last_log_lines(unit)))
}

/// Restarts the kubelet, which does not tell systemd when it is ready, and checks that it keeps running.
pub fn restart_kubelet(unit: &str) -> Result<()> {
    let process = || run("systemctl", &["show", "--property=MainPID", unit]);
    restart(unit)?;
    let (first, deadline) = (process()?, Instant::now() + SETTLE_TIME);
    while Instant::now() < deadline && TcpStream::connect((Ipv4Addr::LOCALHOST, KUBELET_HEALTH_PORT)).is_err()
    {
        std::thread::sleep(POLL_INTERVAL);
    }
    ensure!(
        is_active(unit) && process()? == first,
        "{unit} exited after its restart: {}",
        last_log_lines(unit)
    );
    Ok(())
}

/// Stops and disables the units that are loaded.
pub fn shut_down(units: &[&str]) -> Result<()> {
    for unit in units {
        let _ = systemctl(&["disable", unit]);
        let stopped = systemctl(&["stop", unit]);
        if is_active(unit) {
            stopped?;
        }
        let _ = systemctl(&["reset-failed", unit]);
    }
    Ok(())
}

fn last_log_lines(unit: &str) -> String {
    let of_process = format!("_SYSTEMD_UNIT={unit}.service");
    let lines = run("journalctl", &["--no-pager", "--quiet", "--output=cat", "--lines=2", &of_process]);
    format!("{} (see journalctl -u {unit})", lines.unwrap_or_default().trim().replace('\n', "; "))
}

/// Returns what the program printed.
pub fn run(program: &str, words: &[&str]) -> Result<String> {
    let (mut output, deadline) = (tempfile::tempfile()?, Instant::now() + COMMAND_DEADLINE);
    let mut command = Command::new(program);
    command.args(words).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output.try_clone()?);
    let mut child = command.spawn().with_context(|| format!("cannot run {program}"))?;
    let status = loop {
        match child.try_wait()? {
            Some(status) => break status,
            None if Instant::now() > deadline => {
                child.kill()?;
                child.wait()?;
                bail!("{program} {} did not end within {COMMAND_DEADLINE:?}", words.join(" "));
            }
            None => std::thread::sleep(POLL_INTERVAL),
        }
    };
    let mut bytes = Vec::new();
    output.rewind()?;
    output.read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    ensure!(status.success(), "{program} {} failed: {}", words.join(" "), text.trim());
    Ok(text)
}
