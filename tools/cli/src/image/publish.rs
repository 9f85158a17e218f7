//! `d7y image index`: does once, where an image is built, what a seed does when it is first asked for a layer.
//!
//! The index says which ranges of the layer's own blob hold each chunk. A [`Pack`] holds a copy of the traced chunks, or of all
//! chunks if the layer cannot be read in ranges.

use std::fs::File;
use std::io::{self, BufWriter, Seek};

use anyhow::{Context, Result, anyhow, ensure};
use d7y_command::table::amount;
use d7y_image::{
    BuildOptions, Checkpoints, Chunk, ChunkSink, IndexSigner, LayerIndex, LayerTrace, SEGMENT_BYTES, Spans,
};
use d7y_origin::OriginError;
use d7y_origin::image::Pushed;
use d7y_types::{ByteRange, Format, LayerRef, Sha256Digest, Span};

use super::registry::Registry;
use super::source::{Device, Source, build};

/// Of one blob of a copy. It is held in memory, and sent again whole after a failure.
const PART_BYTES: usize = 16 << 20;
/// The statuses with which registries refuse to move an immutable tag.
const IMMUTABLE_TAG: [u16; 4] = [400, 405, 409, 412];
const NOT_PUSHED: &str = "cannot push to the image's repository";
const NO_FILE: &str = "cannot save the layer in $TMPDIR";

pub struct Publication<'a> {
    pub registry: &'a Registry,
    pub signer: &'a IndexSigner,
    /// Whether an index that a layer has already is replaced.
    pub replaces: bool,
}

impl Publication<'_> {
    /// Returns a description of what was done. Without a `trace`, an existing index keeps its own.
    pub fn publish(&self, layer: &LayerRef, trace: Option<LayerTrace>) -> Result<String> {
        if layer.format.is_seekable() {
            let own = self.registry.metadata(layer)?;
            let own = own.map_err(|why| anyhow!("{why}; index the image that it was converted from"));
            return own.map(|_| "needs no index: it has its own metadata".into());
        }
        let known = self.existing_index(layer)?;
        let has_trace = |index: &LayerIndex| {
            trace.as_ref().is_none_or(|trace| index.trace.is_recorded() && trace.chunks == index.trace.chunks)
        };
        let (mut blob, was_sound) = (None, known.as_ref().is_some_and(|(index, _)| !lacks_start_pack(index)));
        let (mut index, mut copy) = match known {
            Some((index, _)) if has_trace(&index) && !lacks_start_pack(&index) => {
                return Ok("is already indexed".into());
            }
            Some(known) => known,
            None => self.build(layer, blob.insert(self.download(layer)?))?,
        };
        if index.pack_bytes() == 0 {
            return Ok("has no data".into());
        }
        index.trace = trace.unwrap_or(index.trace);
        index.trace.chunks.retain(|chunk| (*chunk as usize) < index.chunks.len());
        if index.spans.has_segments() {
            copy = self.add_start_pack(layer, &mut index, blob)?;
        }
        let (signed, Registry { origin, runtime }) = (self.signer.sign_index(&index)?, self.registry);
        let mut done = format!("pushed an index of {}", amount(signed.len() as u64));
        let manifest = runtime.block_on(origin.publisher().push_index(layer, signed, &copy));
        match runtime.block_on(origin.publisher().publish(layer, manifest.context(NOT_PUSHED)?)) {
            // Every release has another trace for the layers that it shares with the last one.
            Err(error @ OriginError::Refused { status, .. })
                if was_sound && IMMUTABLE_TAG.contains(&status.as_u16()) =>
            {
                return Ok(format!("keeps its earlier index and trace, as with immutable tags: {error}"));
            }
            pushed => pushed.context(NOT_PUSHED)?,
        }
        if !index.trace.chunks.is_empty() {
            let bytes = index.trace.chunks.iter().map(|chunk| index.chunks[*chunk as usize].bytes()).sum();
            done += &format!(" with a trace that reads {}", amount(bytes));
        }
        if !copy.is_empty() {
            let bytes = amount(copy.iter().map(|part| part.bytes).sum());
            done += &match index.spans.has_segments() {
                true => format!(", and a start pack of {bytes}"),
                false => format!(", and a copy of {bytes}; a layer with gzip usually needs none"),
            };
        }
        Ok(done)
    }

    /// The layer's index with the parts of its copy, if it is to be kept and none of those is missing. A missing start pack is left out.
    fn existing_index(&self, layer: &LayerRef) -> Result<Option<(LayerIndex, Vec<Pushed>)>> {
        let Some((index, key)) = self.registry.published(layer).filter(|_| !self.replaces) else {
            return Ok(None);
        };
        ensure!(
            key == hex::encode(self.signer.public_key()),
            "the layer's published index is signed by the key {key}; --force replaces it, which also affects clusters that trust only that key"
        );
        let mut copy = Vec::from_iter(index.spans.blobs.iter().map(|&digest| Pushed { digest, bytes: 0 }));
        for Span { blob, range } in &index.spans.places {
            let part = &mut copy[usize::from(*blob)];
            part.bytes = part.bytes.max(range.end());
        }
        copy.retain(|part| part.digest != layer.digest);
        let Registry { origin, runtime } = self.registry;
        let is_there = |&Pushed { digest, .. }| {
            runtime.block_on(origin.probe(&LayerRef { digest, ..layer.clone() })).is_ok()
        };
        Ok(match copy.iter().all(is_there) {
            true => Some((index, copy)),
            false if index.spans.has_segments() => Some((
                LayerIndex { spans: index.spans.without_start_pack(&index.chunks), ..index },
                Vec::new(),
            )),
            false => None,
        })
    }

    /// Pushes the traced chunks, which replace those of an earlier trace.
    fn add_start_pack(
        &self,
        layer: &LayerRef,
        index: &mut LayerIndex,
        blob: Option<File>,
    ) -> Result<Vec<Pushed>> {
        index.spans = index.spans.without_start_pack(&index.chunks);
        if index.trace.chunks.is_empty() {
            return Ok(Vec::new());
        }
        let blob = blob.map_or_else(|| self.download(layer), Ok)?;
        let (mut pack, mut numbers) = (Pack::new(self.registry, layer), Vec::new());
        index.spans.compress_chunks(&index.trace.chunks, &blob, |number, frame| {
            numbers.push(number);
            pack.add(frame)
        })?;
        let blobs = pack.finish()?;
        index.spans.add_start_pack(&blobs, numbers.into_iter().zip(pack.places));
        Ok(pack.pushed)
    }

    fn build(&self, layer: &LayerRef, mut blob: &File) -> Result<(LayerIndex, Vec<Pushed>)> {
        if layer.format == Format::Tar {
            let options =
                BuildOptions { zstd_level: None, checkpoint_every: SEGMENT_BYTES, ..Default::default() };
            let index = build(layer, blob, &mut Device(None), &options)?;
            if let Some(spans) = Spans::of_blob(&index, blob, options.workers).context(NO_FILE)? {
                return Ok((LayerIndex { spans, checkpoints: Checkpoints::default(), ..index }, Vec::new()));
            }
            blob.rewind().context(NO_FILE)?;
        }
        let mut copy = Pack::new(self.registry, layer);
        let index = build(layer, blob, &mut copy, &BuildOptions::default())?;
        let blobs = copy.finish()?;
        Ok((LayerIndex { spans: Spans::of_frames(blobs, copy.places), ..index }, copy.pushed))
    }

    fn download(&self, layer: &LayerRef) -> Result<File> {
        let mut file = BufWriter::new(tempfile::tempfile().context(NO_FILE)?);
        io::copy(&mut self.registry.whole(layer)?, &mut file)
            .context("cannot download the layer to $TMPDIR")?;
        let mut file = file.into_inner().context(NO_FILE)?;
        file.rewind().context(NO_FILE).map(|()| file)
    }
}

