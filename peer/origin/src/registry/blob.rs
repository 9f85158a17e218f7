use std::io::{self, Write};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use d7y_types::{ByteRange, LayerRef};
use flate2::write::GzDecoder;
use http::StatusCode;
use http::header::CONTENT_ENCODING;

use crate::error::{OriginError, ProtocolFault, Verdict};
use crate::net::{Body, ContentRange, Host, Reply, content_length, content_range};
use crate::read::ranged::Response;
use crate::read::resume::{Protocol, Resumed, Retry};
use crate::registry::fetch::{Fetcher, Object, ObjectAsk, Want};
use crate::registry::route::Route;
use crate::registry::storage::Storage;
use crate::registry::token::Target;

/// The time to wait for a server to end the body, once all of the blob has arrived.
const END_WAIT: Duration = Duration::from_secs(1);

/// The bytes of a blob in order, over as many connections as it takes. What was given out is exactly what lies between
/// the offset asked for and [`Self::position`]; whether it matches the digest is for the reader to check.
pub struct BlobStream(Resumed<BlobRead>);

struct BlobRead {
    fetcher: Arc<Fetcher>,
    layer: LayerRef,
    route: Route,
    position: u64,
    /// The offset at which the stream ends.
    end: u64,
    /// Every request names its end, because some registries refuse an open range.
    is_fork: bool,
    /// A new connection begins here, if that is beyond the position.
    resume_at: u64,
    storage: Storage,
    /// The number of bytes that may still be read only to be thrown away.
    skippable: u64,
    /// A lent URL has failed, and no registry can replace it.
    has_lost_url: bool,
}

struct BlobBody {
    body: Body,
    /// Bytes left in the body before the position, from a server that ignores ranges.
    skip: u64,
    /// The offset in the blob at which the body ends. A server may send less than was requested.
    end: u64,
    coding: Option<Box<Gunzip>>,
}

impl BlobStream {
    /// Connected, or at its end where there is nothing to fetch.
    pub(crate) async fn open(
        fetcher: Arc<Fetcher>,
        layer: LayerRef,
        mut route: Route,
        offset: u64,
        storage: Storage,
    ) -> Result<Self, OriginError> {
        route.patience.is_blob_stream = true;
        let size = layer.size;
        if offset > size {
            return Err(OriginError::BeyondEnd { offset, size });
        }
        let read = BlobRead {
            fetcher,
            layer,
            route,
            position: offset,
            end: size,
            is_fork: false,
            resume_at: 0,
            storage,
            skippable: size,
            has_lost_url: false,
        };
        Resumed::new(read).connect().await.map(Self)
    }

    /// The offset of the next bytes in the blob.
    pub fn position(&self) -> u64 {
        self.0.protocol.position
    }

    /// The next bytes, never empty; none after the last one or after an error. May be dropped while it waits and called
    /// again: nothing is lost, and the limits go on counting.
    ///
    /// # Errors
    /// Only what retrying did not or could not mend.
    pub async fn next(&mut self) -> Option<Result<Bytes, OriginError>> {
        self.0.next().await.transpose()
    }
}

impl Retry for BlobRead {
    fn after(&mut self, error: OriginError) -> Result<(), OriginError> {
        if self.has_lost_url { Err(error) } else { self.route.after(error) }
    }
}

impl Protocol for BlobRead {
    type Connection = BlobBody;

