//! `d7y image index`: does once, where an image is built, what a seed does when it is first asked for a layer.

use std::io;

use anyhow::{Context, Result, anyhow, ensure};
use d7y_command::table::amount;
use d7y_image::{BuildOptions, Chunk, ChunkSink, IndexSigner, LayerIndex, Spans};
use d7y_origin::image::Pushed;
use d7y_types::{ByteRange, LayerRef, Span};

use super::registry::Registry;
use super::source::Source;

/// Of one blob of the pack. It is held in memory, and sent again whole after a failure.
const PART_BYTES: usize = 16 << 20;
const NOT_PUSHED: &str = "cannot push to the image's repository";

/// What is to become of an index that a layer has already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    Keep,
    Replace,
}

/// Says what was done.
pub fn publish(
    registry: &Registry,
    layer: &LayerRef,
    signer: &IndexSigner,
    existing: Existing,
) -> Result<String> {
    if layer.format.is_seekable() {
        let own = registry
            .metadata(layer)?
            .map_err(|why| anyhow!("{why}; index the image that it was converted from"));
        return own.map(|_| "needs no index: it has its own metadata".into());
    }
    let Registry { origin, runtime } = registry;
    if let Some((index, key)) = registry.published(layer).filter(|_| existing == Existing::Keep) {
        ensure!(
            key == hex::encode(signer.public_key()),
            "the layer's published index is signed by the key {key}; --force replaces it, which also affects clusters that trust only that key"
        );
        let probe = |digest| runtime.block_on(origin.probe(&LayerRef { digest, ..layer.clone() }));
        if index.spans.blobs.iter().all(|blob| probe(*blob).is_ok()) {
            return Ok("is already indexed".into());
        }
    }
    let mut pack = Pack { registry, layer, part: Vec::new(), pushed: Vec::new(), places: Vec::new() };
    let index = registry.build(layer, &mut pack, &BuildOptions::default())?;
    if index.pack_bytes() == 0 {
        return Ok("has no data".into());
    }
    pack.push()?;
    let (pack_bytes, blobs) = (index.pack_bytes(), pack.pushed.iter().map(|part| part.digest).collect());
    let sealed = signer.seal(&LayerIndex { spans: Spans::of_frames(blobs, pack.places), ..index })?;
    let [index, copy] = [sealed.len() as u64, pack_bytes].map(amount);
    runtime.block_on(origin.publisher().publish(layer, sealed, &pack.pushed)).context(NOT_PUSHED)?;
    Ok(format!("pushed an index of {index} and a seekable copy of {copy}"))
}

struct Pack<'a> {
    registry: &'a Registry,
    layer: &'a LayerRef,
    part: Vec<u8>,
    pushed: Vec<Pushed>,
    places: Vec<Span>,
}

impl Pack<'_> {
    fn push(&mut self) -> Result<()> {
        let publisher = self.registry.origin.publisher();
        let pushing = publisher.push_blob(self.layer, std::mem::take(&mut self.part));
        self.pushed.push(self.registry.runtime.block_on(pushing).context(NOT_PUSHED)?);
        Ok(())
    }
}

impl ChunkSink for Pack<'_> {
    fn chunk(&mut self, _: u32, _: &Chunk, frame: &[u8], _: &[u8]) -> io::Result<()> {
        if self.part.len() + frame.len() > PART_BYTES {
            self.push().map_err(io::Error::other)?;
        }
        let blob = u16::try_from(self.pushed.len()).map_err(io::Error::other)?;
        self.places.push(Span { blob, range: ByteRange::new(self.part.len() as u64, frame.len() as u64) });
        self.part.extend_from_slice(frame);
        Ok(())
    }
}
