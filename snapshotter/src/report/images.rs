//! `GET /images`: the lazy images of this node and who uses them, for `d7y status`.

use std::collections::{BTreeMap, HashSet};

use d7y_types::LayerRef;
use serde::{Deserialize, Serialize};

use crate::images::blobs::AwaitedBlobs;
use crate::keys::is_container;
use crate::layers::Layers;
use crate::meta::{Filters, Kind, Store, visible};

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImageView {
    pub reference: String,
    /// Digest of the manifest.
    pub manifest: String,
    /// containerd's keys of the containers that stand on it.
    pub containers: Vec<String>,
    /// The lowest first.
    pub layers: Vec<ImageLayerView>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImageLayerView {
    /// Of its task, `sha256:...`.
    pub digest: String,
    /// `tar`, `estargz`, `zstd:chunked`, `soci`, `nydus` or `erofs`.
    pub format: String,
    /// The size of its blob in the registry.
    pub blob_bytes: u64,
    /// Its blob is on the way to containerd's content store.
    pub awaits_blob: bool,
    pub mounted: bool,
    /// What the kernel asked of it through FUSE since the snapshotter started, in bytes. Neither the page cache nor a
    /// direct mount asks.
    pub read_bytes: u64,
}

/// An image is known by its topmost layer; layers below may be shared, and keep the name of whoever brought them first.
pub(crate) fn view(store: &Store, layers: &Layers, awaited: &AwaitedBlobs) -> Vec<ImageView> {
    let rows = store.list(&Filters::default());
    let below: HashSet<&str> =
        rows.iter().filter(|row| row.remote.is_some()).map(|row| row.parent.as_str()).collect();
    let mounted = layers.mounted();
    let mut images = BTreeMap::new();
    for row in &rows {
        if row.remote.is_some() && !below.contains(row.name.as_str()) {
            images.entry(row.name.clone()).or_insert_with(Vec::new);
        }
        let holds_container = row.kind == Kind::Active && is_container(&row.name);
        if holds_container && let Some(image) = topmost_remote(store, &row.name) {
            images.entry(image).or_insert_with(Vec::new).push(row.name.clone());
        }
    }
    let layer_view = |layer: &LayerRef| ImageLayerView {
        digest: layer.task().to_string(),
        format: layer.format.to_string(),
        blob_bytes: layer.size,
        awaits_blob: awaited.has(layer.digest),
        mounted: mounted.contains(&layer.task()),
        read_bytes: layers.read_bytes(layer.task()),
    };
    let image_view = |(top, containers): (String, Vec<String>)| {
        let chain = store.chain(&top).ok()?;
        let remotes = visible(&chain).iter().rev().filter_map(|row| row.remote.as_ref());
        let (top, layers) =
            (chain.first()?.remote.as_ref()?, remotes.map(|it| layer_view(&it.layer)).collect());
        Some(ImageView {
            reference: top.reference.clone(),
            manifest: top.manifest.to_string(),
            containers,
            layers,
        })
    };
    images.into_iter().filter_map(image_view).collect()
}

fn topmost_remote(store: &Store, name: &str) -> Option<String> {
    let chain = store.chain(name).ok()?;
    chain.iter().find(|row| row.remote.is_some()).map(|row| row.name.clone())
}
