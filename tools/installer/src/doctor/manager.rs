//! Whether the manager answers, and what it says of the cluster.

use std::path::Path;

use d7y_identity::Identity;
use d7y_manager_client::{AskError, Discovered};
use tokio::time::timeout;

use super::check::{Check, Fix};
use super::network::TIMEOUT;
use super::settings::Settings;

/// Nothing on the node waits for the manager, so that its faults are warnings. Without an answer, the cluster is that of an earlier one.
pub async fn ask(settings: &Settings, identity: &Identity) -> Option<(Check, Discovered)> {
    let config = &settings.peer;
    let manager = &config.manager;
    if !manager.is_set() {
        return None;
    }
    let address = &manager.address;
    let asked = timeout(TIMEOUT, d7y_manager_client::ask(&config.asking(identity))).await;
    match asked.unwrap_or_else(|_| Err(AskError::Other(format!("no answer within {TIMEOUT:?}")))) {
        Ok(found) => {
            let (schedulers, seeds) = (found.schedulers.len(), found.seeds.len());
            let mut detail = format!(
                "{address}: cluster {} with {schedulers} scheduler(s) and {seeds} seed peer(s)",
                found.cluster
            );
            if !found.config.is_empty() {
                let mut keys: Vec<_> = found.config.keys().map(String::as_str).collect();
                keys.sort_unstable();
                detail.push_str(&format!("; it sets {}", keys.join(", ")));
            }
            let check = match found.schedulers.is_empty() {
                true => Check::warning("manager", detail, scheduler_to_join(address)),
                false => Check::ok("manager", detail),
            };
            let (schedulers, seeds) = (found.schedulers, found.seeds);
            Some((check, Discovered { schedulers, seeds, ..Discovered::default() }))
        }
        Err(problem) => {
            let fix = match &problem {
                AskError::NoCluster(_) => settings.set_peer("manager.cluster: NAME OF ONE OF ITS CLUSTERS"),
                AskError::Other(_) => Fix::run_on(address, "systemctl start d7y-manager"),
            };
            let kept = d7y_manager_client::kept(&config.discovered_file());
            Some((Check::warning("manager", format!("{address}: {problem}"), fix), kept))
        }
    }
}

fn scheduler_to_join(manager: &str) -> Fix {
    let (line, file) = (format!("manager.address: {manager}"), Path::new("/etc/d7y/scheduler.yaml"));
    Fix::run_on("the scheduler's host", Fix::set(line, file, "systemctl restart d7y-scheduler"))
}
