//! Reads a file from its origin when the swarm does not deliver it.
//!
//! `d7y get`, `d7y mount`, the proxy, the hub endpoint and the S3 gateway each decide when to fall back, and then all read through
//! [`DirectFile`]. It checks every response against the file's version (`identity`), keeps the target of a redirect between reads, and
//! continues with a new [`SignedUrl`] when the origin refuses the old one.

use std::sync::Arc;

use bytes::Bytes;
use d7y_types::{ByteRange, FileRef, FileVersion};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryFutureExt, TryStreamExt};

use crate::error::{OriginError, ProtocolFault};
use crate::file::OfOrigin;
use crate::file::probe::Samples;
use crate::file::signed_url::SignedUrl;
use crate::net::Paused;
use crate::origin::Origin;
use crate::origin::ranged_blob::RangedBlob;
use crate::read::ranged::{BodyStream, RangeUse, Response};
use crate::read::resume::Resumed;
use crate::web::access::FileAccess;
use crate::web::client::{FileClient, KeptTarget};
use crate::web::stream::WebRead;

/// Consecutive parts of a file, each with its offset.
pub type Parts = BoxStream<'static, Result<(u64, Bytes), OriginError>>;

/// One file at its origin. Clones share the URL and the target of its redirect.
#[derive(Clone)]
pub struct DirectFile {
    origin: Origin,
    file: FileRef,
    access: FileAccess,
    url: SignedUrl,
    target: Arc<KeptTarget>,
    /// Set for the client of an endpoint, whose rules have seen only this URL: no redirect is followed.
    is_relayed: bool,
}

#[derive(Clone, Copy)]
enum Extent {
    Whole,
    Range(ByteRange),
    /// A range that is read into memory.
    Part(ByteRange),
    OneResponse,
}

impl DirectFile {
    /// `url` takes the place of the URL in `file`.
    pub fn new(origin: &Origin, file: FileRef, access: FileAccess, url: SignedUrl) -> Self {
        Self { origin: origin.clone(), file, access, url, target: Arc::default(), is_relayed: false }
    }

    /// For `Forwarder::direct`. `origin` alone limits the hosts that are reached.
    pub(crate) fn relayed(origin: &Origin, file: FileRef, access: FileAccess, url: SignedUrl) -> Self {
        Self { is_relayed: true, ..Self::new(origin, file, FileAccess { of_stranger: false, ..access }, url) }
    }

    /// Asks the origin for the current version, to which later reads are held. A blob has its version already.
    ///
    /// # Errors
    /// As [`Origin::identify_download`].
    pub async fn identify(&mut self) -> Result<&FileVersion, OriginError> {
        while self.file.blob().is_none() {
            let url = self.url.current();
            match self.origin.identify_download(&url, &self.access, Samples::Unneeded).await {
                Err(OriginError::NoAccess { .. }) if self.url.renew(&url).await => {}
                identity => {
                    self.file.version = identity?.version;
                    break;
                }
            }
        }
        Ok(&self.file.version)
    }

    /// All of the version. The caller has to check the digest if the file has one.
    pub fn whole(&self) -> Parts {
        let Some(blob) = self.file.blob() else { return self.read(Extent::Whole) };
        let origin = self.origin.clone();
        let opening = async move { RangedBlob::open(&origin, &blob, 0, None).await };
        placed(opening.map_ok(RangedBlob::into_stream).try_flatten_stream().boxed(), 0)
    }

    /// Whatever the URL has now, as [`Origin::open_url`] reads it.
    pub fn one_response(&self) -> Parts {
        self.read(Extent::OneResponse)
    }

    /// A range of the version. If the origin ignores ranges, the parts begin before it and continue to the end of the file.
    pub fn range(&self, range: ByteRange) -> Parts {
        self.read(Extent::Range(range))
    }

    /// Exactly this range, which has to fit in memory.
    ///
    /// # Errors
    /// As [`Origin::read_file_range`].
    pub async fn part(&self, range: ByteRange) -> Result<Vec<u8>, OriginError> {
        self.resume_part(range, &mut Vec::new()).await
    }

    /// As [`Self::part`], for a caller that retries. `kept` is empty for the first attempt. It keeps the beginning of the range if the
    /// origin refuses the URL or the future is dropped, and the next attempt requests only the rest.
    ///
    /// # Errors
    /// As [`Origin::read_file_range`].
    pub async fn resume_part(&self, range: ByteRange, kept: &mut Vec<u8>) -> Result<Vec<u8>, OriginError> {
        if let Some(blob) = self.file.blob() {
            return self.origin.read_part(&blob, range).await;
        }
        let received = kept.len() as u64;
        let rest = ByteRange::new(range.offset + received, range.length.saturating_sub(received));
        if (received == 0 || !rest.is_empty())
            && let Err(error) = self.append(rest, kept).await
        {
            // Other errors can mean that the response was wrong, or that the origin cannot resume it.
            if !matches!(error, OriginError::NoAccess { .. }) {
                kept.clear();
            }
            return Err(error);
        }
        Ok(std::mem::take(kept))
    }

