//! The layers of this node's images, as the peer needs to know them: it keeps them, and downloads what it lacks of them.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use d7y_peer_client::{ClientError, LocalClient};
use d7y_proto::local::Reason;
use d7y_types::{Format, LayerRef, Sha256Digest};

use crate::meta::{Filters, Store};

/// The lazy layers of all snapshots, by task.
pub fn by_task(store: &Store) -> HashMap<Sha256Digest, LayerRef> {
    let rows = store.list(&Filters::default());
    rows.iter().filter_map(|row| row.remote.as_ref()).map(|it| (it.layer.task(), it.layer.clone())).collect()
}

pub async fn send(
    peer: &LocalClient,
    store: &Store,
    tasks: BTreeSet<Sha256Digest>,
    deadline: Duration,
) -> Result<(), ClientError> {
    // The data of a Nydus blob belongs to the bootstrap above it.
    let is_readable = |layer: &LayerRef| tasks.contains(&layer.task()) && layer.format != Format::NydusBlob;
    let readable: Vec<_> = by_task(store).into_values().filter(is_readable).collect();
    match peer.set_image_layers(tasks, &readable, deadline).await {
        // An older peer does not know the request.
        Err(ClientError::Refused { reason: Reason::Invalid, .. }) => Ok(()),
        sent => sent,
    }
}
