//! Reads one version of a file over HTTP, on one connection at a time, and resumes what breaks off.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use d7y_types::{Expense, FileVersion};
use http::StatusCode;

use crate::error::{OriginError, ProtocolFault};
use crate::net::{Body, BodyFault, Host, Patience};
use crate::read::ranged::{BodyStream, RangeUse, Ranged, Response};
use crate::web::client::{FileClient, FileReply, Part, rest};
use crate::web::identity::is_resumable;

/// A longer range is a download to the cluster's budget.
const SHORT_BYTES: u64 = 1 << 20;

pub(crate) struct WebStream {
    client: FileClient,
    version: FileVersion,
    position: u64,
    /// Set when only a range is read.
    end: Option<u64>,
    if_ignored: IfIgnored,
    /// A new connection begins here, if that is beyond the position.
    resume_at: u64,
    patience: Patience,
    connected: Option<Connected>,
    /// The last answer was a part of a file of unknown length: only the refusal of the next one says that it was the last.
    is_open_ended: bool,
    is_finished: bool,
}

/// The use of a response that begins before the requested range.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfIgnored {
    Skip,
    /// The stream gives all of the response, and the rest of the file.
    ReadAll,
    Fail,
}

struct Connected {
    body: Body,
    /// Bytes left before the position, from an origin that ignores ranges.
    skip: u64,
}

impl WebStream {
    pub fn new(client: FileClient, version: FileVersion, position: u64) -> Self {
        Self {
            patience: client.patience(),
            client: FileClient { target: Some(client.target.clone().unwrap_or_default()), ..client },
            version,
            position,
            end: None,
            if_ignored: IfIgnored::Skip,
            resume_at: 0,
            connected: None,
            is_open_ended: false,
            is_finished: false,
        }
    }

    /// Reads a range. If the origin ignores the range, the stream gives the whole file instead, so that a reader of many ranges does
    /// not download the beginning for each.
    pub fn of_range(client: FileClient, version: FileVersion, range: Range<u64>) -> Self {
        let mut stream = Self::exactly(client, version, range.clone());
        stream.if_ignored = IfIgnored::ReadAll;
        if range.end - range.start <= SHORT_BYTES {
            stream.patience.bulk_expense = Expense::Request;
        }
        // The client of an endpoint has timeouts of its own.
        if stream.client.is_proxied {
            stream.patience.bear_drips();
        }
        stream
    }

    /// Reads a range, and fails if the origin ignores it.
    pub fn exactly(client: FileClient, version: FileVersion, range: Range<u64>) -> Self {
        Self { end: Some(range.end), if_ignored: IfIgnored::Fail, ..Self::new(client, version, range.start) }
    }

    /// The rest of the file, over several connections if the version allows ranges and they are faster.
    pub fn into_download(self, ranges: RangeUse) -> BodyStream {
        let size = self.version.bytes.filter(|_| is_resumable(&self.version, self.client.digest));
        Ranged::download(self, size, ranges)
    }

    /// All of a range that fits in memory.
    pub async fn into_vec(mut self) -> Result<Vec<u8>, OriginError> {
        let mut all = Vec::new();
        while let Some(part) = self.read().await? {
            all.extend_from_slice(&part);
        }
        if self.end.is_some_and(|end| self.position < end) {
            return Err(OriginError::Changed {
                host: self.client.url.host_str().unwrap_or_default().to_owned(),
            });
        }
        Ok(all)
    }

    /// Requests the bytes from the position on, and learns the file's length where that was not known. `None` when there is no rest.
    async fn connect(&mut self) -> Result<Option<Connected>, OriginError> {
        let Self { client, version, position, patience, .. } = self;
        let part = match self.end.map(|end| *position..end) {
            Some(range) if Some(range.end - range.start) != version.bytes => Part::Range(range),
            _ => Part::From(*position),
        };
        let must_match = self.if_ignored == IfIgnored::Fail && matches!(part, Part::Range(_));
        let reply = client.ask(part, patience).await?;
        if self.is_open_ended && reply.ends_at(*position) {
            return Ok(None);
        }
        let (reply, start) = check(reply, client, version)?;
        let fault = |fault| OriginError::Protocol { host: reply.host.clone(), fault };
        if must_match && reply.status != StatusCode::PARTIAL_CONTENT {
            return Err(fault(ProtocolFault::IgnoresRange));
        }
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
        if skip > 0 {
            patience.bear_drips();
        }
        if self.if_ignored == IfIgnored::ReadAll {
            self.if_ignored = IfIgnored::Skip;
            if skip > 0 {
                *position -= std::mem::take(&mut skip);
                self.end = version.bytes.or(self.end);
            }
        }
        Ok(Some(Connected { body: reply.body, skip }))
    }

