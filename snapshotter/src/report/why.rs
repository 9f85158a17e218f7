//! `GET /starts`: the last starts as timelines, for `d7y why`; the same by way of the peer for the console.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use d7y_chassis::Health;
use d7y_peer_client::LinkState;
use d7y_types::Sha256Digest;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::layers::starts::{Pull, Reads, Start, Starts, Step, Wait, What};
use crate::layers::{Backing, Layers};
use crate::metrics::source_name;
use crate::parts::Parts;
use crate::volumes::{Records, VolumeView};

/// A container started this long after the last Prepare of its image was pulled for; time counts from the pull.
const SAME_RUN: Duration = Duration::from_secs(60);
/// The deadline of an offer, and the pause after one that has failed.
const OFFER_EVERY: Duration = Duration::from_secs(5);
/// After the peer has closed the socket. The peer counts the snapshotter as down until the next offer.
const OFFER_AGAIN: Duration = Duration::from_millis(100);
/// The peer's health check; any other byte asks for the starts.
const ASK_FOR_HEALTH: u8 = 1;
/// So that they fit into a message to the scheduler.
const STARTS_OFFERED: usize = 16;

/// Times are milliseconds since the first Prepare that belongs to the start.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StartView {
    /// containerd's key of the container's snapshot: `namespace/number/name`.
    pub container: String,
    pub image: String,
    pub manifest: String,
    pub unix_ms: u64,
    pub steps: Vec<StepView>,
    pub reads: ReadsView,
    /// For a container in a virtual machine: `share`, `disk` or `layerDisk`. It is `share` after a fallback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rootfs: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StepView {
    pub what: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layer: Option<String>,
    pub at_ms: f64,
    pub took_ms: f64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// Reads that had to wait for the peer; what was on the node is not counted.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReadsView {
    pub missed: u64,
    pub failed: u64,
    pub waited_ms: f64,
    pub first_at_ms: Option<f64>,
    pub last_at_ms: Option<f64>,
    pub by_source: Vec<BySourceView>,
    pub slowest: Vec<WaitView>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BySourceView {
    pub source: String,
    pub reads: u64,
    pub bytes: u64,
    pub waited_ms: f64,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WaitView {
    pub layer: String,
    /// The file, as its layer names it; absent where the layer is mounted no more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    pub device_offset: u64,
    pub bytes: u64,
    pub at_ms: f64,
    pub took_ms: f64,
    pub source: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub parent: String,
    /// The read's ID in the logs of the daemons that served it.
    pub request_id: String,
    pub failed: bool,
}

/// What is remembered, the last start first. Reads the bootstraps of layers whose files are to be named: blocks.
pub fn view(starts: &Starts, layers: &Layers) -> Vec<StartView> {
    views(starts.all(), layers, &mut Names::new())
}

/// Of the files at offsets of layers' devices.
type Names = HashMap<(Sha256Digest, u64), Option<String>>;

/// Reads each bootstrap once, and only for names that were not needed the last time.
fn views(starts: Vec<(Start, Option<Pull>)>, layers: &Layers, names: &mut Names) -> Vec<StartView> {
    let places: HashSet<_> = starts
        .iter()
        .flat_map(|(start, _)| &start.reads.slowest)
        .map(|wait| (wait.layer, wait.range.offset))
        .collect();
    names.retain(|place, _| places.contains(place));
    let mut unnamed: HashMap<_, Vec<_>> = HashMap::new();
    for (layer, offset) in places.into_iter().filter(|place| !names.contains_key(place)) {
        unnamed.entry(layer).or_default().push(offset);
    }
    for (layer, offsets) in unnamed {
        let mut found = layers.files_at(layer, &offsets);
        // Nothing at all where the layer is not mounted just now.
        if !found.is_empty() {
            names.extend(offsets.into_iter().map(|offset| ((layer, offset), found.remove(&offset))));
        }
    }
    starts.into_iter().map(|(start, pull)| start_view(start, pull, names)).collect()
}

/// Tells the peer the last starts and the health whenever it asks, for ever.
pub(crate) async fn offer(parts: &Parts, volumes: &Records, health: &Health) {
    let mut link = parts.peer.link();
    loop {
        let _ = link.wait_for(|link| matches!(link, LinkState::Up(_))).await;
        let Ok(socket) = parts.peer.offer_starts(OFFER_EVERY).await else {
            let _ = tokio::time::timeout(OFFER_EVERY, link.changed()).await;
            continue;
        };
        if let Err(error) = answer(socket, parts, volumes, health).await {
            tracing::debug!(%error, "the connection on which d7y-peer collects container start times ended");
        }
        tokio::time::sleep(OFFER_AGAIN).await;
    }
}

async fn reply(socket: &mut UnixStream, bytes: &[u8]) -> io::Result<()> {
    socket.write_u32(bytes.len() as u32).await?;
    socket.write_all(bytes).await
}

async fn answer(mut socket: UnixStream, parts: &Parts, volumes: &Records, health: &Health) -> io::Result<()> {
    let mut names = Names::new();
    loop {
        if socket.read_u8().await? == ASK_FOR_HEALTH {
            reply(&mut socket, health.check_process().err().unwrap_or_default().as_bytes()).await?;
            continue;
        }
        let (mut last, mut known) = (parts.starts.all(), std::mem::take(&mut names));
        last.truncate(STARTS_OFFERED);
        let (layers, volumes) = (Arc::clone(&parts.layers), volumes.clone());
        let describe = move || {
            let mut all = views(last, &layers, &mut known);
            all.extend(volumes.views().iter().take(STARTS_OFFERED).map(StartView::from));
            all.sort_by_key(|start| std::cmp::Reverse(start.unix_ms));
            (all, known)
        };
        let (views, known) = tokio::task::spawn_blocking(describe).await?;
        names = known;
        reply(&mut socket, &serde_json::to_vec(&views)?).await?;
    }
}

/// The console shows a pod's model volume as it shows the start of a container.
impl From<&VolumeView> for StartView {
    fn from(volume: &VolumeView) -> Self {
        let (progress, mounted) =
            (volume.progress.clone().unwrap_or_default(), volume.mounted_ms.unwrap_or_default());
        let step = |what: &str, from: u64, to: u64, detail| StepView {
            what: what.to_owned(),
            layer: None,
            at_ms: from as f64,
            took_ms: to.saturating_sub(from) as f64,
            detail,
        };
        let state = format!("{}, {}", progress.summary(), volume.state());
        Self {
            container: format!("volume/{}/{}", volume.pod.namespace, volume.pod.name),
            image: volume.source.clone(),
            manifest: String::new(),
            unix_ms: volume.unix_ms,
            steps: vec![
                step("resolve", 0, mounted, format!("{} files", progress.files)),
                step("mount", mounted, volume.published_ms.unwrap_or_default(), state),
            ],
            reads: ReadsView {
                missed: progress.waited_reads,
                failed: progress.failed_reads,
                waited_ms: progress.waited_ms,
                first_at_ms: None,
                last_at_ms: None,
                by_source: Vec::new(),
                slowest: Vec::new(),
            },
            rootfs: None,
        }
    }
}

fn start_view(start: Start, pull: Option<Pull>, names: &Names) -> StartView {
    let pull = pull.filter(|pull| {
        let end = pull.steps.last().map_or(pull.began, |step| step.began + step.took);
        pull.began <= start.began && start.began < end + SAME_RUN
    });
    let zero = pull.as_ref().map_or(start.began, |pull| pull.began);
    let steps = pull.iter().flat_map(|pull| &pull.steps).chain(&start.steps);
    StartView {
        unix_ms: start.at.duration_since(UNIX_EPOCH).map_or(0, |at| at.as_millis() as u64),
        steps: steps.map(|step| step_view(step, zero)).collect(),
        reads: reads_view(&start.reads, zero, names),
        rootfs: start.rootfs.map(|rootfs| rootfs.to_string()),
        container: start.container,
        image: start.reference,
        manifest: start.manifest.to_string(),
    }
}

pub(super) fn named(what: &What) -> (&'static str, String) {
    match what {
        What::Resolve => ("resolve", String::new()),
        What::Announce { has_trace: true } => {
            ("announce", "the image's read order is known and is prefetched".into())
        }
        What::Announce { has_trace: false } => {
            ("announce", "the image's read order is not recorded yet".into())
        }
        What::Index => ("index", String::new()),
        What::Download => ("download", "waiting for the data that the pod needs before its start".into()),
        What::Mount { backing: Backing::Served } => ("mount", "served".into()),
        What::Mount { backing: Backing::Direct } => ("mount", "direct".into()),
        What::Failed(why) => ("failed", why.clone()),
    }
}

fn step_view(step: &Step, zero: Instant) -> StepView {
    let (what, detail) = named(&step.what);
    let layer = step.layer.map(|layer| layer.to_string());
    StepView { what: what.into(), layer, at_ms: since(zero, step.began), took_ms: ms(step.took), detail }
}

fn reads_view(reads: &Reads, zero: Instant, names: &Names) -> ReadsView {
    let by_source = reads.by_source.iter().map(|by| BySourceView {
        source: source_name(by.source).into(),
        reads: by.reads,
        bytes: by.bytes,
        waited_ms: ms(by.waited),
    });
    let wait_view = |wait: &Wait| WaitView {
        layer: wait.layer.to_string(),
        path: names.get(&(wait.layer, wait.range.offset)).cloned().flatten(),
        device_offset: wait.range.offset,
        bytes: wait.range.length,
        at_ms: since(zero, wait.began),
        took_ms: ms(wait.took),
        source: source_name(wait.source).into(),
        parent: wait.parent.clone(),
        request_id: wait.request.to_string(),
        failed: wait.failed,
    };
    ReadsView {
        missed: reads.missed,
        failed: reads.failed,
        waited_ms: ms(reads.waited),
        first_at_ms: reads.first.map(|at| since(zero, at)),
        last_at_ms: reads.last.map(|at| since(zero, at)),
        by_source: by_source.collect(),
        slowest: reads.slowest.iter().map(wait_view).collect(),
    }
}

fn since(zero: Instant, at: Instant) -> f64 {
    ms(at.saturating_duration_since(zero))
}

/// To a tenth.
fn ms(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 10_000.0).round() / 10.0
}
