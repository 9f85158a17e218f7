//! The way by which a seed gets a blob from a client that follows its opening, when only the client can read the registry.
//!
//! The seed asks through a [`Supplier`](crate::Supplier), and the client answers through its [`Supply`]. A connection has one request at a time, and a new
//! one replaces it. TCP holds the client back while the seed takes no bytes.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use d7y_types::{ByteRange, Lane};
use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use crate::codec::{Header, Kind, MAX_MESSAGE_BYTES, MAX_REQUEST_BYTES, WireError};
use crate::connection::send;
use crate::lanes::Lanes;
use crate::supplier::{Requests, Supplied, SupplyRequest};
use crate::wire::Writer;

/// The numbers of a Supply frame.
const BYTES: u32 = 0;
const URL: u32 = 1;
const FAILED: u32 = 2;

/// The server's current request on one connection, with its number.
#[derive(Default)]
pub(crate) struct Pending(Mutex<Option<(u32, mpsc::Sender<Supplied>)>>);

impl Pending {
    /// Sends each request to the client, and cancels one whose answer was dropped.
    pub async fn send_requests(&self, mut requests: Requests, lanes: &Lanes) -> Infallible {
        for number in 1..u32::MAX {
            let dropped = async {
                self.current()?.1.closed().await;
                Some(())
            };
            let (wanted, answer) = tokio::select! {
                Some((wanted, answer)) = requests.recv() => (wanted, Some((number, answer))),
                Some(()) = dropped => (SupplyRequest::default(), None),
                else => break,
            };
            *self.0.lock() = answer;
            let ByteRange { offset, length } = wanted.range;
            let payload = [offset.to_le_bytes(), length.to_le_bytes()].concat();
            let mode = if wanted.skips_mirrors { 2 } else { wanted.accepts_url.into() };
            let header = Header::new(Kind::SupplyWanted, number, mode, payload.len());
            lanes.send(Lane::Demand, header, &payload).await;
        }
        std::future::pending().await
    }

    /// Passes on a Supply frame, unless it answers an earlier request.
    pub async fn receive(&self, header: Header, payload: Bytes) {
        let Some((_, answer)) = self.current().filter(|(number, _)| *number == header.stream) else { return };
        let text = || String::from_utf8_lossy(&payload).into_owned();
        let supplied = match header.number {
            BYTES => Supplied::Bytes(payload),
            URL => Supplied::Url(text()),
            _ => Supplied::Failed(text()),
        };
        let _ = answer.send(supplied).await;
    }

    fn current(&self) -> Option<(u32, mpsc::Sender<Supplied>)> {
        self.0.lock().clone()
    }
}

impl SupplyRequest {
    pub(crate) fn parse(header: Header, payload: &[u8]) -> Result<Self, WireError> {
        let (&[offset, length], []) = payload.as_chunks::<8>() else {
            return Err(WireError::Protocol("a request for a blob without its range"));
        };
        let range = ByteRange::new(u64::from_le_bytes(offset), u64::from_le_bytes(length));
        Ok(Self { range, accepts_url: header.number == 1, skips_mirrors: header.number == 2 })
    }
}

/// The client's end. It learns of requests only while its `OpenStream` is read.
pub struct Supply {
    pub(crate) requests: watch::Receiver<(u32, SupplyRequest)>,
    pub(crate) writer: Arc<tokio::sync::Mutex<Writer>>,
}

impl Supply {
    /// Answers each request with the parts that `read` returns, until the connection ends. Drop it only with the connection, because it
    /// may have written half a frame.
    pub async fn answer<S: Stream<Item = Supplied> + Unpin>(mut self, read: impl Fn(SupplyRequest) -> S) {
        let (mut number, mut parts) = (0, None);
        loop {
            let next = async { parts.as_mut().map(S::next)?.await };
            tokio::select! {
                biased;
                changed = self.requests.changed() => {
                    let (new, wanted) = *self.requests.borrow_and_update();
                    (number, parts) = (new, (changed.is_ok() && !wanted.range.is_empty()).then(|| read(wanted)));
                    if changed.is_err() {
                        return;
                    }
                }
                Some(part) = next => {
                    if send(&mut *self.writer.lock().await, &frames(number, &part)).await.is_err() {
                        return;
                    }
                }
            }
        }
    }
}

fn frames(request: u32, part: &Supplied) -> Vec<u8> {
    let most = MAX_REQUEST_BYTES as usize;
    let (number, payload) = match part {
        Supplied::Bytes(bytes) => (BYTES, &bytes[..]),
        Supplied::Url(url) if url.len() <= most => (URL, url.as_bytes()),
        Supplied::Url(_) => (URL, &b"too long"[..]),
        Supplied::Failed(why) => (FAILED, &why.as_bytes()[..why.len().min(MAX_MESSAGE_BYTES)]),
    };
    let mut frames = Vec::with_capacity(payload.len() + payload.len() / 512 + 32);
    for payload in payload.chunks(most) {
        frames.put_slice(&Header::new(Kind::Supply, request, number, payload.len()).encode());
        frames.put_slice(payload);
    }
    frames
}
