use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_types::{ByteRange, LayerRef, Sha256Digest};
use http::StatusCode;
use http::header::CONTENT_ENCODING;
use url::Url;

use crate::error::{OriginError, ProtocolFault};
use crate::net::{ContentRange, Host, PullSlot, Reply, Want, content_length, content_range};
use crate::read::gunzip::{DecodedBody, Gunzip};
use crate::read::ranged::{Fork, Response, may_refuse_range};
use crate::read::resume::{Protocol, Resumed, Retry};
use crate::registry::fetch::{Fetcher, Object, ObjectAsk};
use crate::registry::route::Route;
use crate::registry::token::Target;

/// The time to wait for a server to end the body, once all of the blob has arrived.
const END_WAIT: Duration = Duration::from_secs(1);

/// The bytes of a blob in order, over as many connections as it takes. What was given out is exactly what lies between
/// the offset asked for and [`Self::position`]; whether it matches the digest is for the reader to check.
pub struct BlobStream(Resumed<BlobRead>);

/// The beginning of a download.
#[derive(Clone, Default)]
pub(crate) struct Start {
    pub offset: u64,
    /// The end of the first range, if storage is to be asked for one.
    pub first_end: Option<u64>,
    /// A host without a setting of its own gets that range even if it is no storage.
    pub forces_ranges: bool,
    /// False for a read that a container or a client is waiting for, or whose pace a client sets.
    pub takes_slot: bool,
    /// The image with whose other layers it shares the slots.
    pub image: Option<Sha256Digest>,
    /// The URL to which the registry has redirected another peer. The registry would refuse this one.
    pub lent_url: Option<Url>,
}

struct BlobRead {
    fetcher: Arc<Fetcher>,
    layer: LayerRef,
    route: Route,
    start: Start,
    position: u64,
    /// The offset at which the stream ends.
    end: u64,
    /// `None` for a download in one response, and until the first response of any other.
    fork: Option<Fork>,
    /// The URL to which the registry has redirected the first range. The other ranges go there directly.
    storage_url: Option<Url>,
    /// The number of bytes that may still be read only to be thrown away.
    skippable: u64,
    /// Held until the download ends, unless it comes from storage.
    slot: Option<PullSlot>,
}

struct BlobBody {
    body: DecodedBody,
    /// The offset in the blob at which the body ends. A server may send less than was requested.
    end: u64,
}

impl BlobStream {
    /// Connected, or at its end where there is nothing to fetch.
    pub(crate) async fn open(
        fetcher: Arc<Fetcher>,
        layer: LayerRef,
        mut route: Route,
        start: Start,
    ) -> Result<Self, OriginError> {
        (route.retry_policy.is_blob_stream, route.retry_policy.replaces_silence) = (true, true);
        let (position, size) = (start.offset, layer.size);
        if position > size {
            return Err(OriginError::BeyondEnd { offset: position, size });
        }
        let (fork, storage_url, slot) = Default::default();
        let read = BlobRead {
            fetcher,
            layer,
            route,
            start,
            position,
            end: size,
            fork,
            storage_url,
            skippable: size,
            slot,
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
        let next = self.0.next().await.transpose();
        // A reader need not ask again after the last byte.
        if !matches!(next, Some(Ok(_))) || self.position() == self.0.protocol.end {
            self.0.protocol.slot = None;
        }
        next
    }
}

impl Retry for BlobRead {
    fn after(&mut self, error: OriginError) -> Result<(), OriginError> {
        // A refusal is final where the registry is not asked for a new URL.
        match self.direct_url() {
            Some(_) if !error.is_outage() => Err(error),
            Some(_) => self.route.retry_policy.back_off(error),
            None => self.route.after(error),
        }
    }
}

impl Protocol for BlobRead {
    type Connection = BlobBody;

    async fn open(&mut self) -> Result<Option<BlobBody>, OriginError> {
        if self.position == self.end {
            return Ok(None);
        }
        let is_rest = self.fork == Some(Fork::Rest);
        let reply = match Box::pin(self.request(true)).await {
            Err(OriginError::Refused { status, .. })
                if may_refuse_range(status) && (self.start.first_end.take().is_some() || is_rest) =>
            {
                Box::pin(self.request(false)).await
            }
            other => other,
        }?;
        let head = self.check_head(&reply);
        if self.fork.is_none() {
            self.note_first_response(&reply, matches!(head, Ok((_, None))));
        }
        let (Range { start, end }, coding) = head?;
        let (skip, host, fault) = (self.position - start, reply.host, ProtocolFault::IgnoresRange);
        self.skippable = self.skippable.checked_sub(skip).ok_or(OriginError::Protocol { host, fault })?;
        Ok(Some(BlobBody { body: DecodedBody { raw: reply.body, skip, coding }, end: end.min(self.end) }))
    }

    async fn read(&mut self, connection: &mut BlobBody) -> Result<Option<Bytes>, OriginError> {
        let BlobBody { body, end } = connection;
        let retry_policy = &mut self.route.retry_policy;
        let (expected, received) = (self.end, self.position);
        if received == expected {
            // The connection can be used again once the body has ended.
            let _ = body.chunk(retry_policy).await;
            return Ok(None);
        }
        let host = body.raw.host.name.clone();
        let next = body.next(retry_policy).await.map_err(|fault| fault.at(&host, received, expected))?;
        let Some(mut bytes) = next else {
            return Err(OriginError::Truncated { host, received, expected, source: None });
        };
        let left = *end - received;
        if bytes.len() as u64 > left && *end < expected {
            return Err(OriginError::Protocol { host, fault: ProtocolFault::ContentRange });
        }
        // What comes after the blob is no part of it; whether the blob is the right one its digest tells.
        bytes.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        self.position += bytes.len() as u64;
        retry_policy.advanced(bytes.len() as u64);
        if self.position == expected {
            body.raw.shorten_idle(END_WAIT);
        }
        Ok(Some(bytes))
    }
}

impl BlobRead {
    /// The URL that is requested in place of the registry.
    fn direct_url(&self) -> Option<&Url> {
        self.start.lent_url.as_ref().or(self.storage_url.as_ref().filter(|_| self.fork != Some(Fork::Rest)))
    }

