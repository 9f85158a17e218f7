//! Reads one version of a file over HTTP.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use d7y_types::{ByteRange, Expense, FileVersion};
use futures_util::{StreamExt, TryFutureExt};
use http::StatusCode;

use crate::error::{OriginError, ProtocolFault};
use crate::net::{Host, RetryPolicy, Want, is_signed};
use crate::read::gunzip::{DecodedBody, Gunzip};
use crate::read::ranged::{BodyStream, Fork, RangeUse, Ranged, Response, may_refuse_range};
use crate::read::resume::{Protocol, Resumed, Retry};
use crate::web::client::{FileClient, FileReply};
use crate::web::identity::is_resumable;

/// A longer range is a download to the cluster's budget.
const SHORT_BYTES: u64 = 1 << 20;

pub(crate) struct WebRead {
    client: FileClient,
    version: FileVersion,
    position: u64,
    /// Set when only a range is read.
    end: Option<u64>,
    if_ignored: IfIgnored,
    /// The form in which a range is requested.
    part: fn(ByteRange) -> Want,
    /// The end of the first range, until the first response of a download that may use ranges.
    first_end: Option<u64>,
    retry_policy: RetryPolicy,
    /// The last answer was a part of a file of unknown length: only the refusal of the next one says that it was the last.
    is_open_ended: bool,
    /// The position at which a complete response of a hub or storage has last ended too early.
    ended_at: Option<u64>,
    was_refused: bool,
}

/// The use of a response that begins before the requested range.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfIgnored {
    Skip,
    /// The stream gives all of the response, and the rest of the file.
    ReadAll,
    Fail,
}

pub(crate) struct Connected {
    body: DecodedBody,
    is_whole_object: bool,
}

impl WebRead {
    pub fn new(client: FileClient, version: FileVersion, position: u64) -> Self {
        Self {
            retry_policy: client.retry_policy(),
            client: FileClient { target: Some(client.target.clone().unwrap_or_default()), ..client },
            version,
            position,
            end: None,
            if_ignored: IfIgnored::Skip,
            part: Want::Section,
            first_end: None,
            is_open_ended: false,
            ended_at: None,
            was_refused: false,
        }
    }

    /// Reads a range. If the origin ignores the range, the stream gives the whole file instead, so that a reader of many ranges does
    /// not download the beginning for each.
    pub fn of_range(client: FileClient, version: FileVersion, range: Range<u64>) -> Self {
        let mut stream = Self::exactly(client, version, range.clone());
        stream.if_ignored = IfIgnored::ReadAll;
        if range.end - range.start <= SHORT_BYTES {
            stream.retry_policy.bulk_expense = Expense::Request;
        }
        stream
    }

    /// Reads a range, and fails if the origin ignores it.
    pub fn exactly(client: FileClient, version: FileVersion, range: Range<u64>) -> Self {
        Self { end: Some(range.end), if_ignored: IfIgnored::Fail, ..Self::new(client, version, range.start) }
    }

    /// The same read for a caller that takes all bytes at once. A server that is no storage gets few such requests at a time.
    pub fn into_memory(self) -> Self {
        Self { part: Want::Part, ..self }
    }

    /// The rest of the file, in parallel ranges if it is at storage and its version allows them.
    pub fn into_download(mut self, ranges: RangeUse) -> BodyStream {
        let size =
            self.version.bytes.filter(|_| is_resumable(&self.version, self.client.digest)).unwrap_or(0);
        self.retry_policy.replaces_silence = size > 0;
        self.first_end = ranges.first_range(self.position, size).map(|range| range.end);
        let download = move |first| Ranged::download(first, size, ranges);
        Resumed::new(self).connect().map_ok(download).try_flatten_stream().boxed()
    }