    async fn append(&self, range: ByteRange, all: &mut Vec<u8>) -> Result<(), OriginError> {
        // The client of an endpoint would have sent as many requests itself.
        let mut parts = self.read(if self.is_relayed { Extent::Range(range) } else { Extent::Part(range) });
        while let Some((at, bytes)) = parts.try_next().await? {
            if at < range.offset {
                let host = self.file.host().to_owned();
                return Err(OriginError::Protocol { host, fault: ProtocolFault::IgnoresRange });
            }
            all.extend_from_slice(&bytes);
        }
        Ok(())
    }

    fn read(&self, extent: Extent) -> Parts {
        let position = match extent {
            Extent::Range(range) | Extent::Part(range) => range.offset,
            Extent::Whole | Extent::OneResponse => 0,
        };
        let read = Read { file: self.clone(), extent, position, open: None };
        let next = async |mut read: Read| Ok(read.next().await?.map(|part| (part, read)));
        stream::try_unfold(read, next).boxed()
    }

    fn open(&self, url: &str, extent: Extent, from: u64) -> Result<Parts, OriginError> {
        if matches!(extent, Extent::OneResponse) {
            return Ok(placed(self.origin.open_url(url, &self.access)?, 0));
        }
        let origin = match self.origin.origin_of(url, &self.access)? {
            OfOrigin::Web(client) => OfOrigin::Web(self.prepare(client)),
            tree => tree,
        };
        let version = self.file.version.clone();
        Ok(match (origin, extent) {
            // Without the digest, because the reader of a range cannot check it.
            (OfOrigin::Web(client), Extent::Range(range) | Extent::Part(range)) => {
                let read = WebRead::of_range(client, version, from..range.end());
                let read = if matches!(extent, Extent::Part(_)) { read.into_memory() } else { read };
                // The parts begin before `from` if the origin ignores the range.
                let next = async |mut it: Box<Resumed<WebRead>>| {
                    Ok(it.next().await?.map(|part| ((it.offset() - part.len() as u64, part), it)))
                };
                stream::try_unfold(Box::new(Resumed::new(read)), next).boxed()
            }
            (OfOrigin::Tree(client), Extent::Range(range) | Extent::Part(range)) => {
                placed(client.stream(version, from..range.end()), from)
            }
            (origin, _) => placed(origin.download(&self.file, from, RangeUse::default()), from),
        })
    }

    fn prepare(&self, client: FileClient) -> FileClient {
        // One client's 429 must not hold up the endpoint's other clients.
        let if_paused = if self.is_relayed { Paused::WaitAsProbe } else { Paused::Wait };
        // A hub's own URL always redirects, and the hub endpoint has no rules for URLs.
        let is_proxied = self.is_relayed && self.file.commit_at_hub().is_none();
        FileClient { target: Some(self.target.clone()), is_proxied, if_paused, ..client }
    }
}

/// Gives each part its offset.
fn placed(parts: BodyStream, mut offset: u64) -> Parts {
    let place = move |bytes: Bytes| {
        offset += bytes.len() as u64;
        (offset - bytes.len() as u64, bytes)
    };
    parts.map_ok(place).boxed()
}

/// One read, over as many signed URLs as it takes.
struct Read {
    file: DirectFile,
    extent: Extent,
    /// The first wanted byte that has not arrived.
    position: u64,
    /// The stream, and the URL that it reads.
    open: Option<(Parts, String)>,
}

impl Read {
    async fn next(&mut self) -> Result<Option<(u64, Bytes)>, OriginError> {
        loop {
            let (stream, url) = match &mut self.open {
                Some(open) => open,
                closed @ None => {
                    let url = self.file.url.current();
                    closed.insert((self.file.open(&url, self.extent, self.position)?, url))
                }
            };
            let error = match stream.try_next().await {
                Ok(None) => return Ok(None),
                Ok(Some((at, bytes))) => {
                    let end = at + bytes.len() as u64;
                    if end > self.position {
                        self.position = end;
                        self.file.url.note_progress();
                    }
                    return Ok(Some((at, bytes)));
                }
                Err(error) => error,
            };
            let can_continue = match self.extent {
                Extent::Whole => true,
                Extent::Range(range) | Extent::Part(range) => self.position < range.end(),
                Extent::OneResponse => self.position == 0,
            };
            if !(can_continue
                && matches!(error, OriginError::NoAccess { .. })
                && self.file.url.renew(url).await)
            {
                return Err(error);
            }
            self.open = None;
        }
    }
}
