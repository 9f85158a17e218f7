//! The agent in mirror mode: a sidecar that keeps the peer's key, and lists the peer in containerd's `certs.d` while the pod runs.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_chassis::durable::{self, Readers};
use d7y_chassis::{Backoff, Health};

use super::membership::Membership;
use super::status::HEALTH;

pub async fn run(
    membership: &Membership<'_>,
    key_file: &Path,
    etc: Option<&Path>,
    interval: Duration,
    health: &Health,
) -> Result<()> {
    let serve = async {
        // Until the peer listens, containerd falls back to the registry.
        configure_containerd(etc, "--write")?;
        keep_key(membership, key_file, interval, health).await
    };
    tokio::select! {
        biased;
        signal = crate::signals::ended() => signal.map(drop)?,
        result = serve => result?,
    }
    configure_containerd(etc, "--undo")
}

async fn keep_key(
    membership: &Membership<'_>,
    key_file: &Path,
    interval: Duration,
    health: &Health,
) -> Result<()> {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));
    loop {
        let pause = match membership.confirm(key_file).await {
            Ok(new) => {
                if let Some(text) = new {
                    // The peer runs as another user. Only this pod can see the volume.
                    durable::replace(key_file, text.as_bytes(), Readers::All)
                        .with_context(|| format!("cannot write {}", key_file.display()))?;
                }
                backoff.reset();
                interval
            }
            Err(error) => {
                eprintln!("d7y: cannot join the cluster: {error:#}");
                backoff.next_delay()
            }
        };
        if key_file.exists() {
            health.recover(HEALTH);
        }
        tokio::time::sleep(pause).await;
    }
}

fn configure_containerd(etc: Option<&Path>, action: &str) -> Result<()> {
    let Some(etc) = etc else { return Ok(()) };
    let mut command = Command::new(std::env::current_exe()?);
    let output = command.args(["mirror", "config", "containerd", action, "--etc"]).arg(etc).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "cannot change containerd's certs.d: {}", errors.trim());
    // This succeeds only if the directory is empty now.
    let _ = std::fs::remove_dir(etc.join("containerd/certs.d/_default"));
    Ok(())
}
