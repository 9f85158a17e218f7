use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d7y_chassis::recent::RecentEvent;
use d7y_command::http;
use d7y_command::table::{Table, amount, counted, percent, short};
use d7y_installer::doctor::{WriteProbe, slow_disk};
use d7y_installer::installed::{self, UNINSTALLING};
use d7y_peer::Role;
use d7y_peer::status::{DiskView, LayerView, StatusView};
use d7y_snapshotter::report::images::ImageView;
use d7y_snapshotter::volumes::VolumeView;
use serde::Serialize;

use super::image::{Status, share};
use super::{PEER, Places, ask, volumes};
use crate::image_name::Known;
use crate::names::Names;

/// An incomplete layer that received something within this time is being downloaded.
const UNDER_WAY_MS: u64 = 5_000;
/// Warnings and errors that are shown.
const SHOWN_EVENTS: usize = 8;
/// Incomplete files that are shown.
const SHOWN_FILES: usize = 8;

/// A node as its daemons see it; what is missing did not answer.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    pub peer: Option<StatusView>,
    pub images: Option<Vec<Status>>,
    pub volumes: Vec<VolumeView>,
    pub events: Vec<DaemonEvent>,
    /// Why something is missing.
    pub faults: Vec<String>,
    /// Present if the store's disk is frozen, failing, full or slow.
    pub disk_problem: Option<String>,
    /// An uninstall waits for the last container, so the manager, the schedulers and the seeds may be gone.
    pub uninstall_pending: bool,
}

#[derive(Debug, Serialize)]
pub struct DaemonEvent {
    pub daemon: &'static str,
    #[serde(flatten)]
    pub event: RecentEvent,
}

impl Node {
    pub async fn look(places: &Places, probe: &mut WriteProbe) -> Self {
        let mut faults = Vec::new();
        let mut or_fault = |error: anyhow::Error| faults.push(format!("{error:#}"));
        let peer: Option<StatusView> = ask(PEER, places.peer, "/status").await.map_err(&mut or_fault).ok();
        let images: Option<Vec<ImageView>> = match places.ask_snapshotter("/images").await {
            Err(_) if !places.expects_snapshotter => None,
            images => images.map_err(&mut or_fault).ok(),
        };
        let events = [
            ("peer", ask(PEER, places.peer, "/events").await.unwrap_or_default()),
            ("snapshotter", places.ask_snapshotter("/events").await.unwrap_or_default()),
        ];
        let of_daemon = |(daemon, events): (&'static str, Vec<RecentEvent>)| {
            events.into_iter().map(move |event| DaemonEvent { daemon, event })
        };
        let mut events: Vec<_> = events.into_iter().flat_map(of_daemon).collect();
        events.sort_by_key(|event| event.event.unix_ms);
        let images = match (&peer, images) {
            (Some(peer), Some(images)) => {
                let needs_names = images.iter().any(|image| Known::lacks_tag(&image.reference));
                let names = Names::ask(places.containerd.as_deref().filter(|_| needs_names)).await;
                Some(images.iter().map(|image| Status::of(image, peer, &names)).collect())
            }
            _ => None,
        };
        let uninstall_pending = places.are_installed && installed::is_uninstalling();
        let volumes = if images.is_some() {
            places.ask_snapshotter("/volumes").await.unwrap_or_default()
        } else {
            Vec::new()
        };
        let alarm = if peer.is_some() { store_alarm(places.peer).await } else { None };
        let disk_problem = probe.problem(&places.store).await.or(alarm);
        let disk_problem = disk_problem.or_else(|| speed_problem(&peer.as_ref()?.store.disk));
        Self { peer, images, volumes, events, faults, disk_problem, uninstall_pending }
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        if self.uninstall_pending {
            text += &format!("{UNINSTALLING}; journalctl -u d7y-uninstall names the containers\n");
        }
        if let Some(peer) = &self.peer {
            let place =
                if self.uninstall_pending { "uninstall pending".into() } else { place_in_cluster(peer) };
            text.push_str(&head(peer, &place));
        }
        self.disk_problem.iter().for_each(|problem| text.push_str(&format!("warning: {problem}\n")));
        self.faults.iter().for_each(|fault| text.push_str(&format!("not reachable: {fault}\n")));
        match &self.images {
            Some(images) => text.push_str(&format!("\n{}", image_table(images))),
            None if self.faults.is_empty() => {
                text.push_str("\nno lazy images: this host has no snapshotter\n")
            }
            None => {}
        }
        text.push_str(&volumes::table(&self.volumes));
        if let Some(peer) = &self.peer {
            text.push_str(&downloads(&peer.layers, &self.volumes));
            text.push_str(&incomplete_files(&peer.layers));
        }
        text + &self.event_list()
    }