    async fn open(&mut self) -> Result<Option<BlobBody>, OriginError> {
        if self.position == self.end {
            return Ok(None);
        }
        self.position = self.position.max(self.resume_at);
        let (endpoint, patience) = self.route.next().await?;
        let target = Target { endpoint, repository: &self.layer.repository };
        let want = match self.is_fork {
            true => Want::Section(ByteRange::new(self.position, self.end - self.position)),
            false => Want::From(self.position),
        };
        let blob = ObjectAsk { object: Object::Blob(self.layer.digest), want };
        let direct = match self.storage.url() {
            Some(url) if self.storage.is_lent() => {
                let endpoint = &endpoint.for_lent_url(&url).inspect_err(|_| self.has_lost_url = true)?;
                Some(self.fetcher.get_at(&url, Target { endpoint, ..target }, blob, patience).await)
            }
            Some(url) => Some(self.fetcher.get_at(&url, target, blob, patience).await),
            None => None,
        };
        let has_tried = direct.is_some();
        let outcome = match direct {
            Some(Ok(reply)) => {
                self.storage.note_success();
                Ok(reply)
            }
            // The registry would only redirect to the same busy host.
            Some(Err(error)) if error.verdict() == Some(Verdict::Again) && self.end < self.layer.size => {
                Err(error)
            }
            Some(Err(error @ OriginError::RateLimited { .. })) => Err(error),
            Some(Err(error)) if self.storage.is_lent() => {
                self.has_lost_url = true;
                Err(error)
            }
            _ => self.fetcher.get(target, blob, patience).await.inspect(|reply| {
                let is_redirected = reply.url != endpoint.url(target.repository, blob.object);
                self.storage.set_url(is_redirected.then(|| reply.url.clone()), has_tried);
            }),
        };
        self.begin_body(outcome?).map(Some)
    }

    async fn read(&mut self, connection: &mut BlobBody) -> Result<Option<Bytes>, OriginError> {
        let BlobBody { body, skip, end, coding } = connection;
        let patience = &mut self.route.patience;
        let (expected, received) = (self.end, self.position);
        let host = body.host.name.clone();
        loop {
            let mut bytes = match body.chunk(patience).await {
                _ if received == expected => return Ok(None),
                Ok(Some(bytes)) => bytes,
                Ok(None) => return Err(OriginError::Truncated { host, received, expected, source: None }),
                Err(fault) => return Err(fault.at(&host, received, expected)),
            };
            patience.arrived(bytes.len() as u64);
            if let Some(coding) = coding {
                let fault = ProtocolFault::ContentEncoding;
                bytes =
                    coding.decode(&bytes).map_err(|_| OriginError::Protocol { host: host.clone(), fault })?;
            }
            let skipped = (*skip).min(bytes.len() as u64);
            *skip -= skipped;
            bytes.advance(usize::try_from(skipped).expect("not more than the length of a buffer"));
            if bytes.is_empty() {
                continue;
            }
            let left = *end - received;
            if bytes.len() as u64 > left && *end < expected {
                return Err(OriginError::Protocol { host, fault: ProtocolFault::ContentRange });
            }
            // What comes after the blob is no part of it; whether the blob is the right one its digest tells.
            bytes.truncate(usize::try_from(left).unwrap_or(usize::MAX));
            if bytes.is_empty() {
                return Ok(None);
            }
            self.position += bytes.len() as u64;
            patience.advanced(bytes.len() as u64);
            if self.position == expected {
                body.shorten_idle(END_WAIT);
            }
            return Ok(Some(bytes));
        }
    }
}

impl BlobRead {
    fn begin_body(&mut self, reply: Reply) -> Result<BlobBody, OriginError> {
        let Head { part: Range { start, end }, coding } = self.check_head(&reply)?;
        let skip = self.position - start;
        self.skippable = self.skippable.checked_sub(skip).ok_or_else(|| OriginError::Protocol {
            host: reply.host.clone(),
            fault: ProtocolFault::IgnoresRange,
        })?;
        // The server ignores ranges, so this response is the download.
        if !is_part(&reply) {
            self.end = end;
        }
        if start < self.position {
            self.route.patience.bear_drips();
        }
        Ok(BlobBody { body: reply.body, skip, end: end.min(self.end), coding })
    }

