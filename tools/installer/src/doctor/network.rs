//! Which daemons of the cluster can be reached from here.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use d7y_command::http;
use d7y_command::table::counted;
use d7y_identity::{Component, Identity};
use d7y_manager_client::Discovered;
use d7y_peer::Config;
use d7y_peer::status::{GossipView, RiskView, StatusView, UnsharedView};
use d7y_types::registry_host;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::check::{Check, Fix};
use super::machine::Machine;
use super::manager;
use super::settings::Settings;
use super::trust;

/// How long anybody may take to answer.
pub const TIMEOUT: Duration = Duration::from_secs(5);

pub async fn check(settings: &Settings, identity: &Identity, machine: &impl Machine) -> Vec<Check> {
    let config = &settings.peer;
    let running = running_peer(config).await;
    let mut checks = Vec::new();
    if running.is_some() {
        checks.extend(super::disk_speed::check(settings).await);
    }
    let (check, found) = manager::ask(settings, identity).await.unzip();
    let Discovered { schedulers, seeds, .. } = found.unwrap_or_default();
    checks.extend(check);
    let configured = Vec::from_iter(config.scheduler.addresses().map(str::to_owned));
    let schedulers = if configured.is_empty() { schedulers } else { configured };
    if config.standalone {
        checks.push(Check::ok("scheduler", "no scheduler is needed: the peer is standalone"));
    } else if schedulers.is_empty() {
        checks.push(no_scheduler(settings, running.as_ref()));
    }
    checks.extend(running.as_ref().and_then(|peer| peer.gossip).map(gossip));
    for scheduler in &schedulers {
        checks.push(reach("scheduler", scheduler, "d7y-scheduler", (identity, Component::Scheduler)).await);
    }
    for seed in config.seeds.iter().chain(&seeds).collect::<BTreeSet<_>>() {
        checks.push(reach("seed", seed, "d7y-peer", (identity, Component::Seed)).await);
    }
    checks.extend(running.as_ref().and_then(images_at_risk));
    if let Some(peer) = running.as_ref().filter(|peer| !peer.unshared.is_empty()) {
        let images = match &settings.snapshotter.containerd.socket {
            Some(socket) => machine.image_names(socket).await,
            None => Vec::new(),
        };
        checks.extend(peer.unshared.iter().map(|view| unshared(view, &images)));
    }
    checks.extend(trust::check(settings, identity, running.as_ref()));
    checks
}

/// Only the check for images at risk, which contacts no other host.
pub async fn check_images(settings: &Settings) -> Option<Check> {
    images_at_risk(&running_peer(&settings.peer).await?)
}

/// Containers of such an image get I/O errors when they read data that no peer or registry supplies.
fn images_at_risk(peer: &StatusView) -> Option<Check> {
    let detail = RiskView::summary(&peer.layers_at_risk)?;
    Some(Check::warning(
        super::IMAGES_AT_RISK,
        detail,
        Fix::run("d7y status  # lists each image with its cause"),
    ))
}

/// containerd records a layer's registry without its port, so the port is taken from the names of `images`.
pub(super) fn unshared(UnsharedView { repository, cause }: &UnsharedView, images: &[String]) -> Check {
    let with_port = images.iter().filter_map(|image| {
        let (registry, path) = image.split_once('/')?;
        let path = path.split([':', '@']).next()?;
        (format!("{}/{path}", registry_host(registry)) == *repository).then(|| format!("{registry}/{path}"))
    });
    let repository = with_port.max().unwrap_or_else(|| repository.clone());
    // Another host has written the cause.
    let cause: String = cause.chars().filter(|letter| !letter.is_control()).collect();
    let detail = format!(
        "{repository} is not shared, and does not start lazily: this node downloaded it itself after the seed failed with \"{cause}\""
    );
    let registry = repository.split('/').next().unwrap_or_default();
    Check::warning(
        "images.shared",
        detail,
        Fix::run(format!("d7y doctor --registry {registry}  # on the seed")),
    )
}

/// Flags and the manager may have told the running peer more than its configuration file does.
fn no_scheduler(settings: &Settings, running: Option<&StatusView>) -> Check {
    const NAME: &str = "scheduler";
    match running {
        Some(peer) if peer.scheduler_connected => {
            Check::ok(NAME, "the running peer is connected to a scheduler")
        }
        Some(peer) if peer.standalone => {
            Check::ok(NAME, "no scheduler is needed: the running peer is standalone")
        }
        _ => Check::warning(
            NAME,
            "no scheduler found yet, so downloads use the seeds or the registry",
            match settings.peer.manager.is_set() {
                true => Fix::run("d7y doctor  # again, once a scheduler has registered with the manager"),
                false if settings.peer.gossip.is_enabled() => {
                    Fix::run("journalctl -u d7y-peer | grep -E 'gossip|scheduler'")
                }
                false => settings.set_peer("scheduler.address: HOST:8002"),
            },
        ),
    }
}

fn gossip(view: GossipView) -> Check {
    const NAME: &str = "gossip";
    if !view.isolated {
        return Check::ok(
            NAME,
            format!("the running peer knows {}, including itself", counted(view.members, "member")),
        );
    }
    let detail = "the running peer has found no other member, so it shares no downloads; check the hosts and ports in \
                  gossip.join, the firewall for UDP, and the cluster secret";
    let command = "journalctl -u d7y-peer | grep gossip  # here and on a member, which logs datagrams that have another secret";
    Check::warning(NAME, detail, Fix::run(command))
}

async fn running_peer(config: &Config) -> Option<StatusView> {
    let address = http::reachable(*config.observability.listen.first()?);
    let answer = http::get(address, "/status").await.ok()?;
    serde_json::from_str(&answer.body).ok()
}

/// A scheduler or a seed that is down is a warning: images start without it, but later or at the registry's cost.
async fn reach(
    name: &'static str,
    address: &str,
    unit: &str,
    (me, component): (&Identity, Component),
) -> Check {
    let (problem, fix) = match timeout(TIMEOUT, me.connect(component, || TcpStream::connect(address))).await {
        Ok(Ok(_)) => return Check::ok(name, format!("{address} answers")),
        Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => (
            error.to_string(),
            format!("systemctl restart {unit}  # once it has this host's cluster.secretFile"),
        ),
        Ok(Err(error)) => (error.to_string(), format!("systemctl start {unit}")),
        Err(_) => {
            let problem = format!("no answer within {TIMEOUT:?}: it hangs, or a firewall blocks the port");
            (problem, format!("systemctl restart {unit}"))
        }
    };
    Check::warning(name, format!("{address}: {problem}"), Fix::run_on(address, fix))
}
