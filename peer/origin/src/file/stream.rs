use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use bytes::{Buf, Bytes};
use d7y_types::{Expense, FileVersion};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::error::{OriginError, ProtocolFault};
use crate::file::client::{FileClient, FileReply, Part, rest};
use crate::file::identity::is_resumable;
use crate::file::width::Run;
use crate::patience::Patience;
use crate::transport::{Body, BodyFault};

/// A file from this length on may be read over several connections: one alone is held back by many origins, or by a long way.
const LARGE_BYTES: u64 = 16 << 20;
/// The number of bytes asked for in one request when a file is read over several connections.
const SPAN_BYTES: u64 = 4 << 20;
/// A longer range is a download to the cluster's budget.
const SHORT_BYTES: u64 = 1 << 20;

/// The bytes of one version of a file in order, over as many connections as it takes.
pub(super) struct WebStream {
    client: FileClient,
    version: FileVersion,
    position: u64,
    /// Set when only a range is read.
    limit: Option<Limit>,
    state: WebStreamState,
}

#[derive(Clone, Copy)]
struct Limit {
    end: u64,
    /// No response has arrived yet.
    is_new: bool,
}

enum WebStreamState {
    Spans(Spans),
    /// One connection after the other, with what is known of how patient to be.
    One {
        patience: Patience,
        connected: Option<Connected>,
        /// The last answer was a part of a file of unknown length: only the refusal of the next one says that it was the last.
        is_open_ended: bool,
    },
    Finished,
}

/// Several parts that are under way. The first one is given while it comes, and the others gather meanwhile.
#[derive(Default)]
struct Spans {
    reading: FuturesUnordered<BoxFuture<'static, ()>>,
    /// In the order of the file; none holds more than its span.
    gathered: VecDeque<UnboundedReceiver<Result<Bytes, OriginError>>>,
    /// The first byte that is not asked for yet.
    next: u64,
    run: Run,
    /// Of that run: its beginning, and the spans that were asked for.
    began: Option<Instant>,
    asked: u32,
}

impl Spans {
    async fn next(
        &mut self,
        client: &FileClient,
        version: &FileVersion,
    ) -> Option<Result<Bytes, OriginError>> {
        let end = version.bytes.unwrap_or_default();
        loop {
            if self.asked == self.run.spans()
                && self.gathered.is_empty()
                && let Some(began) = self.began.take()
            {
                (self.run, self.asked) = (self.run.next(began.elapsed()), 0);
            }
            while self.gathered.len() < self.run.connections()
                && self.asked < self.run.spans()
                && self.next < end
            {
                self.began.get_or_insert_with(Instant::now);
                self.asked += 1;
                let (to, gathered) = unbounded_channel();
                let missing = self.next..end.min(self.next + SPAN_BYTES);
                self.next = missing.end;
                let span = Span { client: client.clone(), version: version.clone(), missing, to };
                self.reading.push(Box::pin(span.read()));
                self.gathered.push_back(gathered);
            }
            let first = self.gathered.front_mut()?;
            tokio::select! {
                biased;
                Some(()) = self.reading.next() => {}
                part = first.recv() => match part {
                    Some(part) => return Some(part),
                    None => drop(self.gathered.pop_front()),
                },
            }
        }
    }
}

struct Connected {
    body: Body,
    /// Bytes left before the position, from an origin that ignores ranges.
    skip: u64,
}

impl WebStream {
    pub(super) fn new(client: FileClient, version: FileVersion, position: u64) -> Self {
        let client = FileClient { target: Some(client.target.clone().unwrap_or_default()), ..client };
        let left = version.bytes.map_or(0, |bytes| bytes.saturating_sub(position));
        let state = match left >= LARGE_BYTES && is_resumable(&version, client.digest) {
            true => WebStreamState::Spans(Spans { next: position, ..Spans::default() }),
            false => one(&client),
        };
        Self { client, version, position, limit: None, state }
    }

    /// Reads a range over one connection at a time. If the origin ignores the range, the stream gives the whole file instead, so that
    /// a reader of many ranges does not download the beginning for each.
    pub(super) fn of_range(client: FileClient, version: FileVersion, range: Range<u64>) -> Self {
        let mut patience = client.patience();
        if range.end - range.start <= SHORT_BYTES {
            patience.bulk_expense = Expense::Request;
        }
        // The client of an endpoint has timeouts of its own.
        if client.is_proxied {
            patience.bear_drips();
        }
        let state = WebStreamState::One { patience, connected: None, is_open_ended: false };
        Self {
            client,
            version,
            position: range.start,
            limit: Some(Limit { end: range.end, is_new: true }),
            state,
        }
    }

    /// The offset of the next bytes in the file.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The next bytes, never empty; none after the last one or after an error.
    ///
    /// # Errors
    /// Only what retrying did not or could not mend.
    pub async fn next(&mut self) -> Option<Result<Bytes, OriginError>> {
        if self.limit.is_some_and(|limit| self.position >= limit.end) {
            return None;
        }
        let mut next = self.advance().await.transpose();
        match &mut next {
            Some(Ok(bytes)) => {
                if let Some(Limit { end, .. }) = self.limit {
                    bytes.truncate(usize::try_from(end - self.position).unwrap_or(usize::MAX));
                }
                self.position += bytes.len() as u64;
            }
            Some(Err(_)) | None => self.state = WebStreamState::Finished,
        }
        next
    }

