//! A registry's blob for a client of the mirror: through the swarm, or straight from the registry when the disk is too full to cache it.

use std::io;
use std::sync::Arc;

use d7y_store::Reservation;
use d7y_types::{ByteRange, Content, FileRef, LayerRef};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Files;
use super::sent::SentFile;
use crate::metrics::Source;
use crate::origin::body::{BlobParts, Stream};
use crate::stored;

impl Files {
    /// The bytes of a blob in a range. A whole blob with the wrong digest ends with an error instead of its last part.
    pub async fn mirrored(self: &Arc<Self>, blob: &LayerRef, range: ByteRange) -> io::Result<BlobParts> {
        let (content, store, size) = (Content::File(FileRef::of_blob(blob)), self.store.clone(), blob.size);
        let task = content.task();
        let reserved = match range.length == 0 || self.opener.is_here_or_coming(task) {
            true => Ok(Reservation::default()),
            false => {
                tokio::task::spawn_blocking(move || store.budget().reserve_above_floor(task, size)).await?
            }
        };
        if let Ok(reservation) = reserved {
            self.opener.mirrored_blobs().add(task);
            let parts = self.sources.bytes(content, range).inspect(move |_| {
                let _until_the_end = &reservation;
            });
            return Ok(self.checked(blob, range, parts.boxed(), true));
        }
        tracing::warn!(blob = %blob.digest, "free disk space is below store.keepFreePercent; reading a blob from its registry without caching it");
        let opening = Box::pin(self.parts.origin.open_blob(blob, range.offset));
        let parts = Stream::from(opening.await.map_err(io::Error::other)?).parts();
        Ok(self.checked(blob, range, self.first_bytes(parts, range.length), false))
    }

    /// Takes `length` bytes of a registry's response, within the rate limit.
    fn first_bytes(self: &Arc<Self>, parts: BlobParts, length: u64) -> BlobParts {
        let next = |(mut parts, left, files): (BlobParts, u64, Arc<Self>)| async move {
            if left == 0 {
                return io::Result::Ok(None);
            }
            let mut part = parts.try_next().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            files.parts.metrics.received(Source::origin, part.len() as u64);
            files.parts.rates.back_to_source.pay(part.len()).await;
            part.truncate(usize::try_from(left).unwrap_or(usize::MAX));
            let left = left - part.len() as u64;
            Ok(Some((part, (parts, left, files))))
        };
        stream::try_unfold((parts, length, self.clone()), next).boxed()
    }

    /// Withholds the last part of a whole blob until all are verified. A cached copy that turns out wrong is removed.
    fn checked(
        self: &Arc<Self>,
        blob: &LayerRef,
        range: ByteRange,
        parts: BlobParts,
        is_cached: bool,
    ) -> BlobParts {
        if range.length != blob.size {
            return parts;
        }
        let sent = SentFile::new(self, FileRef::of_blob(blob).task(), blob.digest, blob.size);
        let next = move |(mut parts, mut sent, files): (BlobParts, SentFile, Arc<Self>)| async move {
            let Some(part) = parts.try_next().await? else { return Ok(None) };
            if sent.admits(&part).await? {
                return Ok(Some((part, (parts, sent, files))));
            }
            drop(parts);
            stored::discard(&files.store, sent.copy().filter(|_| is_cached)).await;
            Err(io::Error::new(io::ErrorKind::InvalidData, "the blob does not match its digest"))
        };
        stream::try_unfold((parts, sent, self.clone()), next).boxed()
    }
}