fn lacks_start_pack(LayerIndex { spans, trace, .. }: &LayerIndex) -> bool {
    let has_data = |chunk: &u32| !spans.places[*chunk as usize].range.is_empty();
    spans.has_segments() && !spans.has_start_pack() && trace.chunks.iter().any(has_data)
}

/// Chunks of a layer, each compressed by itself.
struct Pack<'a> {
    registry: &'a Registry,
    layer: &'a LayerRef,
    part: Vec<u8>,
    pushed: Vec<Pushed>,
    places: Vec<Span>,
}

impl<'a> Pack<'a> {
    fn new(registry: &'a Registry, layer: &'a LayerRef) -> Self {
        Self { registry, layer, part: Vec::new(), pushed: Vec::new(), places: Vec::new() }
    }

    fn add(&mut self, frame: &[u8]) -> io::Result<()> {
        if self.part.len() + frame.len() > PART_BYTES {
            self.push().map_err(io::Error::other)?;
        }
        let blob = u16::try_from(self.pushed.len()).map_err(io::Error::other)?;
        self.places.push(Span { blob, range: ByteRange::new(self.part.len() as u64, frame.len() as u64) });
        self.part.extend_from_slice(frame);
        Ok(())
    }

    /// Pushes the last part, and returns the digests of all.
    fn finish(&mut self) -> Result<Vec<Sha256Digest>> {
        if !self.part.is_empty() {
            self.push()?;
        }
        Ok(self.pushed.iter().map(|part| part.digest).collect())
    }

    fn push(&mut self) -> Result<()> {
        let publisher = self.registry.origin.publisher();
        let pushing = publisher.push_blob(self.layer, std::mem::take(&mut self.part));
        self.pushed.push(self.registry.runtime.block_on(pushing).context(NOT_PUSHED)?);
        Ok(())
    }
}

impl ChunkSink for Pack<'_> {
    fn chunk(&mut self, _: u32, _: &Chunk, frame: &[u8], _: &[u8]) -> io::Result<()> {
        self.add(frame)
    }
}
