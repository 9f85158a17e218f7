//! Layers from wherever they lie, for the blocking parsers that the peer has too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result, bail};
use d7y_image::{
    BuildError, BuildOptions, Chunk, ChunkSink, Codec, Fault, LayerIndex, build_erofs_layer, build_layer,
    index_of_ztoc, read_index,
};
use d7y_types::{ByteRange, Format, LayerRef, Sha256Digest, Span};

/// Spans that begin within one such step of a blob are asked for at once.
const REQUEST_BYTES: u64 = 8 << 20;

/// A place that has layers.
pub trait Source {
    /// A part of the layer's blob, or of one that its metadata names.
    fn range(&self, layer: &LayerRef, blob: Sha256Digest, range: ByteRange) -> io::Result<Vec<u8>>;

    fn whole(&self, layer: &LayerRef) -> Result<Box<dyn Read + '_>>;

    /// The layer's table in a SOCI index, or the reason why there is none.
    fn ztoc(&self, _: &LayerRef, _index: Sha256Digest) -> Result<Result<Vec<u8>, &'static str>> {
        Ok(Err("SOCI indexes can be read only from a registry"))
    }

    /// The index that `d7y image index` has pushed, and the public key that has signed it.
    fn published(&self, _: &LayerRef) -> Option<(LayerIndex, String)> {
        None
    }

    /// The index from the layer's own metadata, or the reason why the layer is read whole.
    fn metadata(&self, layer: &LayerRef) -> Result<Result<LayerIndex, String>> {
        if !layer.format.is_seekable() {
            return Ok(Err("the layer's format has no digests for its chunks".into()));
        }
        let options = BuildOptions::default();
        let index = match layer.format {
            Format::Soci { index } => {
                let ztoc = self.ztoc(layer, index)?;
                ztoc.map_err(BuildError::Metadata).and_then(|ztoc| index_of_ztoc(layer, &ztoc, &options))
            }
            _ => read_index(layer, &mut |blob, range| self.range(layer, blob, range), &options),
        };
        match index {
            Err(error) if layer.format.has_toc() && error.fault() != Fault::Builder => {
                Ok(Err(error.clause()))
            }
            index => Ok(Ok(index.with_context(|| format!("layer {}", layer.digest))?)),
        }
    }

    fn read_whole(&self, layer: &LayerRef, device: Option<&File>) -> Result<LayerIndex> {
        // Nobody keeps the frames.
        let options = BuildOptions { zstd_level: None, ..BuildOptions::default() };
        build(layer, self.whole(layer)?, &mut Device(device), &options)
    }

    /// Verifies every chunk.
    fn read_spans(&self, layer: &LayerRef, index: &LayerIndex, device: Option<&File>) -> Result<()> {
        let all = (0..).zip(&index.chunks).zip(index.spans.places.iter().copied());
        let mut all: Vec<_> = all.filter(|((_, chunk), _)| chunk.codec != Codec::Zero).collect();
        let step = |span: &Span| (span.blob, span.range.offset / REQUEST_BYTES);
        all.sort_by_key(|(_, span)| step(span));
        for run in all.chunk_by(|(_, one), (_, next)| step(one) == step(next)) {
            let Span { blob, range } =
                run.iter().fold(run[0].1, |all, (_, span)| all.join(*span).unwrap_or(all));
            let blob = index.spans.blobs[usize::from(blob)];
            let bytes = self.range(layer, blob, range).with_context(|| format!("blob {blob}"))?;
            let mut lacking: BTreeMap<_, _> =
                run.iter().map(|((number, chunk), _)| (*number, *chunk)).collect();
            let mut written = Ok(());
            for unit in BTreeSet::from_iter(lacking.keys().map(|number| index.spans.unit_of(*number))) {
                index.spans.decode_unit(unit, range.offset, &bytes, |number, frame| {
                    let Some(&chunk) = lacking.get(&number).filter(|_| written.is_ok()) else { return };
                    if let Ok(data) = d7y_store::decode_chunk(chunk, frame) {
                        written = Device(device).chunk(number, chunk, &[], &data);
                        lacking.remove(&number);
                    }
                });
            }
            written?;
            if let Some(number) = lacking.keys().next() {
                let offset = index.spans.places[*number as usize].range.offset;
                bail!("the chunk at byte {offset} of blob {blob} does not match its digest");
            }
        }
        Ok(())
    }
}

pub fn build(
    layer: &LayerRef,
    blob: impl Read,
    sink: &mut impl ChunkSink,
    options: &BuildOptions,
) -> Result<LayerIndex> {
    Ok(match layer.format {
        Format::Erofs => build_erofs_layer(layer, blob, &tempfile::tempfile()?, sink, options)?,
        _ => build_layer(layer, blob, sink, options)?,
    })
}

/// Writes the chunks to their places in a file, if there is one.
pub struct Device<'a>(pub Option<&'a File>);

impl ChunkSink for Device<'_> {
    fn chunk(&mut self, _: u32, chunk: &Chunk, _: &[u8], data: &[u8]) -> io::Result<()> {
        self.0.map_or(Ok(()), |file| file.write_all_at(data, chunk.device_range().offset))
    }
}
