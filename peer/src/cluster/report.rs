//! This peer's report for the manager's console.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use d7y_origin::image::Platform;
use d7y_peer_engine::cluster::starts::MAX_TEXT_CHARS;
use d7y_proto::observe::{Report, Task, Traffic, Vitals};
use d7y_store::{StoredTask, Tenure};

use crate::config::{Config, DAEMON, Role};
use crate::overview::RiskView;
use crate::services::Services;
use d7y_peer_engine::metrics::{BySource, Source};

const MAX_DOCTOR_BYTES: u64 = 64 << 10;
/// A snapshotter that is back within this time, as after an upgrade, is not reported as a problem.
const SNAPSHOTTER_GRACE: Duration = Duration::from_secs(30);

/// The file in which `d7y doctor` leaves its lines for the console.
pub fn doctor_file(config: &Config) -> PathBuf {
    config.store.directory.join("doctor.json")
}

/// The file which records that this node has had a snapshotter.
pub fn snapshotter_marker(config: &Config) -> PathBuf {
    config.store.directory.join("has-snapshotter")
}

/// Returns the task that checks the snapshotter. A snapshotter that is down counts as such from this call on.
pub fn watch_snapshotter(services: Arc<Services>) -> impl Future<Output = ()> {
    let marker = snapshotter_marker(&services.config);
    if services.config.role == Role::Node {
        services.cluster.starts.recall(&marker);
    }
    async move { services.cluster.starts.watch(marker, &services.metrics).await }
}

/// Why this node cannot start containers now, if it has had a snapshotter.
pub fn snapshotter_problem(services: &Services) -> Option<String> {
    let outage = services.cluster.starts.outage()?;
    Some(format!("{}, so containers cannot start on this node", outage.cause))
}

/// The snapshotter's problem is not part of `/healthy`, because a restart of the peer does not repair it.
pub fn unhealthy(services: &Services) -> String {
    let outage = services.cluster.starts.outage();
    let has_lasted = outage.is_some_and(|outage| outage.since.elapsed() >= SNAPSHOTTER_GRACE);
    let problems = [snapshotter_problem(services).filter(|_| has_lasted), services.health.check().err()];
    problems.into_iter().flatten().collect::<Vec<_>>().join("\n")
}

/// Never waits for the store: a heartbeat carries them.
pub fn vitals(services: &Services) -> Vitals {
    let metrics = &services.metrics;
    let from = |source| metrics.received_bytes.get(&BySource { source }).map_or(0, |bytes| bytes.get());
    // This count has the bytes that were discarded too, such as those before a range at an origin without ranges.
    let sent_by_origins = services.origin.stats().iter().map(|host| host.bytes).sum();
    let doubted = services.trust.doubted_seeds().into_iter().next();
    Vitals {
        version: DAEMON.version.to_owned(),
        traffic: Some(Traffic {
            origin_bytes: from(Source::origin).max(sent_by_origins),
            seed_bytes: from(Source::seed),
            node_bytes: from(Source::node),
            uploaded_bytes: metrics.uploaded_bytes.get(),
            cross_zone_bytes: metrics.cross_zone_bytes.get(),
            plain_pull_bytes: metrics.plain_pull_bytes.get(),
        }),
        store_bytes: metrics.store_bytes.get(),
        store_limit_bytes: metrics.store_limit_bytes.get(),
        waiting_reads: metrics.waiting_reads.get().try_into().unwrap_or(0),
        unhealthy: unhealthy(services),
        untrusted_seed: doubted.map(|(_, address)| address).unwrap_or_default(),
        damaged_chunks: metrics.damaged_chunks.get(),
        images_at_risk: RiskView::summary(&RiskView::all(&services.engine.completer)).unwrap_or_default(),
        images_not_shared: not_shared(&services.engine.opener.unshared().list()),
        cold_starts: services.cluster.starts.cold(),
        platform: Platform::own().to_string(),
        labels: services.config.labels.iter().map(|(key, value)| format!("{key}={value}")).collect(),
        wants_blobs: services.wants_blobs(),
    }
}