    async fn request(&mut self, may_use_range: bool) -> Result<Reply, OriginError> {
        let direct = self.direct_url().cloned();
        let (endpoint, retry_policy) = self.route.next().await?;
        let target = Target { endpoint, repository: &self.layer.repository };
        let object = Object::Blob(self.layer.digest);
        let asked = &endpoint.url(target.repository, object);
        let (transport, url) = (&self.fetcher.transport, direct.as_ref().unwrap_or(asked));
        let is_forced = transport.configured_class(asked, url).unwrap_or(self.start.forces_ranges);
        let is_storage = is_forced || transport.is_storage(asked, url);
        let up_to = |end: u64| ByteRange::new(self.position, end - self.position);
        let want = match (self.fork, self.start.first_end) {
            _ if !may_use_range => Want::From(0),
            (Some(Fork::Rest), _) if self.position > 0 => Want::Rest(up_to(self.end)),
            (Some(Fork::Range | Fork::Retry), _) => Want::Section(up_to(self.end)),
            (None, Some(end)) if is_storage => Want::Section(up_to(end)),
            (None, Some(end)) if direct.is_none() => Want::First(up_to(end)),
            _ => Want::From(self.position),
        };
        if self.start.takes_slot && self.fork.is_none() && self.slot.is_none() && !is_storage {
            self.slot =
                Some(transport.pulls.acquire(&self.layer, self.start.image, &transport.budgets).await);
        }
        let blob = ObjectAsk { object, want };
        let reply = match &direct {
            Some(url) if self.start.lent_url.is_some() => {
                let endpoint = &endpoint.for_lent_url(url)?;
                self.fetcher.get_at(url, Target { endpoint, ..target }, blob, retry_policy).await?
            }
            Some(url) => self.fetcher.get_at(url, target, blob, retry_policy).await?,
            None => self.fetcher.get(target, blob, retry_policy).await?,
        };
        if self.fork.is_none() {
            let is_forced = transport.configured_class(asked, &reply.url).unwrap_or(is_forced);
            match is_forced || transport.is_storage(asked, &reply.url) {
                true => self.slot = None,
                false => self.start.first_end = None,
            }
            self.storage_url =
                (self.start.first_end.is_some() && reply.url != *asked).then(|| reply.url.clone());
        }
        Ok(reply)
    }

    /// Makes this read the first range, unless the server has ignored that range or the response is not usable as one.
    fn note_first_response(&mut self, reply: &Reply, is_usable: bool) {
        self.slot.iter().for_each(PullSlot::note_response);
        let gives_ranges = is_usable && (is_part(reply) || !reply.has_asked_for_range);
        match self.start.first_end.take().filter(|_| gives_ranges) {
            Some(end) => (self.end, self.fork) = (end, Some(Fork::Range)),
            None => self.storage_url = None,
        }
    }

    /// The part of the blob that the body holds, and its decoder. The part may begin before the position: a cache sends
    /// whole blocks, or the range was ignored.
    ///
    /// A length that is the blob's says that its bytes are sent as they are, whatever encoding the head claims: storages
    /// that were told "gzip" when a layer was uploaded claim it ever after.
    fn check_head(&self, reply: &Reply) -> Result<(Range<u64>, Option<Box<Gunzip>>), OriginError> {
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
            return fits.then_some((part, None)).ok_or_else(|| fault(ProtocolFault::ContentRange));
        }
        let part = 0..self.layer.size;
        if encoded && length != Some(self.layer.size) {
            let coding = Gunzip::of(encoding).ok_or_else(|| fault(ProtocolFault::ContentEncoding))?;
            return Ok((part, Some(coding)));
        }
        self.check_size(reply, length)?;
        Ok((part, None))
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

    fn first_range(&self) -> Option<(Arc<Host>, u64)> {
        let read = &self.0.protocol;
        read.fork.and(Some((self.0.connection()?.body.raw.host.clone(), read.end)))
    }

    fn fork(&self, Range { start, end }: Range<u64>, kind: Fork) -> Self {
        let read = &self.0.protocol;
        let mut route = if kind == Fork::Rest { read.route.fork() } else { read.route.fork_here() };
        if kind == Fork::Range {
            route.retry_policy = route.retry_policy.for_range();
        }
        Self(Resumed::new(BlobRead {
            fetcher: read.fetcher.clone(),
            layer: read.layer.clone(),
            route,
            start: read.start.clone(),
            position: start,
            end,
            fork: Some(kind),
            storage_url: read.storage_url.clone(),
            skippable: if kind == Fork::Rest { read.layer.size } else { 0 },
            slot: None,
        }))
    }
}

/// Some servers send a part with 200.
fn is_part(reply: &Reply) -> bool {
    reply.status == StatusCode::PARTIAL_CONTENT || content_range(&reply.headers).is_some()
}
