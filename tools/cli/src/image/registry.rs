//! Layers from their registry.

use std::io::{self, Read};

use anyhow::Result;
use d7y_image::{LayerIndex, MAX_INDEX_BYTES, open_unchanged, signer_of};
use d7y_origin::image::{Image, ImageName, Platform};
use d7y_origin::{BlobStream, Origin, OriginConfig};
use d7y_types::{ByteRange, LayerRef, Sha256Digest};
use tokio::runtime::Runtime;

use super::source::Source;

pub struct Registry {
    pub origin: Origin,
    pub runtime: Runtime,
}

impl Registry {
    pub fn new(config: OriginConfig) -> Result<Self> {
        let origin = crate::source::origin(config)?;
        Ok(Self { origin, runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()? })
    }

    pub fn image(&self, name: &ImageName, platform: &Platform) -> Result<Image> {
        Ok(self.runtime.block_on(self.origin.image(name, platform))?)
    }
}

impl Source for Registry {
    fn range(&self, layer: &LayerRef, blob: Sha256Digest, range: ByteRange) -> io::Result<Vec<u8>> {
        let blob = LayerRef { digest: blob, ..layer.clone() };
        self.runtime.block_on(self.origin.read_part(&blob, range)).map_err(io::Error::other)
    }

    fn whole(&self, layer: &LayerRef) -> Result<Box<dyn Read + '_>> {
        let stream = self.runtime.block_on(self.origin.open_blob(layer, 0))?;
        Ok(Box::new(Blob { stream, runtime: &self.runtime, part: io::Cursor::default() }))
    }

    fn ztoc(&self, layer: &LayerRef, index: Sha256Digest) -> Result<Result<Vec<u8>, &'static str>> {
        Ok(self.runtime.block_on(self.origin.ztoc(layer, index))?)
    }

    fn published(&self, layer: &LayerRef) -> Option<(LayerIndex, String)> {
        let signed =
            self.runtime.block_on(self.origin.published_index(layer, MAX_INDEX_BYTES as u64)).ok()??;
        let index = open_unchanged(&signed).ok().filter(|index| index.layer == layer.task())?;
        Some((LayerIndex { spans: LayerIndex::spans_in(&signed)?, ..index }, signer_of(&signed)?))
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
