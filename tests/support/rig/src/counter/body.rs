//! A response body that is counted, and broken, changed or stalled as its [`Answer`] says.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::Sleep;

use super::{Answer, Asked, BoxedError, Shared};

/// hyper drops what it has buffered when a body fails. This pause lets it send the bytes that were counted.
const BEFORE_OUTAGE: Duration = Duration::from_secs(1);

pub(super) fn counted(body: Incoming, asked: Asked, answer: &Answer, shared: Arc<Shared>) -> Counted {
    Counted { body, asked, shared, answer: answer.clone(), sent: 0, breaking: Breaking::No, stall: None }
}

/// A response body on its way to the client.
pub(super) struct Counted {
    body: Incoming,
    asked: Asked,
    shared: Arc<Shared>,
    sent: u64,
    breaking: Breaking,
    answer: Answer,
    stall: Option<Pin<Box<Sleep>>>,
}

/// How far a break on request has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Breaking {
    No,
    Flush,
    Now,
}

impl Counted {
    fn pass(&mut self, data: Bytes) -> Result<Bytes, BoxedError> {
        let (breaks_at, flips_at) = match self.answer {
            Answer::Break(offset) | Answer::Outage(offset, _) => (offset.checked_sub(self.sent), None),
            Answer::Flip(offset) => (None, offset.checked_sub(self.sent)),
            _ => (None, None),
        };
        let data = match breaks_at {
            Some(left) if left < data.len() as u64 => {
                self.breaking = Breaking::Flush;
                if matches!(self.answer, Answer::Outage(..)) {
                    self.stall = Some(Box::pin(tokio::time::sleep(BEFORE_OUTAGE)));
                }
                data.slice(..usize::try_from(left)?)
            }
            _ => data,
        };
        let length = data.len() as u64;
        let end = self.sent + length;
        let data = match flips_at {
            Some(offset) if offset < length => {
                let mut changed = data.to_vec();
                changed[usize::try_from(offset)?] ^= 1;
                changed.into()
            }
            _ => data,
        };
        if let Answer::Stall(offsets, time) = &self.answer
            && offsets.iter().any(|offset| (self.sent..end).contains(offset))
        {
            self.stall = Some(Box::pin(tokio::time::sleep(*time)));
        }
        self.sent = end;
        self.shared.count(&self.asked, |_, bytes| *bytes += length);
        Ok(data)
    }
}

impl Body for Counted {
    type Data = Bytes;
    type Error = BoxedError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxedError>>> {
        if let Some(stall) = &mut self.stall {
            std::task::ready!(stall.as_mut().poll(context));
            self.stall = None;
        }
        match self.breaking {
            Breaking::No => {}
            // What came before the break goes out first: hyper flushes while a body is pending.
            Breaking::Flush => {
                self.breaking = Breaking::Now;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            Breaking::Now => {
                if let Answer::Outage(_, time) = self.answer {
                    self.shared.outage.send_replace(Some(time));
                }
                return Poll::Ready(Some(Err("broken on request".into())));
            }
        }
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(frame.map(|frame| match frame?.into_data() {
            Ok(data) => self.pass(data).map(Frame::data),
            Err(other) => Ok(other),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.breaking == Breaking::No && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
