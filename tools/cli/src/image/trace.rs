//! The access trace that `d7y image index --trace` publishes. It comes from this host's peer.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use d7y_image::LayerTrace;
use d7y_proto::local::RecordTrace;
use d7y_types::{LayerRef, Sha256Digest};

use crate::node_peer::{self, NodePeer};

/// The snapshotter sends a recording within half of this time of any new read.
const SENT_WITHIN: Duration = Duration::from_secs(6);
/// A container that keeps reading is not waited for longer than this many times.
const MAX_WAITS: usize = 10;
const DEADLINE: Duration = Duration::from_secs(10);

/// Waits until the image's trace has stopped growing.
pub async fn recorded(peer: &NodePeer, manifest: Sha256Digest) -> Result<RecordTrace> {
    let client = node_peer::connect(&peer.config()?.local.socket).await;
    let client = client.map_err(|why| anyhow!("{why}; --trace needs a d7y node that has run the image"))?;
    let get = async || client.trace(manifest, DEADLINE).await.context("cannot get the trace from d7y-peer");
    let mut trace = get().await?;
    for _ in 0..MAX_WAITS {
        tokio::time::sleep(SENT_WITHIN).await;
        if std::mem::replace(&mut trace, get().await?) == trace {
            break;
        }
    }
    ensure!(
        !trace.runs.is_empty(),
        "this host has no access trace of {manifest}; pull the image from its registry and run it with the d7y snapshotter first"
    );
    Ok(trace)
}

pub fn of_layer(trace: &RecordTrace, layer: &LayerRef) -> LayerTrace {
    let runs = trace.runs.iter().filter(|run| run.layer == layer.task().0);
    let chunks = runs.flat_map(|run| run.first_chunk..run.first_chunk.saturating_add(run.chunks));
    LayerTrace { chunks: chunks.collect(), start_ms: trace.start_ms }
}
