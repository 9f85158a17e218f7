//! `d7y image convert`: an image with the same files, in layers of another format.

use std::io::{self, Read, Write};

use anyhow::{Context, Result, ensure};
use d7y_image::{ImageUuid, Tree, layer_tree, write_image_head};
use d7y_origin::image::{Image, ImageName, Version};
use d7y_types::{Format, LayerRef, Sha256Digest};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::registry::Registry;
use crate::status::table::{amount, short};

/// Of a converted layer, compressed. It is held in memory, and pushed in one request.
const MAX_LAYER_BYTES: usize = 2 << 30;
const EROFS_ZSTD: &str = "application/vnd.erofs.layer.v1+zstd";

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum TargetFormat {
    /// Native EROFS layers, for containerd 2.3 and later
    Erofs,
}

/// Says the digest of the new manifest.
pub fn to_erofs(
    registry: &Registry,
    source: &ImageName,
    image: &Image,
    target: &ImageName,
) -> Result<Sha256Digest> {
    let Registry { origin, runtime } = registry;
    ensure!(matches!(target.version, Version::Tag(_)), "{target} has a digest; give the new image a tag");
    ensure!(
        source != target,
        "{target} would be replaced, with all its platforms; give the new image another tag"
    );
    ensure!(
        image.layers.iter().all(|layer| layer.format.unpacks() || layer.format == Format::Erofs),
        "{source} has layers that are neither tar nor EROFS; convert the image that it was made of"
    );
    let mut config: Value = serde_json::from_slice(&runtime.block_on(origin.config_of(source, image))?)?;
    let not_pushed = || format!("cannot push to {target}");
    let (mut trees, mut descriptors, mut diff_ids) = (Vec::new(), Vec::new(), Vec::new());
    for layer in &image.layers {
        let (tree, Packed { diff_id, blob }) =
            convert(registry, layer, &trees).with_context(|| format!("layer {}", layer.digest))?;
        let diff_id = Sha256Digest(diff_id.finalize().into());
        let (pushed, _) = runtime.block_on(origin.push_missing(target, blob)).with_context(not_pushed)?;
        let (before, after) = (layer.digest.to_string(), pushed.digest.to_string());
        eprintln!("{} {} -> {} {}", short(&before), amount(layer.size), short(&after), amount(pushed.bytes));
        descriptors.push(json!({ "mediaType": EROFS_ZSTD, "digest": pushed.digest, "size": pushed.bytes }));
        diff_ids.push(diff_id);
        trees.push(tree);
    }
    *config.pointer_mut("/rootfs/diff_ids").context("its config names no layers")? = json!(diff_ids);
    runtime
        .block_on(origin.push_image(target, config.to_string().into(), descriptors))
        .with_context(not_pushed)
}

/// An EROFS image, compressed.
struct Packed {
    diff_id: Sha256,
    blob: Vec<u8>,
}

/// `below` has the trees of the layers before it. EROFS cannot leave a directory's attributes to them, as a tar can.
fn convert(registry: &Registry, layer: &LayerRef, below: &[Tree]) -> Result<(Tree, Packed)> {
    let device = tempfile::tempfile().context("cannot make a file in $TMPDIR")?;
    let index = registry.read_whole(layer, Some(&device))?;
    device.set_len(index.device_bytes())?;
    let mut tree = layer_tree(&index)?;
    tree.inherit_implied(&below.iter().rev().collect::<Vec<_>>());
    let head = write_image_head(&tree, ImageUuid::derived(layer.diff_id, layer.diff_id, None))?;
    let mut image = io::Cursor::new(head).chain(device);
    let (mut diff_id, mut part) = (Sha256::new(), vec![0; 1 << 20]);
    let mut blob = zstd::Encoder::new(Vec::new(), zstd::DEFAULT_COMPRESSION_LEVEL)?;
    while let bytes @ 1.. = image.read(&mut part)? {
        diff_id.update(&part[..bytes]);
        blob.write_all(&part[..bytes])?;
        ensure!(
            blob.get_ref().len() <= MAX_LAYER_BYTES,
            "it has more than 2 GiB; use `ctr images convert --erofs`"
        );
    }
    Ok((tree, Packed { diff_id, blob: blob.finish()? }))
}