    fn event_list(&self) -> String {
        if self.events.is_empty() {
            return "\nno warnings or errors\n".to_owned();
        }
        // The peer warns of each daemon that the uninstall has removed. The image table shows if that puts an image at risk.
        let is_expected = |DaemonEvent { daemon, event }: &&DaemonEvent| {
            self.uninstall_pending && *daemon == "peer" && event.level == "WARN"
        };
        let events: Vec<_> = self.events.iter().filter(|event| !is_expected(event)).collect();
        if events.is_empty() {
            return "\nno errors (journalctl -u d7y-peer has the peer's warnings)\n".to_owned();
        }
        let skipped = events.len().saturating_sub(SHOWN_EVENTS);
        let line = |DaemonEvent { daemon, event }: &DaemonEvent| {
            let at = UNIX_EPOCH + Duration::from_millis(event.unix_ms);
            let ago = SystemTime::now().duration_since(at).unwrap_or_default().as_secs();
            format!("  {ago:>6} s ago  {daemon:<11}  {:<5}  {}\n", event.level, event.message)
        };
        let lines: String = events.into_iter().skip(skipped).map(line).collect();
        format!("\nlast warnings and errors (journalctl -u d7y-peer -u d7y-snapshotter has all):\n{lines}")
    }
}

fn head(peer: &StatusView, place: &str) -> String {
    let seeds = peer.parents.iter().filter(|parent| parent.role == Role::Seed).count();
    let nodes = peer.parents.len() - seeds;
    // A peer connects to others only when it downloads, so having no connection is normal.
    let connections = match peer.parents.is_empty() {
        true => String::new(),
        false => format!(", connected to {} and {}", counted(seeds, "seed"), counted(nodes, "node")),
    };
    let store = &peer.store;
    let used = store.kept_bytes as f64 / store.limit_bytes.max(1) as f64;
    format!(
        "{}  {place}{connections}\ncache  {} of {} ({}) in {}, {} evicted\n",
        peer.peer_id,
        amount(store.kept_bytes),
        amount(store.limit_bytes),
        percent(used),
        counted(peer.layers.len(), "layer"),
        store.evicted_layers
    )
}

/// The peer's health check names each failing part, and those of its store begin with `store`.
async fn store_alarm(peer: SocketAddr) -> Option<String> {
    let answer = http::get(peer, "/healthy").await.ok()?;
    let alarms: Vec<_> = answer.body.lines().filter(|line| line.starts_with("store")).collect();
    (!alarms.is_empty()).then(|| alarms.join("; "))
}

fn speed_problem(disk: &DiskView) -> Option<String> {
    slow_disk(disk).or_else(|| {
        let (rate, waiting) = (amount(disk.write_bytes_per_second), amount(disk.buffered_bytes));
        disk.is_behind()
            .then(|| format!("the store's disk writes {rate}/s, and {waiting} waits for it in memory"))
    })
}

fn place_in_cluster(peer: &StatusView) -> String {
    let mut text =
        format!("scheduler {}", if peer.scheduler_connected { "connected" } else { "not connected" });
    if peer.schedulers.listed > 1 {
        text += &format!(" ({} of {})", peer.schedulers.connected, peer.schedulers.listed);
    }
    if let Some(gossip) = peer.gossip {
        let isolated = if gossip.isolated { " (no other member answers)" } else { "" };
        text += &format!(", {}{isolated}", counted(gossip.members, "gossip member"));
    }
    if let Some(zone) = &peer.zone {
        text += &format!(", zone {zone}");
    }
    text
}

fn image_table(images: &[Status]) -> String {
    if images.is_empty() {
        return "no lazy images\n".to_owned();
    }
    let mut table = Table::new(["IMAGE", "PRESENT", "LAYERS", "MOUNTED", "CONTAINERS"]);
    for image in images {
        let mounted = image.layers.iter().filter(|layer| layer.mounted).count();
        table.row([
            image.name(),
            percent(image.present),
            image.layers.len().to_string(),
            mounted.to_string(),
            image.containers.len().to_string(),
        ]);
    }
    table.text() + &images.iter().map(Status::warnings).collect::<String>()
}

