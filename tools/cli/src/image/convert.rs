//! `d7y image convert`: an image with the same files, in layers of another format.

use std::fs::File;
use std::io::{self, BufWriter, Read};

use anyhow::{Context, Result, ensure};
use d7y_command::table::{amount, short};
use d7y_image::{
    EstargzLayer, Hashed, ImageUuid, RafsImage, Tree, layer_tree, write_estargz, write_image_head,
};
use d7y_origin::image::{Image, ImageName, Pushed, Version};
use d7y_types::{Format, LayerRef, Sha256Digest};
use serde_json::{Value, json};

use super::registry::Registry;
use super::source::Source;

const IMAGE_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const TAR_GZIP: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
const BUFFER_BYTES: usize = 1 << 20;

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum TargetFormat {
    /// Native EROFS layers, for containerd 2.3 and later
    Erofs,
    /// Gzip-compressed tar layers that every runtime can unpack, and that d7y and stargz-snapshotter read on demand
    Estargz,
    /// RAFS version 6, which only d7y and nydusd can read; both read it on demand
    Nydus,
}

/// Says the digest of the new manifest.
pub fn convert(
    registry: &Registry,
    source: &ImageName,
    image: &Image,
    target: &ImageName,
    format: TargetFormat,
) -> Result<Sha256Digest> {
    let Registry { origin, runtime } = registry;
    ensure!(matches!(target.version, Version::Tag(_)), "{target} has a digest; give the new image a tag");
    ensure!(
        source != target,
        "{target} would be replaced, with all its platforms; give the new image another tag"
    );
    ensure!(
        image.layers.iter().all(|layer| layer.format.unpacks() || layer.format == Format::Erofs),
        "{source} has layers that are neither tar nor EROFS; convert the original image instead"
    );
    ensure!(
        image.other_blobs == 0,
        "{source} lists blobs that are not layers, which the conversion would lose; convert an image without such blobs"
    );
    let mut config: Value =
        serde_json::from_slice(image.documents.last().context("the image has no config")?)?;
    let mut converter = match format {
        TargetFormat::Erofs => LayerConverter::Erofs(Vec::new()),
        TargetFormat::Estargz => LayerConverter::Estargz,
        TargetFormat::Nydus => LayerConverter::Nydus(RafsImage::default()),
    };
    let mut new = NewImage { registry, target, descriptors: Vec::new(), diff_ids: Vec::new() };
    for layer in &image.layers {
        let was = format!("{} {}", short(&layer.digest.to_string()), amount(layer.size));
        new.add(&was, |blob| converter.layer(registry, layer, blob))
            .with_context(|| format!("layer {}", layer.digest))?;
    }
    if let LayerConverter::Nydus(rafs) = converter {
        new.add("bootstrap", |blob| Ok(Some(NewLayer::nydus_bootstrap(rafs.finish(blob)?))))?;
        tell_history_anew(&mut config, new.diff_ids.len());
    }
    *config.pointer_mut("/rootfs/diff_ids").context("the image's config lists no layers")? =
        json!(new.diff_ids);
    let publisher = origin.publisher();
    let pushing = publisher.push_manifest(target, IMAGE_CONFIG, config.to_string().into(), new.descriptors);
    runtime.block_on(pushing).with_context(|| not_pushed(target))
}

/// A blob on its way into a file of `$TMPDIR`.
type Spool = Hashed<BufWriter<File>>;

/// The writer of a format, with what it keeps of the layers so far.
enum LayerConverter {
    /// Their trees: EROFS cannot leave a directory's attributes to them, as a tar can.
    Erofs(Vec<Tree>),
    Estargz,
    Nydus(RafsImage),
}