    /// All of a range that fits in memory.
    pub async fn into_vec(self) -> Result<Vec<u8>, OriginError> {
        let (end, mut stream) = (self.end, Resumed::new(self.into_memory()));
        let all = stream.read_to_end().await?;
        if end.is_some_and(|end| stream.offset() < end) {
            return Err(OriginError::Changed { host: stream.protocol.host() });
        }
        Ok(all)
    }

    fn host(&self) -> String {
        self.client.url.host_str().unwrap_or_default().to_owned()
    }

    fn is_at_end(&self) -> bool {
        self.end.is_some_and(|end| self.position >= end)
    }
}

impl Protocol for WebRead {
    type Connection = Connected;

    /// Also learns the file's length, if that was not known.
    async fn open(&mut self) -> Result<Option<Connected>, OriginError> {
        if self.is_at_end() || (self.version.bytes == Some(self.position) && self.position > 0) {
            return Ok(None);
        }
        let (host, is_exact) = (self.host(), self.if_ignored == IfIgnored::Fail);
        if self.position > 0 && !is_exact && !is_resumable(&self.version, self.client.digest) {
            return Err(OriginError::NotResumable { host, received: self.position });
        }
        self.retry_policy.due().await.begin(&host)?;
        let Self { client, version, position, retry_policy, first_end, .. } = self;
        let up_to = |end: u64| ByteRange::new(*position, end - *position);
        let part = match (*first_end, self.end.map(up_to)) {
            (Some(end), _) => Want::First(up_to(end)),
            (_, Some(range)) if Some(range.length) != version.bytes => (self.part)(range),
            _ => Want::From(*position),
        };
        let must_match = is_exact && !matches!(part, Want::From(_));
        let is_rest = matches!(part, Want::Rest(_));
        let mut reply = client.ask(part, retry_policy).await?;
        // A range of an encoded body cannot be decoded.
        let is_encoded_part = reply.encoding().is_some() && reply.head.is_part();
        if reply.has_asked_for_range
            && (is_encoded_part
                || (may_refuse_range(reply.status) && (first_end.take().is_some() || is_rest)))
        {
            drop(reply);
            reply = client.ask(Want::From(0), retry_policy).await?;
        }
        if self.is_open_ended && reply.ends_at(*position) {
            return Ok(None);
        }
        let (reply, start) = check(reply, client, version)?;
        let fault = |fault| OriginError::Protocol { host: reply.host.clone(), fault };
        if must_match && reply.status != StatusCode::PARTIAL_CONTENT {
            return Err(fault(ProtocolFault::IgnoresRange));
        }
        let coding =
            reply.encoding().map(|it| Gunzip::of(it.as_bytes()).ok_or(ProtocolFault::ContentEncoding));
        let coding = coding.transpose().map_err(fault)?;
        let skip = position.checked_sub(start).filter(|skip| *skip == 0 || !must_match);
        let mut skip = skip.ok_or_else(|| fault(ProtocolFault::ContentRange))?;
        let found = reply.head.version();
        if !is_resumable(version, client.digest) {
            // This first response defines the version. The step keeps a length alone from making it resumable.
            *version = FileVersion { bytes: version.bytes, step: Some(0), ..found.clone() };
        }
        // A part may be shorter than was asked for (RFC 9110, section 15.3.7): its end is not the file's.
        version.bytes = version.bytes.or(found.bytes);
        self.is_open_ended = version.bytes.is_none() && reply.head.is_part();
        let gives_ranges =
            client.is_storage(reply.url()) && (reply.head.is_part() || !reply.has_asked_for_range);
        if let Some(end) = first_end.take().filter(|_| gives_ranges) {
            (self.end, self.if_ignored) = (Some(end), IfIgnored::Fail);
        }
        if self.if_ignored == IfIgnored::ReadAll {
            self.if_ignored = IfIgnored::Skip;
            if skip > 0 {
                *position -= std::mem::take(&mut skip);
                self.end = version.bytes.or(self.end);
            }
        }
        let is_whole_object = (reply.is_hub() || is_signed(reply.url().as_str())) && !reply.head.is_part();
        Ok(Some(Connected { body: DecodedBody { raw: reply.body, skip, coding }, is_whole_object }))
    }