    async fn advance(&mut self) -> Result<Option<Bytes>, OriginError> {
        loop {
            if self.connected.is_none() {
                self.position = self.position.max(self.resume_at);
            }
            let Self { client, version, position, patience, .. } = self;
            let may_request = self.if_ignored == IfIgnored::Fail || is_resumable(version, client.digest);
            let read = match &mut self.connected {
                Some(connected) => connected.read(patience).await,
                None if version.bytes == Some(*position) && *position > 0 => return Ok(None),
                None if *position > 0 && !may_request => {
                    let host = client.url.host_str().unwrap_or_default().to_owned();
                    return Err(OriginError::NotResumable { host, received: *position });
                }
                None => {
                    patience.begin(client.url.host_str().unwrap_or_default())?;
                    match self.connect().await {
                        Ok(None) => return Ok(None),
                        Ok(connected) => {
                            self.connected = connected;
                            continue;
                        }
                        Err(error) => Err(error),
                    }
                }
            };
            let Self { client, version, position, patience, connected, is_open_ended, .. } = self;
            let expected = version.bytes;
            match read {
                Ok(Some(bytes)) if expected.is_some_and(|end| *position + bytes.len() as u64 > end) => {
                    let host = client.url.host_str().unwrap_or_default().to_owned();
                    return Err(OriginError::TooLong { host, expected: expected.unwrap_or_default() });
                }
                Ok(Some(bytes)) => {
                    patience.advanced(bytes.len() as u64);
                    return Ok(Some(bytes));
                }
                Ok(None) if expected.map_or(!*is_open_ended, |expected| expected == *position) => {
                    return Ok(None);
                }
                Ok(None) => {
                    let (host, received) = (client.url.host_str().unwrap_or_default().to_owned(), *position);
                    let expected = expected.unwrap_or_default();
                    *connected = None;
                    rest(patience, OriginError::Truncated { host, received, expected, source: None }).await?;
                }
                Err(mut error) => {
                    if let OriginError::Truncated { received, expected: all, .. } = &mut error {
                        (*received, *all) = (*position, expected.unwrap_or_default());
                    }
                    *connected = None;
                    rest(patience, error).await?;
                }
            }
        }
    }
}

impl Response for WebStream {
    /// Also `None` after an error.
    async fn read(&mut self) -> Result<Option<Bytes>, OriginError> {
        if self.is_finished || self.end.is_some_and(|end| self.position >= end) {
            return Ok(None);
        }
        let mut next = self.advance().await;
        match &mut next {
            Ok(Some(bytes)) => {
                if let Some(end) = self.end {
                    bytes.truncate(usize::try_from(end - self.position).unwrap_or(usize::MAX));
                }
                self.position += bytes.len() as u64;
            }
            Ok(None) | Err(_) => (self.is_finished, self.connected) = (true, None),
        }
        next
    }

    fn offset(&self) -> u64 {
        self.position
    }

    fn host(&self) -> Option<Arc<Host>> {
        self.connected.as_ref().map(|connected| connected.body.host.clone())
    }

    fn fork(&self, range: Range<u64>) -> Self {
        let patience = self.client.patience().for_range();
        Self { patience, ..Self::exactly(self.client.clone(), self.version.clone(), range) }
    }

    fn succeed(&mut self, _: &Self) {
        (self.patience, self.if_ignored) = (self.client.patience(), IfIgnored::Skip);
    }

    fn resume_at(&mut self, offset: u64) {
        self.resume_at = offset;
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
    match reply.head.start() {
        Some(start) => Ok((reply, start)),
        None => Err(OriginError::Protocol { host: reply.host, fault: ProtocolFault::ContentRange }),
    }
}

impl Connected {
    /// The next new bytes; none at the end of the body.
    async fn read(&mut self, patience: &mut Patience) -> Result<Option<Bytes>, OriginError> {
        loop {
            let host = self.body.host.name.clone();
            let mut bytes = match self.body.chunk(patience).await {
                Ok(Some(bytes)) => bytes,
                Ok(None) => return Ok(None),
                Err(BodyFault::Stalled(error)) => return Err(error),
                Err(BodyFault::Lost(source)) => {
                    let source = Some(source);
                    return Err(OriginError::Truncated { host, received: 0, expected: 0, source });
                }
            };
            patience.arrived(bytes.len() as u64);
            let skipped = self.skip.min(bytes.len() as u64);
            self.skip -= skipped;
            bytes.advance(usize::try_from(skipped).expect("not more than the length of a buffer"));
            if !bytes.is_empty() {
                return Ok(Some(bytes));
            }
        }
    }
}