impl LayerConverter {
    /// Gives nothing where the layer needs no blob of its own.
    fn layer(&mut self, registry: &Registry, layer: &LayerRef, blob: &mut Spool) -> Result<Option<NewLayer>> {
        let device = scratch()?;
        let index = registry.read_whole(layer, Some(&device))?;
        device.set_len(index.device_bytes())?;
        let mut tree = layer_tree(&index)?;
        Ok(match self {
            Self::Erofs(below) => {
                tree.inherit_implied(&below.iter().rev().collect::<Vec<_>>());
                let head = write_image_head(&tree, ImageUuid::derived(layer.diff_id, layer.diff_id, None))?;
                below.push(tree);
                let mut image = Hashed::new(zstd::Encoder::new(blob, zstd::DEFAULT_COMPRESSION_LEVEL)?);
                let plain = io::Cursor::new(head).chain(device);
                io::copy(&mut io::BufReader::with_capacity(BUFFER_BYTES, plain), &mut image)?;
                let diff_id = image.digest();
                image.into_inner().finish()?;
                Some(NewLayer::erofs(diff_id))
            }
            Self::Estargz => Some(NewLayer::estargz(write_estargz(&tree, &device, blob)?)),
            Self::Nydus(rafs) => rafs.add_layer(tree, &device, blob)?.map(NewLayer::nydus_blob),
        })
    }
}

/// A layer as config and manifest tell of it, without its blob's digest and size.
struct NewLayer {
    diff_id: Sha256Digest,
    descriptor: Value,
}

impl NewLayer {
    fn erofs(diff_id: Sha256Digest) -> Self {
        Self { diff_id, descriptor: json!({ "mediaType": "application/vnd.erofs.layer.v1+zstd" }) }
    }

    fn estargz(EstargzLayer { diff_id, toc, tar_bytes }: EstargzLayer) -> Self {
        let annotations = json!({
            "containerd.io/snapshot/stargz/toc.digest": toc,
            "io.containers.estargz.uncompressed-size": tar_bytes.to_string(),
        });
        Self { diff_id, descriptor: json!({ "mediaType": TAR_GZIP, "annotations": annotations }) }
    }

    fn nydus_blob(digest: Sha256Digest) -> Self {
        let descriptor = json!({
            "mediaType": "application/vnd.oci.image.layer.nydus.blob.v1",
            "annotations": { "containerd.io/snapshot/nydus-blob": "true" },
        });
        Self { diff_id: digest, descriptor }
    }

    fn nydus_bootstrap(diff_id: Sha256Digest) -> Self {
        let annotations = json!({
            "containerd.io/snapshot/nydus-bootstrap": "true",
            "containerd.io/snapshot/nydus-fs-version": "6",
        });
        Self { diff_id, descriptor: json!({ "mediaType": TAR_GZIP, "annotations": annotations }) }
    }
}

struct NewImage<'a> {
    registry: &'a Registry,
    target: &'a ImageName,
    descriptors: Vec<Value>,
    diff_ids: Vec<Sha256Digest>,
}

impl NewImage<'_> {
    /// Pushes what `write` writes, and says what it `was`.
    fn add(&mut self, was: &str, write: impl FnOnce(&mut Spool) -> Result<Option<NewLayer>>) -> Result<()> {
        let mut blob = Hashed::new(BufWriter::with_capacity(BUFFER_BYTES, scratch()?));
        let Some(NewLayer { diff_id, mut descriptor }) = write(&mut blob)? else {
            eprintln!("{was} -> no file content, so no blob was pushed");
            return Ok(());
        };
        let pushed = Pushed { digest: blob.digest(), bytes: blob.bytes() };
        let publisher = self.registry.origin.publisher();
        let pushing = publisher.push_missing_file(self.target, blob.into_inner().into_inner()?, pushed);
        self.registry.runtime.block_on(pushing).with_context(|| not_pushed(self.target))?;
        eprintln!("{was} -> {} {}", short(&pushed.digest.to_string()), amount(pushed.bytes));
        (descriptor["digest"], descriptor["size"]) = (json!(pushed.digest), json!(pushed.bytes));
        self.descriptors.push(descriptor);
        self.diff_ids.push(diff_id);
        Ok(())
    }
}

/// Tools expect one step of the history for each layer. The old steps stay, as steps without one.
fn tell_history_anew(config: &mut Value, layers: usize) {
    let Some(steps) = config.get_mut("history").and_then(Value::as_array_mut) else { return };
    for step in steps.iter_mut().filter_map(Value::as_object_mut) {
        step.insert("empty_layer".into(), true.into());
    }
    steps.extend(std::iter::repeat_n(json!({ "created_by": "d7y image convert" }), layers));
}

fn scratch() -> Result<File> {
    tempfile::tempfile().context("cannot create a file in $TMPDIR")
}

fn not_pushed(target: &ImageName) -> String {
    format!("cannot push to {target}")
}
