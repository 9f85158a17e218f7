//! The alerts, the dashboard and `d7y task ls`, against real daemons and real faults.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Ctr};
use d7y_rig::cluster::{Cluster, Peer};
use d7y_rig::command::output;
use d7y_rig::counter::Answer;
use d7y_rig::http;
use d7y_rig::lab::Lab;
use serde_json::Value;

use super::complete::for_second_layer;
use crate::images::Data;
use crate::stage::{UNLIMITED, in_lab, node, push, serving, wait_until};

const ALERTS: &str = "helm/files/alerts.yaml";
/// Their label values are not known in advance, or only peers with gossip have them. The alerts do not count on their increase.
const APPEAR_LATER: [&str; 4] = [
    "d7y_peer_origin_requests_total",
    "d7y_peer_origin_bytes_total",
    "d7y_manager_rest_answers_total",
    "d7y_peer_gossip_members",
];

fn deployed(path: &str) -> Result<String> {
    Ok(std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy").join(path))?)
}

/// The start of each series that the text selects: its name, with a label if the text has no variable for it.
fn selectors(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices("d7y_").map(|(start, _)| {
        let rest = &text[start..];
        let name = rest.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let (name, after) = rest.split_at(name.unwrap_or(rest.len()));
        match after.find('}').filter(|end| after.starts_with('{') && !after[..*end].contains('$')) {
            Some(end) => &rest[..=name.len() + end],
            None => name,
        }
    })
}

#[test]
fn series_of_alerts_and_dashboard_exist_from_the_start() -> Result<()> {
    in_lab(|lab| {
        let cluster = Cluster::managed(lab, UNLIMITED)?;
        let (node, manager) =
            (node(&cluster, lab, "node", &[], &[])?, cluster.manager.as_ref().context("no manager")?);
        let daemons = [&manager.service, &cluster.scheduler, &node.peer.service, &node.snapshotter];
        let scraped = daemons.map(|daemon| http::get(daemon.address(), "/metrics"));
        let scraped = scraped.into_iter().collect::<Result<String>>()?;
        let used = deployed(ALERTS)? + &deployed("grafana/d7y.json")?;
        ensure!(selectors(&used).any(|it| it.ends_with("{result=\"Failed\"}")), "no label was parsed");
        let exists = |selector: &str| {
            scraped
                .lines()
                .filter_map(|line| line.strip_prefix(selector))
                .any(|rest| rest.starts_with([' ', '{']))
        };
        let absent: Vec<_> =
            selectors(&used).filter(|it| !exists(it) && !APPEAR_LATER.contains(it)).collect();
        ensure!(absent.is_empty(), "no daemon has {absent:?} before its first event");
        Ok(())
    })
}

fn listed(lab: &Lab, peer: &Peer, id: &str) -> Result<Value> {
    let tasks: Vec<Value> =
        serde_json::from_str(&output(&mut peer.d7y(lab, &["task", "ls", "-o", "json"])?)?)?;
    Ok(tasks.into_iter().find(|task| task["id"] == id).unwrap_or_default())
}

#[test]
fn task_ls_shows_a_layer_that_is_being_read_from_the_origin() -> Result<()> {
    const SENT: u64 = 500_000;
    in_lab(|lab| {
        let data = Data::idle(lab, "data", 16, 256 << 10)?;
        let (cluster, wanted) = serving(lab, &data.image)?;
        let stall = || Answer::Stall(&[SENT], Duration::from_secs(3600));
        cluster.registry.counter.set_rule(for_second_layer(&data.image, stall));
        let (node, (id, size)) = (node(&cluster, lab, "node", &[], &[])?, &data.image.layers[1]);
        Ctr.pull(&node.node, &wanted)?;
        wait_until("the seed lists the bytes that the registry has sent", || {
            let download = &listed(lab, &cluster.seed, id)?["download"];
            Ok(download["totalBytes"] == *size
                && (SENT..*size).contains(&download["doneBytes"].as_u64().unwrap_or(0)))
        })?;
        let waiting = listed(lab, &node.peer, id)?;
        ensure!(waiting["download"].is_object() && waiting["pieces"].is_null(), "the node lists {waiting}");
        let table = output(&mut cluster.seed.d7y(lab, &["task", "ls"])?)?;
        ensure!(table.lines().nth(1).is_some_and(|line| line.contains("%, downloading")), "{table}");
        Ok(())
    })
}

/// Each fault happens once, and a real Prometheus evaluates the chart's rules with minutes shortened to two seconds.
mod nightly {
    use std::net::SocketAddr;
    use std::os::unix::fs::FileExt;

    use d7y_rig::daemon::Daemon;
    use d7y_rig::service::Service;
    use nix::sys::signal::Signal;
    use serde_json::json;

    use super::super::complete::{not_found, pull_and_lose};
    use super::*;
    use crate::images::Files;
    use crate::reads::read_within;
    use crate::stage::{SOON, printed, skipped, start, warm_with};

    /// Longer than the longest shortened range.
    const ALERT_LIMIT: Duration = Duration::from_secs(240);

    struct Prometheus {
        daemon: Daemon,
        address: SocketAddr,
    }

    fn with_prometheus(test: impl FnOnce(&Lab) -> Result<()>) -> Result<()> {
        match d7y_skip::tools().join("prometheus/usr/bin/prometheus").exists() {
            true => in_lab(test),
            false => skipped("Debian's prometheus"),
        }
    }

    impl Prometheus {
        /// Returns when it has scraped all daemons.
        fn start(lab: &Lab, daemons: &[&Service]) -> Result<Self> {
            let host = lab.host("prometheus", UNLIMITED)?;
            let mut rules = deployed(ALERTS)?.replace(" * 60", " * 2");
            for minutes in [2, 5, 10, 15, 30, 60] {
                for before in ["[", "for: "] {
                    rules =
                        rules.replace(&format!("{before}{minutes}m"), &format!("{before}{}s", 2 * minutes));
                }
            }
            std::fs::write(host.dir.join("rules.yaml"), rules)?;
            let targets = Vec::from_iter(daemons.iter().map(|daemon| daemon.address().to_string()));
            let config = json!({
                "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
                "rule_files": ["rules.yaml"],
                "scrape_configs": [{"job_name": "d7y", "static_configs": [{"targets": targets}]}],
            });
            std::fs::write(host.dir.join("prometheus.yml"), config.to_string())?;
            let address = SocketAddr::from((host.address, 9090));
            let mut command = host.command(d7y_skip::tools().join("prometheus/usr/bin/prometheus"));
            command.arg(format!("--config.file={}", host.dir.join("prometheus.yml").display()));
            command.arg(format!("--storage.tsdb.path={}", host.dir.join("tsdb").display()));
            let daemon = lab.start("prometheus", command.arg(format!("--web.listen-address={address}")))?;
            daemon.wait_ready(SOON, || {
                http::get(address, "/api/v1/targets")
                    .is_ok_and(|text| text.matches("\"health\":\"up\"").count() == daemons.len())
            })?;
            Ok(Self { daemon, address })
        }

        /// Waits until the alert fires, or until it is not even pending.
        fn wait(&self, alert: &str, should_fire: bool) -> Result<()> {
            let waited = self.daemon.wait_ready(ALERT_LIMIT, || {
                std::thread::sleep(Duration::from_millis(200));
                let answer = http::get(self.address, "/api/v1/alerts").unwrap_or_default();
                let answer: Value = serde_json::from_str(&answer).unwrap_or_default();
                answer["data"]["alerts"].as_array().is_some_and(|all| {
                    let mut named = all.iter().filter(|it| it["labels"]["alertname"] == alert);
                    if should_fire { named.any(|it| it["state"] == "firing") } else { named.count() == 0 }
                })
            });
            waited.with_context(|| format!("{alert} should {}", if should_fire { "fire" } else { "end" }))
        }

        fn fires(&self, alert: &str) -> Result<()> {
            self.wait(alert, true)
        }

        fn ends(&self, alert: &str) -> Result<()> {
            self.wait(alert, false)
        }
    }

    #[test]
    fn alerts_follow_lost_daemons_and_a_failed_read() -> Result<()> {
        with_prometheus(|lab| {
            let (data, mut cluster) =
                (Data::idle(lab, "data", 16, 256 << 10)?, Cluster::managed(lab, UNLIMITED)?);
            let wanted = push(&cluster, &data.image)?;
            let mut node = node(&cluster, lab, "node", &["fetch.background=false"], &["readDeadline=3s"])?;
            let manager = cluster.manager.as_mut().context("no manager")?;
            let alerts = Prometheus::start(lab, &[&manager.service, &node.peer.service, &node.snapshotter])?;
            manager.service.daemon.kill()?;
            node.snapshotter.daemon.signal(Signal::SIGSTOP)?;
            let fired = alerts.fires("D7ySnapshotterDown");
            node.snapshotter.daemon.signal(Signal::SIGCONT)?;
            fired?;
            alerts.fires("D7yMemberMissing")?;
            manager.service.restart(lab)?;
            alerts.ends("D7ySnapshotterDown")?;
            alerts.ends("D7yMemberMissing")?;

            node.snapshotter.daemon.kill()?;
            node.peer.service.restart_with(lab, &[])?;
            cluster.scheduler.daemon.kill()?;
            alerts.fires("D7yPeerWithoutScheduler")?;
            alerts.fires("D7ySnapshotterDown")?;
            node.snapshotter.restart(lab)?;
            cluster.scheduler.restart(lab)?;
            for alert in ["D7ySnapshotterDown", "D7yPeerWithoutScheduler", "D7yMemberMissing"] {
                alerts.ends(alert)?;
            }

            let held = Ctr.hold(&node.node, &wanted, "held")?;
            cluster.registry.counter.set_rule(for_second_layer(&data.image, not_found));
            cluster.seed.service.daemon.kill()?;
            ensure!(
                read_within(held.rootfs.join(Files::name(7)), SOON)?.0.is_err(),
                "the read has succeeded"
            );
            alerts.fires("D7yReadsFail")?;
            alerts.fires("D7yMemberMissing")?;
            cluster.seed.service.restart(lab)?;
            alerts.ends("D7yReadsFail")?;
            alerts.ends("D7yMemberMissing")
        })
    }

    #[test]
    fn alerts_follow_a_layer_that_the_registry_denies() -> Result<()> {
        with_prometheus(|lab| {
            let data = Data::idle(lab, "data", 16, 256 << 10)?;
            let (mut cluster, wanted) = serving(lab, &data.image)?;
            let node = pull_and_lose(lab, &mut cluster, &data, &wanted)?;
            let alerts = Prometheus::start(lab, &[&node.peer.service, &node.snapshotter])?;
            alerts.fires("D7yImagesAtRisk")?;
            ensure!(Ctr.hold(&node.node, &wanted, "held").is_err(), "the container has got its layers");
            alerts.fires("D7yStartsFail")?;
            cluster.registry.counter.set_rule(None);
            alerts.ends("D7yImagesAtRisk")?;
            alerts.ends("D7yStartsFail")
        })
    }

    #[test]
    fn alerts_follow_a_full_store_and_a_corrupt_disk() -> Result<()> {
        with_prometheus(|lab| {
            let data = Data::summing(lab, "data", 32, 256 << 10)?;
            let (cluster, wanted, warm) = warm_with(lab, &data.image, &["trace.window=0s"])?;
            warm.peer.service.daemon.kill()?;
            let node = node(&cluster, lab, "node", &["store.limit=4MiB", "fetch.background=false"], &[])?;
            let alerts = Prometheus::start(lab, &[&cluster.seed.service, &node.peer.service])?;
            let layer = cluster
                .seed
                .store()
                .join("layers")
                .join(data.image.layers[1].0.trim_start_matches("sha256:"));
            let chunks =
                ["pack", "device"].map(|name| layer.join(name)).into_iter().find(|file| file.exists());
            let chunks =
                std::fs::File::options().write(true).open(chunks.context("the seed has no chunks")?)?;
            chunks.write_all_at(&[0xa5; 32], 1 << 20)?;
            let _started = printed(start(&node, &wanted, "first")?, &data.sum())?;
            alerts.fires("D7yStoreFull")?;
            alerts.fires("D7yCorruptData")?;
            alerts.ends("D7yStoreFull")?;
            alerts.ends("D7yCorruptData")
        })
    }
}