pub async fn report(services: &Arc<Services>) -> Report {
    let shared = services.clone();
    let (stored, starts) =
        tokio::join!(tokio::task::spawn_blocking(move || of_store(&shared)), services.cluster.starts.ask());
    let parents = services.metrics.tally.parents();
    let parents = parents.iter().map(|parent| &*parent.address).collect::<Vec<_>>().join(" ");
    Report { parents, starts: starts.unwrap_or_default(), ..stored.unwrap_or_default() }
}

fn of_store(services: &Services) -> Report {
    let all = services.engine.cache.outlook();
    let tasks: Vec<_> =
        all.iter().take(Report::MAX_TASKS).map(|(task, tenure)| describe(services, task, *tenure)).collect();
    let doctor = File::open(doctor_file(&services.config))
        .and_then(|file| std::io::read_to_string(file.take(MAX_DOCTOR_BYTES)))
        .unwrap_or_default();
    let listed: u64 = tasks.iter().map(Task::kept_bytes).sum();
    let other_bytes = Some(services.engine.cache.usage().kept_bytes.saturating_sub(listed));
    Report { tasks, task_count: all.len() as u64, doctor, other_bytes, ..Report::default() }
}

fn describe(services: &Services, task: &StoredTask, tenure: Tenure) -> Task {
    let content = task.reference();
    let name = match content.is_verbatim() {
        false => format!("{}/{}", content.host(), content.repository()),
        // A path may be all that protects a file.
        true => {
            content.host().parse::<http::uri::Authority>().map(|at| at.host().to_owned()).unwrap_or_default()
        }
    };
    let present = std::cmp::max_by_key(task.readable(), task.shareable(), |bits| bits.count());
    let received = services.metrics.tally.of(task.digest());
    let (kept, room_bytes, pinned_until) = match tenure {
        Tenure::Mounted => ("mounted", None, None),
        Tenure::Pinned => ("pinned", None, None),
        Tenure::PinnedUntil(end) => ("pinned", None, Some(end)),
        Tenure::KeptUntil(end) => ("preheated", None, Some(end)),
        Tenure::Image => ("image", None, None),
        Tenure::Cached { room_bytes } => ("cached", Some(room_bytes), None),
    };
    Task {
        id: task.digest().to_string(),
        is_layer: !content.is_verbatim(),
        name: name.chars().take(MAX_TEXT_CHARS).collect(),
        bytes: task.content_bytes(),
        pieces: task.chunk_count(),
        pieces_present: task.summary().pieces_present,
        strip: strip(present.len(), |piece| present.get(piece)),
        traffic: received.map(|of| Traffic {
            origin_bytes: of.origin_bytes,
            seed_bytes: of.seed_bytes,
            node_bytes: of.node_bytes,
            ..Traffic::default()
        }),
        kept: kept.to_owned(),
        idle_seconds: task.summary().idle.unwrap_or_default().as_secs(),
        room_bytes,
        pinned_until,
        kept_bytes: Some(task.kept_bytes()),
    }
}

/// `all` has repositories with a seed's failure, the latest first.
fn not_shared(all: &[(String, String)]) -> String {
    let [(repository, cause), others @ ..] = all else { return String::new() };
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    let cause: String = cause.chars().filter(|letter| !letter.is_control()).take(MAX_TEXT_CHARS).collect();
    format!("{repository}{more}: the seed failed with \"{cause}\"")
}

fn strip(pieces: u32, is_present: impl Fn(u32) -> bool) -> Vec<u8> {
    let stretches = u64::from(pieces.min(Report::STRETCHES));
    let start = |stretch: u64| (stretch * u64::from(pieces) / stretches) as u32;
    let percent = |pieces: std::ops::Range<u32>| {
        pieces.clone().filter(|piece| is_present(*piece)).count() * 100 / pieces.len()
    };
    (0..stretches).map(|stretch| percent(start(stretch)..start(stretch + 1)) as u8).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_strip_is_full_only_where_no_piece_is_missing() {
        assert!(strip(0, |_| true).is_empty());
        assert_eq!(strip(3, |piece| piece != 1), [100, 0, 100]);
        assert_eq!(strip(100_001, |piece| piece != 100_000)[62..], [100, 99]);
    }
}
