use anyhow::{Result, bail};
use d7y_command::table::{Table, amount, percent, short};
use d7y_peer::status::{LayerView, StatusView};
use d7y_snapshotter::report::images::ImageView;
use d7y_snapshotter::report::left::LeftView;
use serde::Serialize;

use crate::image_name::Known;
use crate::names::Names;

/// One image, each of its layers as far as the peer knows it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    pub reference: String,
    pub manifest: String,
    /// The image's names in containerd. Read only when the reference has no tag, or a name was not found.
    pub tags: Vec<String>,
    pub containers: Vec<String>,
    /// The part of the image's data that is on this node, from 0 to 1. It is 1 only for a complete image.
    pub present: f64,
    /// The reason why the image is not becoming complete, if its download is stuck.
    pub at_risk: Option<String>,
    /// containerd does not have all blobs yet, which `save`, `tag`, `commit` and `push` need.
    pub awaits_blobs: bool,
    pub layers: Vec<LayerStatus>,
    /// What containerd pulled of it because d7y could not supply it; the layers above go with it.
    pub left: Vec<LeftView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LayerStatus {
    pub digest: String,
    format: String,
    #[serde(skip)]
    blob_bytes: u64,
    pub mounted: bool,
    /// What the kernel asked of it since the snapshotter started.
    pub read_bytes: u64,
    /// Nothing of a layer is known until its index is here.
    pub peer: Option<LayerView>,
}

/// Those that are meant, of the layers that were left to containerd.
pub fn left(all: Vec<LeftView>, name: &str, names: &Names) -> Vec<LeftView> {
    all.into_iter().filter(|left| names.image(&left.reference, &left.manifest).is_meant_by(name)).collect()
}

/// One line for each layer that was left to containerd.
pub fn left_text(left: &[LeftView]) -> String {
    let line = |left: &LeftView| {
        let layer = left.layer.as_deref().map_or_else(|| "a layer".to_owned(), short);
        format!(
            "not lazy, so downloaded by containerd: {layer} and the layers above it ({}): {}\n",
            left.outcome, left.why
        )
    };
    left.iter().map(line).collect()
}

/// The one image that is meant.
pub fn find<'a>(images: &'a [ImageView], name: &str, names: &Names) -> Result<&'a ImageView> {
    let exact = images.iter().find(|image| image.reference == name || image.manifest == name);
    if let Some(exact) = exact {
        return Ok(exact);
    }
    let meant =
        Vec::from_iter(images.iter().filter(|it| names.image(&it.reference, &it.manifest).is_meant_by(name)));
    let list = |images: &[&ImageView]| {
        let line = |it: &&ImageView| {
            format!("\n  {} {}", names.image(&it.reference, &it.manifest).shown(), it.manifest)
        };
        images.iter().map(line).collect::<String>() + &names.hint()
    };
    match meant.as_slice() {
        [one] => Ok(one),
        [] if images.is_empty() => bail!("this node has no lazy image"),
        [] => bail!(
            "no lazy image matches {name:?}; this node has:{}",
            list(&images.iter().collect::<Vec<_>>())
        ),
        many => {
            bail!("{name:?} matches several images; add a tag, or use the start of a digest:{}", list(many))
        }
    }
}

impl Status {
    pub fn of(image: &ImageView, peer: &StatusView, names: &Names) -> Self {
        let layers: Vec<_> = image
            .layers
            .iter()
            .map(|layer| LayerStatus {
                digest: layer.digest.clone(),
                format: layer.format.clone(),
                blob_bytes: layer.blob_bytes,
                mounted: layer.mounted,
                read_bytes: layer.read_bytes,
                peer: peer.layers.iter().find(|known| known.digest == layer.digest).cloned(),
            })
            .collect();
        let risk = peer.layers_at_risk.iter().find(|risk| layers.iter().any(|it| it.digest == risk.digest));
        Self {
            reference: image.reference.clone(),
            manifest: image.manifest.clone(),
            tags: names.tags(&image.manifest).to_vec(),
            containers: image.containers.clone(),
            present: present(&layers),
            awaits_blobs: image.layers.iter().any(|layer| layer.awaits_blob),
            at_risk: risk.map(|risk| risk.cause.clone()),
            layers,
            left: Vec::new(),
        }
    }

    pub fn name(&self) -> String {
        Known { reference: &self.reference, manifest: &self.manifest, tags: &self.tags }.shown()
    }

    /// One line if the image is at risk, one if it is being verified, and one if its blobs are still missing.
    pub fn warnings(&self) -> String {
        let name = self.name();
        let risk = self
            .at_risk
            .iter()
            .map(|cause| format!("at risk: {name} cannot be downloaded completely: {cause}\n"));
        let blobs = format!(
            "no blobs yet: saving or pushing {name} needs a download; `d7y image fetch` waits for it\n"
        );
        let is_unverified =
            self.layers.iter().flat_map(|layer| &layer.peer).any(|it| it.chunks_unverified > 0);
        let unverified = format!(
            "not verified yet: {name} has data from before a restart, which counts as present once it is verified\n"
        );
        risk.chain(is_unverified.then_some(unverified)).chain(self.awaits_blobs.then_some(blobs)).collect()
    }

    pub fn text(&self) -> String {
        let mut table = Table::new([
            "LAYER",
            "SIZE",
            "PRESENT",
            "MOUNTED",
            "READ",
            "FROM ORIGIN",
            "FROM SEEDS",
            "FROM NODES",
            "REUSED",
            "FORMAT",
        ]);
        for layer in &self.layers {
            let mounted = if layer.mounted { "yes" } else { "no" }.to_owned();
            let unknown = || "-".to_owned();
            let known = layer.peer.as_ref();
            let bytes = |of: fn(&LayerView) -> u64| known.map_or_else(unknown, |layer| amount(of(layer)));
            table.row([
                short(&layer.digest),
                bytes(|layer| layer.device_bytes),
                known.map_or_else(|| "no index".to_owned(), |layer| percent(share(layer))),
                mounted,
                amount(layer.read_bytes),
                bytes(|layer| layer.origin_bytes),
                bytes(|layer| layer.seed_bytes),
                bytes(|layer| layer.node_bytes),
                bytes(|layer| layer.reused_bytes),
                layer.format.clone(),
            ]);
        }
        let containers = match self.containers.as_slice() {
            [] => "none".to_owned(),
            some => some.join(", "),
        };
        format!(
            "{}\n{}\n{} of its data is on this node; containers: {containers}\n{}{}\n{}\nREAD counts the bytes that \
             the kernel requested since the snapshotter started, without page cache hits and direct \
             mounts.\nFROM counts the bytes transferred since the peer started. REUSED counts the bytes \
             taken from other layers on this node.\n",
            self.name(),
            self.manifest,
            percent(self.present),
            self.warnings(),
            left_text(&self.left),
            table.text()
        )
    }
}

/// A layer without an index counts as absent, with the size of its blob.
fn present(layers: &[LayerStatus]) -> f64 {
    let (here, all) = layers.iter().fold((0.0, 0.0), |(here, all), layer| {
        let (bytes, share) =
            layer.peer.as_ref().map_or((layer.blob_bytes, 0.0), |it| (it.device_bytes, share(it)));
        let bytes = bytes.max(1) as f64;
        (here + bytes * share, all + bytes)
    });
    if all > 0.0 { here / all } else { 0.0 }
}

/// A layer without file data has no chunks, and is complete.
pub fn share(layer: &LayerView) -> f64 {
    if layer.chunks == 0 { 1.0 } else { f64::from(layer.chunks_present) / f64::from(layer.chunks) }
}