fn is_under_way(layer: &LayerView) -> bool {
    layer.chunks_present < layer.chunks && layer.quiet_ms.is_some_and(|quiet| quiet < UNDER_WAY_MS)
}

/// The files that are neither complete nor being downloaded, the most recently downloaded first.
fn incomplete_files(layers: &[LayerView]) -> String {
    let mut files: Vec<_> = layers.iter().filter(|it| it.incomplete.is_some() && !is_under_way(it)).collect();
    if files.is_empty() {
        return String::new();
    }
    files.sort_by_key(|file| file.quiet_ms.unwrap_or(u64::MAX));
    let mut table = Table::new(["INCOMPLETE", "PRESENT", "SIZE", "CAUSE"]);
    for file in files.iter().take(SHOWN_FILES) {
        let cause = file.incomplete.clone().unwrap_or_default();
        table.row([short(&file.digest), percent(share(file)), amount(file.device_bytes), cause]);
    }
    match files.len().saturating_sub(SHOWN_FILES) {
        0 => format!("\n{}", table.text()),
        more => format!("\n{}and {more} more\n", table.text()),
    }
}

fn downloads(layers: &[LayerView], volumes: &[VolumeView]) -> String {
    let layers: Vec<_> = layers.iter().filter(|layer| is_under_way(layer)).collect();
    if layers.is_empty() {
        // The table of the volumes shows their downloads.
        let has_more =
            volumes.iter().filter_map(|it| it.progress.as_ref()).any(|it| it.complete_unix_ms.is_none());
        return if has_more { String::new() } else { "\nno downloads in progress\n".to_owned() };
    }
    let mut table = Table::new(["DOWNLOADING", "PRESENT", "SIZE"]);
    for layer in layers {
        table.row([short(&layer.digest), percent(share(layer)), amount(layer.device_bytes)]);
    }
    format!("\n{}", table.text())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downloads_are_not_denied_while_a_volume_downloads() {
        for (complete_unix_ms, expected) in [(None, ""), (Some(1), "\nno downloads in progress\n")] {
            let volume = serde_json::json!({
                "pod": {"namespace": "team", "name": "web", "uid": "1"}, "source": "hf://org/m", "unixMs": 0,
                "progress": {"completeUnixMs": complete_unix_ms},
            });
            assert_eq!(downloads(&[], &[serde_json::from_value(volume).unwrap()]), expected);
        }
    }

    #[test]
    fn an_incomplete_file_shows_its_cause_once_its_download_has_stopped() {
        let file = |quiet_ms: u64, incomplete: Option<&str>| -> LayerView {
            let view = serde_json::json!({
                "digest": "sha256:0123456789abcdef", "chunks": 4, "chunksPresent": 1, "chunksUnverified": 0,
                "deviceBytes": 4096, "originBytes": 0, "seedBytes": 0, "nodeBytes": 0, "reusedBytes": 0,
                "quietMs": quiet_ms, "incomplete": incomplete,
            });
            serde_json::from_value(view).unwrap()
        };
        assert_eq!(incomplete_files(&[file(0, Some("gone")), file(UNDER_WAY_MS, None)]), "");
        let text = incomplete_files(&vec![file(UNDER_WAY_MS, Some("gone")); SHOWN_FILES + 2]);
        assert_eq!(text.matches("gone").count(), SHOWN_FILES, "{text}");
        assert!(text.contains("INCOMPLETE") && text.ends_with("and 2 more\n"), "{text}");
    }

    #[test]
    fn pending_uninstall_replaces_the_warnings_about_the_cluster() {
        let text = |uninstall_pending| {
            let events = [
                ("peer", "WARN", "the manager does not answer"),
                ("peer", "ERROR", "the store is full"),
                ("snapshotter", "WARN", "a read failed"),
            ];
            let events = events.map(|(daemon, level, message)| DaemonEvent {
                daemon,
                event: RecentEvent { unix_ms: 0, level: level.into(), message: message.into() },
            });
            Node {
                peer: None,
                images: None,
                volumes: Vec::new(),
                events: events.into(),
                faults: Vec::new(),
                disk_problem: None,
                uninstall_pending,
            }
            .text()
        };
        let parts = ["being uninstalled", "the manager", "the store is full", "a read failed"];
        assert_eq!(parts.map(|part| text(false).contains(part)), [false, true, true, true]);
        assert_eq!(parts.map(|part| text(true).contains(part)), [true, false, true, true]);
    }
}