    /// The part of the blob that the body holds. It may begin before the position: a cache sends whole blocks, or the range was ignored.
    ///
    /// A length that is the blob's says that its bytes are sent as they are, whatever encoding the head claims: storages
    /// that were told "gzip" when a layer was uploaded claim it ever after.
    fn check_head(&self, reply: &Reply) -> Result<Head, OriginError> {
        let fault = |fault| OriginError::Protocol { host: reply.host.clone(), fault };
        let encoding = reply.headers.get(CONTENT_ENCODING).map_or(&b"identity"[..], |value| value.as_bytes());
        let length = content_length(&reply.headers);
        let encoded = !encoding.eq_ignore_ascii_case(b"identity");
        if is_part(reply) {
            let is_whole = length == Some(self.layer.size);
            let whole = is_whole.then(|| ContentRange { first: 0, last: self.layer.size - 1, total: length });
            let range =
                content_range(&reply.headers).or(whole).ok_or_else(|| fault(ProtocolFault::ContentRange))?;
            if encoded && range.total != Some(self.layer.size) {
                return Err(fault(ProtocolFault::ContentEncoding));
            }
            self.check_size(reply, range.total)?;
            let fits = (range.first..=range.last).contains(&self.position) && range.last < self.layer.size;
            let part = range.first..range.last + 1;
            return fits
                .then_some(Head { part, coding: None })
                .ok_or_else(|| fault(ProtocolFault::ContentRange));
        }
        let part = 0..self.layer.size;
        if encoded && length != Some(self.layer.size) {
            let gzip = [&b"gzip"[..], b"x-gzip"].iter().any(|name| encoding.eq_ignore_ascii_case(name));
            let coding = gzip.then(|| Some(Box::new(Gunzip(GzDecoder::new(Vec::new())))));
            let coding = coding.ok_or_else(|| fault(ProtocolFault::ContentEncoding))?;
            return Ok(Head { part, coding });
        }
        self.check_size(reply, length)?;
        Ok(Head { part, coding: None })
    }

    fn check_size(&self, reply: &Reply, claimed: Option<u64>) -> Result<(), OriginError> {
        let expected = self.layer.size;
        let host = || reply.host.clone();
        match claimed {
            Some(received) if received < expected => {
                Err(OriginError::Truncated { host: host(), received, expected, source: None })
            }
            Some(received) if received > expected => Err(OriginError::TooLong { host: host(), expected }),
            _ => Ok(()),
        }
    }
}

impl Response for BlobStream {
    async fn read(&mut self) -> Result<Option<Bytes>, OriginError> {
        self.next().await.transpose()
    }

    fn offset(&self) -> u64 {
        self.0.protocol.position
    }

    fn host(&self) -> Option<Arc<Host>> {
        Some(self.0.connection()?.body.host.clone())
    }

    fn is_alone(&self) -> bool {
        self.0.connection().is_some_and(|it| it.body.is_alone)
    }

    fn fork(&self, Range { start, end }: Range<u64>) -> Self {
        let read = &self.0.protocol;
        Self(Resumed::new(BlobRead {
            fetcher: read.fetcher.clone(),
            layer: read.layer.clone(),
            route: read.route.fork_here(),
            position: start,
            end,
            is_fork: true,
            resume_at: 0,
            storage: read.storage.for_range(),
            skippable: 0,
            has_lost_url: false,
        }))
    }

    fn succeed(&mut self, lead: &Self) {
        let (read, lead) = (&mut self.0.protocol, &lead.0.protocol);
        (read.route, read.skippable) = (lead.route.fork(), lead.skippable);
    }

    fn resume_at(&mut self, offset: u64) {
        self.0.protocol.resume_at = offset;
    }
}

/// Some servers send a part with 200.
fn is_part(reply: &Reply) -> bool {
    reply.status == StatusCode::PARTIAL_CONTENT || content_range(&reply.headers).is_some()
}

/// The range and the encoding of a body, according to the head of its reply.
struct Head {
    part: Range<u64>,
    coding: Option<Box<Gunzip>>,
}

/// Undoes an encoding that a proxy put on.
struct Gunzip(GzDecoder<Vec<u8>>);

impl Gunzip {
    /// The decoded content of the next bytes of the body; the format allows for some thousand times as many bytes.
    fn decode(&mut self, bytes: &[u8]) -> io::Result<Bytes> {
        self.0.write_all(bytes)?;
        self.0.flush()?;
        Ok(std::mem::take(self.0.get_mut()).into())
    }
}
