//! Layers from their registry, for the blocking parsers that the peer has too.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result};
use d7y_image::{
    BuildError, BuildOptions, Chunk, ChunkSink, Codec, Fault, LayerIndex, MAX_INDEX_BYTES, build_erofs_layer,
    build_layer, index_of_ztoc, open_unchanged, read_index, signer_of,
};
use d7y_origin::image::{Image, ImageName, Platform};
use d7y_origin::{BlobStream, Origin, OriginConfig};
use d7y_types::{ByteRange, Format, LayerRef, Sha256Digest, Span};
use tokio::runtime::Runtime;

/// Spans that begin within one such step of a blob are asked for at once.
const REQUEST_BYTES: u64 = 8 << 20;

pub struct Registry {
    pub origin: Origin,
    pub runtime: Runtime,
}

impl Registry {
    pub fn new(config: OriginConfig) -> Result<Self> {
        let origin = Origin::new(config).context("the peer's configuration is faulty under `origin`")?;
        Ok(Self { origin, runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()? })
    }

    pub fn image(&self, name: &ImageName, platform: &Platform) -> Result<Image> {
        Ok(self.runtime.block_on(self.origin.image(name, platform))?)
    }

    fn range(&self, layer: &LayerRef, blob: Sha256Digest, range: ByteRange) -> io::Result<Vec<u8>> {
        let blob = LayerRef { digest: blob, ..layer.clone() };
        self.runtime.block_on(self.origin.read_part(&blob, range)).map_err(io::Error::other)
    }

    /// The index from the layer's own metadata, or the reason why the layer is read whole.
    pub fn metadata(&self, layer: &LayerRef) -> Result<Result<LayerIndex, String>> {
        if !layer.format.is_seekable() {
            return Ok(Err("its parts have no digests".into()));
        }
        let options = BuildOptions::default();
        let index = match layer.format {
            Format::Soci { index } => {
                let ztoc = self.runtime.block_on(self.origin.ztoc(layer, index))?;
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

    /// The index that `d7y image index` has pushed, and the public key that has signed it.
    pub fn published(&self, layer: &LayerRef) -> Option<(LayerIndex, String)> {
        let sealed =
            self.runtime.block_on(self.origin.published_index(layer, MAX_INDEX_BYTES as u64)).ok()??;
        let index = open_unchanged(&sealed).ok().filter(|index| index.layer == layer.task())?;
        Some((LayerIndex { spans: LayerIndex::spans_in(&sealed)?, ..index }, signer_of(&sealed)?))
    }

    pub fn read_whole(&self, layer: &LayerRef, device: Option<&File>) -> Result<LayerIndex> {
        // Nobody keeps the frames.
        self.build(layer, &mut Device(device), &BuildOptions { zstd_level: -50, ..BuildOptions::default() })
    }

    pub fn build(
        &self,
        layer: &LayerRef,
        sink: &mut impl ChunkSink,
        options: &BuildOptions,
    ) -> Result<LayerIndex> {
        let stream = self.runtime.block_on(self.origin.open_blob(layer, 0))?;
        let blob = Blob { stream, runtime: &self.runtime, part: io::Cursor::default() };
        Ok(match layer.format {
            Format::Erofs => build_erofs_layer(layer, blob, &tempfile::tempfile()?, sink, options)?,
            _ => build_layer(layer, blob, sink, options)?,
        })
    }

    /// Verifies every chunk.
    pub fn read_spans(&self, layer: &LayerRef, index: &LayerIndex, device: Option<&File>) -> Result<()> {
        let all = (0..).zip(&index.chunks).zip(index.spans.places.iter().copied());
        let mut all: Vec<_> = all.filter(|((_, chunk), _)| chunk.codec != Codec::Zero).collect();
        let step = |span: &Span| (span.blob, span.range.offset / REQUEST_BYTES);
        all.sort_by_key(|(_, span)| step(span));
        for run in all.chunk_by(|(_, one), (_, next)| step(one) == step(next)) {
            let Span { blob, range } =
                run.iter().fold(run[0].1, |all, (_, span)| all.join(*span).unwrap_or(all));
            let blob = index.spans.blobs[usize::from(blob)];
            let bytes = self.range(layer, blob, range).with_context(|| format!("blob {blob}"))?;
            for ((number, chunk), span) in run {
                let data = index
                    .spans
                    .frame(*number, range.offset, &bytes)
                    .and_then(|frame| d7y_store::decode_chunk(chunk, &frame).ok());
                let data = data.with_context(|| {
                    format!("the chunk at byte {} of blob {blob} fails its digest", span.range.offset)
                })?;
                Device(device).chunk(*number, chunk, &[], &data)?;
            }
        }
        Ok(())
    }
}

struct Device<'a>(Option<&'a File>);

impl ChunkSink for Device<'_> {
    fn chunk(&mut self, _: u32, chunk: &Chunk, _: &[u8], data: &[u8]) -> io::Result<()> {
        self.0.map_or(Ok(()), |file| file.write_all_at(data, chunk.device_range().offset))
    }
}

struct Blob<'a> {
    stream: BlobStream,
    runtime: &'a Runtime,
    part: io::Cursor<Vec<u8>>,
}

impl Read for Blob<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.part.position() == self.part.get_ref().len() as u64
            && let Some(part) = self.runtime.block_on(self.stream.next())
        {
            self.part = io::Cursor::new(part.map_err(io::Error::other)?.into());
        }
        self.part.read(out)
    }
}
