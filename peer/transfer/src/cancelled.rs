use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::codec::Header;
use crate::table::TableQuota;

/// More are forgotten, and sent: as many as a connection can have queued.
const MOST: usize = 16 << 10;

/// Stream and chunk, and the last request that the cancellation applies to.
pub(crate) type Cancellation = ((u32, u32), u64);

/// Chunks that a client has asked for and does not want any more, of one connection. Requests are numbered, so that a chunk
/// that is asked for anew is sent.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cancelled(Arc<Mutex<HashMap<(u32, u32), u64>>>);

impl Cancelled {
    /// Takes back these chunks as far as they were asked for up to a request.
    pub fn note(&self, stream: u32, numbers: &[u32], request: u64, quota: &mut TableQuota) {
        let mut cancelled = self.0.lock();
        for number in numbers {
            if cancelled.len() >= MOST || !quota.allows(cancelled.len() + 1) {
                cancelled.clear();
            }
            cancelled.insert((stream, *number), request);
        }
    }

    /// True when a frame that was asked for with this request is not to be sent.
    pub fn has(&self, frame: &Header, request: u64) -> bool {
        let cancelled = self.0.lock();
        cancelled.get(&(frame.stream, frame.number)).is_some_and(|last| request <= *last)
    }
}