    async fn read(&mut self, connection: &mut Connected) -> Result<Option<Bytes>, OriginError> {
        let Connected { body, is_whole_object } = connection;
        let (size, received) = (self.version.bytes, self.position);
        let expected = size.unwrap_or_default();
        if self.is_at_end() {
            return Ok(None);
        }
        let mut bytes = match body.next(&mut self.retry_policy).await {
            Ok(Some(bytes)) => bytes,
            Ok(None) if size.map_or(!self.is_open_ended, |size| size == received) => return Ok(None),
            // A proxy may end one response early. Two that end at the same byte state another length, as a Content-Length would.
            Ok(None) if *is_whole_object && body.skip == 0 && self.ended_at == Some(received) => {
                return Err(OriginError::Changed { host: self.host() });
            }
            Ok(None) => {
                self.ended_at = Some(received);
                return Err(OriginError::Truncated { host: self.host(), received, expected, source: None });
            }
            Err(fault) => return Err(fault.at(&body.raw.host.name, received, expected)),
        };
        if size.is_some_and(|size| received + bytes.len() as u64 > size) {
            return Err(OriginError::TooLong { host: self.host(), expected });
        }
        self.retry_policy.advanced(bytes.len() as u64);
        bytes.truncate(self.end.and_then(|end| (end - received).try_into().ok()).unwrap_or(usize::MAX));
        self.position += bytes.len() as u64;
        Ok(Some(bytes))
    }
}

impl Retry for WebRead {
    fn after(&mut self, error: OriginError) -> Result<(), OriginError> {
        // A CDN may refuse a valid signature once, and a seed that preheats a file cannot request another URL.
        let is_new =
            self.position == 0 && self.client.digest.is_some() && is_signed(self.client.url.as_str());
        match error {
            OriginError::NoAccess { .. } if is_new && !std::mem::replace(&mut self.was_refused, true) => {
                Ok(())
            }
            OriginError::TooLong { .. } => Err(error),
            _ => self.retry_policy.after(error),
        }
    }
}

impl Response for Resumed<WebRead> {
    async fn read(&mut self) -> Result<Option<Bytes>, OriginError> {
        self.next().await
    }

    fn offset(&self) -> u64 {
        self.protocol.position
    }

    fn first_range(&self) -> Option<(Arc<Host>, u64)> {
        Some((self.connection()?.body.raw.host.clone(), self.protocol.end?))
    }

    fn fork(&self, range: Range<u64>, kind: Fork) -> Self {
        let read = WebRead::exactly(self.protocol.client.clone(), self.protocol.version.clone(), range);
        Self::new(match kind {
            Fork::Range => WebRead { retry_policy: read.retry_policy.for_range(), ..read },
            Fork::Retry => read,
            Fork::Rest => WebRead { part: Want::Rest, if_ignored: IfIgnored::Skip, ..read },
        })
    }
}

/// The answer and where it begins, if it is of this version.
fn check(
    reply: FileReply,
    client: &FileClient,
    version: &FileVersion,
) -> Result<(FileReply, u64), OriginError> {
    // Shorter by now than where it was to be gone on with.
    if reply.status.as_u16() == 416 {
        return Err(OriginError::Changed { host: reply.host });
    }
    if !reply.status.is_success() {
        return Err(reply.refusal());
    }
    if !reply.head.confirms(version, client.digest) {
        return Err(OriginError::Changed { host: reply.host });
    }
    // Without a Content-Range, only a body of the file's length has a known start.
    let is_whole = version.bytes.is_some() && reply.head.body_bytes() == version.bytes;
    match reply.head.start().or(is_whole.then_some(0)) {
        Some(start) => Ok((reply, start)),
        None => Err(OriginError::Protocol { host: reply.host, fault: ProtocolFault::ContentRange }),
    }
}
