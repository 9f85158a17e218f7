//! Runs `d7y setup node`, `d7y uninstall`, `d7y doctor` and `d7y warm-up` on the host, from the agent's privileged pod.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use d7y_chassis::durable::{self, Readers};
use serde::Deserialize;
use serde_json::Value;
use tokio::process::Command;

/// The host's file system, as a pod with `hostPID` sees it.
const ROOT: &str = "/proc/1/root";
const KEY_FILE: &str = "/etc/d7y/cluster.secret";
const INDEX_KEY_FILE: &str = "/etc/d7y/index.key";
/// Holds the new programs and their configuration while `d7y setup` installs them. `/run` and `/tmp` may forbid execution.
const STAGING: &str = "/var/lib/d7y/staging";
const PROGRAMS: [&str; 3] = ["d7y", "d7y-peer", "d7y-snapshotter"];
/// The doctor's checks have timeouts of their own, which add up to less than this.
const DOCTOR_TIMEOUT: Duration = Duration::from_secs(300);

/// The output of `d7y setup node -o json` and `d7y uninstall -o json`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    outcome: String,
    changed: bool,
    rolled_back: bool,
    message: String,
    warnings: Vec<String>,
}

/// A copy of this image's programs on the host. It is removed when it is dropped.
pub struct Staging(());

impl Report {
    pub fn unsupported(message: &str) -> Self {
        Self { outcome: "unsupported".to_owned(), message: message.to_owned(), ..Self::default() }
    }

    /// A failure before any change.
    pub fn failed(error: &anyhow::Error) -> Self {
        Self {
            outcome: "failed".to_owned(),
            message: format!("{error:#}"),
            rolled_back: true,
            ..Self::default()
        }
    }

    pub fn is_unsupported(&self) -> bool {
        self.outcome == "unsupported"
    }

    pub fn has_failed(&self) -> bool {
        self.outcome == "failed"
    }

    /// After a dry run, returns true if the real run will change the host.
    pub fn has_changes(&self) -> bool {
        self.changed && !self.has_failed() && !self.is_unsupported()
    }

    pub fn is_rolled_back(&self) -> bool {
        self.has_failed() && self.rolled_back
    }

    pub fn warnings(&self) -> &[String] {
        &self.warnings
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
        let staging = Self(());
        // Reading the programs may wait for the network, and the probes must be answered meanwhile.
        let copied = tokio::task::spawn_blocking(|| {
            let (own, directory) = (std::env::current_exe()?, on_host(STAGING));
            // An agent that was killed may have left a directory whose programs still run.
            let _ = fs::remove_dir_all(&directory);
            fs::create_dir_all(&directory)?;
            PROGRAMS
                .iter()
                .try_for_each(|name| fs::copy(own.with_file_name(name), directory.join(name)).map(drop))
        });
        copied.await?.with_context(|| format!("cannot copy the programs to {STAGING}"))?;
        Ok(staging)
    }

    /// Returns false if the end of an earlier uninstall has deleted the copy.
    pub fn exists(&self) -> bool {
        PROGRAMS.iter().all(|name| on_host(STAGING).join(name).exists())
    }

    /// Writes a daemon's configuration, and returns its path on the host.
    pub fn write(&self, name: &str, config: &Value) -> Result<String> {
        let path = format!("{STAGING}/{name}");
        durable::replace(&on_host(&path), config.to_string().as_bytes(), Readers::None)
            .with_context(|| format!("cannot write {path}"))?;
        Ok(path)
    }

    /// Runs the copy of `d7y` with `-o json`.
    pub async fn run(&self, arguments: &[&str]) -> Report {
        let report = async {
            let output = output_of(&format!("{STAGING}/d7y"), &[arguments, &["-o", "json"]].concat()).await?;
            serde_json::from_slice::<Report>(&output.stdout).with_context(|| {
                format!("`d7y {}` ended with {}; see the agent's log", arguments[0], output.status)
            })
        };
        report.await.unwrap_or_else(|error| Report { rolled_back: false, ..Report::failed(&error) })
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        let directory = on_host(STAGING);
        let _ = fs::remove_dir_all(&directory);
        // This succeeds only where d7y is not installed.
        let _ = directory.parent().map(fs::remove_dir);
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
        .with_context(|| format!("cannot write {path}"))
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

/// The findings of `d7y doctor` that the agent reports.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// The failed checks, or `None` if the node is healthy.
    pub fault: Option<String>,
    pub images_at_risk: Option<String>,
}

impl Diagnosis {
    fn of(is_healthy: bool, report: &Value) -> Self {
        let details = |key: &str, value: &str| {
            let checks =
                report["checks"].as_array().into_iter().flatten().filter(|check| check[key] == value);
            checks.filter_map(|check| check["detail"].as_str()).collect::<Vec<_>>().join("; ")
        };
        Self {
            fault: (!is_healthy)
                .then(|| format!("`d7y doctor` fails on this node: {}", details("state", "failed"))),
            images_at_risk: Some(details("name", crate::doctor::IMAGES_AT_RISK))
                .filter(|text| !text.is_empty()),
        }
    }
}

pub async fn diagnose() -> Diagnosis {
    let doctor = output_of("d7y", &["doctor", "-o", "json", "--no-sandbox"]);
    let fault = match tokio::time::timeout(DOCTOR_TIMEOUT, doctor).await {
        Ok(Ok(output)) => {
            let report = serde_json::from_slice(&output.stdout).unwrap_or_default();
            return Diagnosis::of(output.status.success(), &report);
        }
        Ok(Err(error)) => format!("cannot run `d7y doctor`: {error:#}"),
        Err(_) => "`d7y doctor` did not finish".to_owned(),
    };
    Diagnosis { fault: Some(fault), images_at_risk: None }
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

fn on_host(path: &str) -> PathBuf {
    Path::new(ROOT).join(path.trim_start_matches('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_at_risk_are_no_fault_of_the_node() {
        let risk = serde_json::json!({ "name": "images.complete", "state": "warning", "detail": "stuck" });
        let other = serde_json::json!({ "name": "seed", "state": "warning", "detail": "away" });
        for (checks, expected) in [(vec![&other], None), (vec![&other, &risk], Some("stuck".to_owned()))] {
            let found = Diagnosis::of(true, &serde_json::json!({ "checks": checks }));
            assert_eq!(found, Diagnosis { fault: None, images_at_risk: expected });
        }
    }
}