    async fn advance(&mut self) -> Result<Option<Bytes>, OriginError> {
        if let WebStreamState::Spans(spans) = &mut self.state {
            match spans.next(&self.client, &self.version).await {
                // It gives the whole file or nothing.
                Some(Err(OriginError::Protocol { fault: ProtocolFault::IgnoresRange, .. })) => {
                    self.state = one(&self.client);
                }
                other => return other.transpose(),
            }
        }
        self.advance_one().await
    }

    async fn advance_one(&mut self) -> Result<Option<Bytes>, OriginError> {
        let Self { client, version, position, limit, state } = self;
        let WebStreamState::One { patience, connected, is_open_ended } = state else { return Ok(None) };
        loop {
            let read = match connected {
                Some(connected) => connected.read(patience).await,
                None if version.bytes == Some(*position) && *position > 0 => return Ok(None),
                None if *position > 0 && !is_resumable(version, client.digest) => {
                    let host = client.url.host_str().unwrap_or_default().to_owned();
                    return Err(OriginError::NotResumable { host, received: *position });
                }
                None => {
                    patience.begin(client.url.host_str().unwrap_or_default())?;
                    let part = match limit.map(|limit| *position..limit.end) {
                        Some(range) if Some(range.end - range.start) != version.bytes => Part::Range(range),
                        _ => Part::From(*position),
                    };
                    match connect(client, version, part, is_open_ended, patience).await {
                        Ok(None) => return Ok(None),
                        Ok(Some(mut new)) => {
                            if let Some(limit) = limit
                                && std::mem::take(&mut limit.is_new)
                                && new.skip > 0
                            {
                                *position -= std::mem::take(&mut new.skip);
                                limit.end = version.bytes.unwrap_or(limit.end);
                            }
                            *connected = Some(new);
                            continue;
                        }
                        Err(error) => Err(error),
                    }
                }
            };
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

fn one(client: &FileClient) -> WebStreamState {
    WebStreamState::One { patience: client.patience(), connected: None, is_open_ended: false }
}

/// Asks for a part of the file, and learns its length where that was not known. Nothing when there is no rest.
async fn connect(
    client: &FileClient,
    version: &mut FileVersion,
    part: Part,
    is_open_ended: &mut bool,
    patience: &mut Patience,
) -> Result<Option<Connected>, OriginError> {
    let position = part.start();
    let reply = client.ask(part, patience).await?;
    if *is_open_ended && reply.ends_at(position) {
        return Ok(None);
    }
    let (reply, start) = check(reply, client, version)?;
    let fault = ProtocolFault::ContentRange;
    let skip = position.checked_sub(start);
    let skip = skip.ok_or_else(|| OriginError::Protocol { host: reply.host.clone(), fault })?;
    let found = reply.head.version();
    if !is_resumable(version, client.digest) {
        // This first response defines the version. The step keeps a length alone from making it resumable.
        *version = FileVersion { bytes: version.bytes, step: Some(0), ..found.clone() };
    }
    // A part may be shorter than was asked for (RFC 9110, section 15.3.7): its end is not the file's.
    version.bytes = version.bytes.or(found.bytes);
    *is_open_ended = version.bytes.is_none() && reply.head.is_part();
    if skip > 0 {
        patience.bear_drips();
    }
    Ok(Some(Connected { body: reply.body, skip }))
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

pub(super) async fn part(
    client: FileClient,
    version: FileVersion,
    missing: Range<u64>,
) -> Result<Vec<u8>, OriginError> {
    let (to, mut gathered) = unbounded_channel();
    Span { client, version, missing, to }.read().await;
    Ok(std::iter::from_fn(|| gathered.try_recv().ok()).collect::<Result<Vec<_>, _>>()?.concat())
}

/// One part of a file, over as many connections as it takes.
struct Span {
    client: FileClient,
    version: FileVersion,
    missing: Range<u64>,
    to: UnboundedSender<Result<Bytes, OriginError>>,
}

impl Span {
    async fn read(mut self) {
        if let Err(error) = self.read_patiently().await {
            let _ = self.to.send(Err(error));
        }
    }

    async fn read_patiently(&mut self) -> Result<(), OriginError> {
        let mut patience = self.client.patience();
        loop {
            patience.begin(self.client.url.host_str().unwrap_or_default())?;
            match self.read_once(&mut patience).await {
                Ok(()) => return Ok(()),
                Err(error) => rest(&mut patience, error).await?,
            }
        }
    }

    async fn read_once(&mut self, patience: &mut Patience) -> Result<(), OriginError> {
        let Self { client, version, missing, to } = self;
        let (reply, start) =
            check(client.ask(Part::Range(missing.clone()), patience).await?, client, version)?;
        if reply.status.as_u16() != 206 && Some(missing.end - missing.start) != version.bytes {
            return Err(OriginError::Protocol { host: reply.host, fault: ProtocolFault::IgnoresRange });
        }
        if start != missing.start {
            return Err(OriginError::Protocol { host: reply.host, fault: ProtocolFault::ContentRange });
        }
        let mut connected = Connected { body: reply.body, skip: 0 };
        while !missing.is_empty() {
            let Some(mut bytes) = connected.read(patience).await? else {
                let (received, expected) = (missing.start, missing.end);
                return Err(OriginError::Truncated { host: reply.host, received, expected, source: None });
            };
            bytes.truncate(usize::try_from(missing.end - missing.start).expect("a span fits in memory"));
            patience.advanced(bytes.len() as u64);
            missing.start += bytes.len() as u64;
            // The receiver is dropped together with this future.
            let _ = to.send(Ok(bytes));
        }
        Ok(())
    }
}
