//! Ranges of the blobs of a seekable layer, from its registry.

use std::io;

use d7y_image::{BuildError, BuildOptions, LayerIndex, index_of_ztoc, read_index};
use d7y_origin::{BlobPart, OriginError, ProtocolFault};
use d7y_types::{ByteRange, Content, FailureCode, Format, LayerRef, Sha256Digest};
use futures_util::future::OptionFuture;
use tokio::sync::{mpsc, oneshot};

use crate::failure::{self, OpenFailure, internal};
use crate::metrics::Source;
use crate::origin::answers::id_of;
use crate::origin::layer::Built;
use crate::origin::{OriginReads, names};

impl OriginReads {
    /// Reads a range through the registry, without verifying it.
    async fn read_range(
        &self,
        layer: &LayerRef,
        blob: Sha256Digest,
        range: ByteRange,
    ) -> Result<Vec<u8>, OriginError> {
        let bytes = self.base_origin.read_part(&LayerRef { digest: blob, ..layer.clone() }, range).await?;
        self.count_range(layer, &bytes).await;
        Ok(bytes)
    }

    async fn count_range(&self, layer: &LayerRef, bytes: &[u8]) {
        self.metrics.received_of(layer.task(), Source::origin, bytes.len() as u64);
        self.rates.back_to_source.pay(bytes.len()).await;
    }

    /// Reads a range of data from the first repository that has it, of those in which the task was requested.
    pub async fn read_anywhere(
        &self,
        task: &Content,
        blob: Sha256Digest,
        range: ByteRange,
    ) -> Result<BlobPart, OpenFailure> {
        let mut refused = None;
        for name in self.names.of(task).into_iter().filter(|name| names::is_same(&name.content, task)) {
            let Content::Layer(layer) = &name.content else { continue };
            let read = async {
                let blob = LayerRef { digest: blob, ..layer.clone() };
                let part = self.base_origin.read_data(&blob, range).await;
                let part = part.map_err(|error| failure::of_origin(&error))?;
                self.count_range(layer, &part.bytes).await;
                self.check_place(layer).await.map(|()| part)
            };
            match read.await {
                Ok(part) => {
                    // The next read begins with this one.
                    self.names.note(&name.content, None);
                    return Ok(part);
                }
                Err(failure) => refused = refused.or(Some(failure)),
            }
        }
        Err(refused
            .unwrap_or_else(|| OpenFailure::new(FailureCode::NotFound, "no registry is known for the layer")))
    }

    /// Ok when the layer's metadata is where a login has opened its data. Anybody can name any repository, and can write metadata whose spans
    /// lie in another's blob: peers would pass those on to him.
    async fn check_place(&self, layer: &LayerRef) -> Result<(), OpenFailure> {
        if !layer.format.is_seekable() || self.base_origin.was_anonymous(layer) {
            return Ok(());
        }
        let check = || async {
            // A table of contents has no digest that its registry knows.
            if !layer.format.has_toc() {
                return self.base_origin.probe(layer).await.map_err(|error| failure::of_origin(&error));
            }
            let index = self.read_metadata(layer).await?;
            index.map(drop).map_err(|error| failure::of_build(&error))
        };
        self.with_metadata.cell(id_of(&layer.into())).get_or_try_init(check).await.copied()
    }

    /// The index of a layer. The parser runs on the blocking pool, and asks for one range after the other.
    pub(super) async fn read_metadata(&self, layer: &LayerRef) -> Built<LayerIndex> {
        if let Format::Soci { index } = layer.format {
            return self.read_ztoc(layer, index).await;
        }
        let ((ask, mut asked), spec) = (mpsc::channel(1), layer.clone());
        let mut read = move |blob, range| {
            let (reply, answer) = oneshot::channel();
            let _ = ask.blocking_send((blob, range, reply));
            answer.blocking_recv().map_err(io::Error::other)
        };
        let parser =
            tokio::task::spawn_blocking(move || read_index(&spec, &mut read, &BuildOptions::default()));
        while let Some((blob, range, reply)) = asked.recv().await {
            // A bootstrap is read whole, which any registry allows. Its image would then start, and fail at each read.
            let probe = (layer.format == Format::NydusBootstrap && range == ByteRange::new(0, layer.size))
                .then(|| self.read_range(layer, blob, ByteRange::new(layer.size / 2, 1)));
            let (read, probed) = tokio::join!(self.read_range(layer, blob, range), OptionFuture::from(probe));
            let lacks_ranges = |it: &Result<_, _>| {
                matches!(it, Err(OriginError::Protocol { fault: ProtocolFault::IgnoresRange, .. }))
            };
            if lacks_ranges(&read) || probed.as_ref().is_some_and(lacks_ranges) {
                return Ok(Err(BuildError::Metadata("its registry does not support Range requests")));
            }
            let _ = reply.send(read.map_err(|error| failure::of_origin(&error))?);
        }
        parser.await.map_err(internal)
    }

    async fn read_ztoc(&self, layer: &LayerRef, index: Sha256Digest) -> Built<LayerIndex> {
        let found = self.base_origin.ztoc(layer, index).await;
        let ztoc = match found.map_err(|error| failure::of_origin(&error))? {
            Ok(ztoc) => ztoc,
            Err(why) => return Ok(Err(BuildError::Metadata(why))),
        };
        self.count_range(layer, &ztoc).await;
        let spec = layer.clone();
        let parser =
            tokio::task::spawn_blocking(move || index_of_ztoc(&spec, &ztoc, &BuildOptions::default()));
        parser.await.map_err(internal)
    }
}
