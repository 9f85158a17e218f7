//! Lets an interrupted download finish the ranges that it has requested.
//!
//! A partial file grows in order, so later ranges wait in memory. The origin would have to send them again.

use std::future::pending;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use d7y_origin::{BodyStream, Fetched, OriginError, RangeUse, Run};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::sync::watch;

/// The longest delay of the command's exit. A user would press Ctrl-C again after that.
const LIMIT: Duration = Duration::from_secs(1);

/// True after the interrupt. Each running download holds a receiver.
#[derive(Default)]
pub struct Drain(watch::Sender<bool>);

struct Gate {
    is_interrupted: watch::Receiver<bool>,
    /// The end of the last range that was requested, or 0 for a download in one response.
    requested_to: AtomicU64,
}

impl Drain {
    /// Opens a download that begins at `offset`. After an interrupt, it delivers the requested ranges and then never ends.
    pub fn open(
        &self,
        offset: u64,
        open: impl FnOnce(RangeUse) -> Result<BodyStream, OriginError>,
    ) -> Result<BodyStream, OriginError> {
        let gate = Arc::new(Gate { is_interrupted: self.0.subscribe(), requested_to: AtomicU64::new(0) });
        let parts = open(RangeUse { fetched: Some(gate.clone()), ..RangeUse::default() })?;
        let next = |(mut parts, gate, at): (BodyStream, Arc<Gate>, u64)| async move {
            let is_drained = *gate.is_interrupted.borrow() && at >= gate.requested_to.load(Ordering::Relaxed);
            if !is_drained && let Some(part) = parts.try_next().await? {
                let end = at + part.len() as u64;
                return Ok(Some((part, (parts, gate, end))));
            }
            let is_interrupted = *gate.is_interrupted.borrow();
            drop((parts, gate));
            if is_interrupted { pending().await } else { Ok(None) }
        };
        Ok(stream::try_unfold((parts, gate, offset), next).boxed())
    }

    /// Runs `downloads` until they have written their ranges.
    pub async fn finish(&self, downloads: impl Future) {
        self.0.send_replace(true);
        tokio::select! {
            biased;
            _ = tokio::time::timeout(LIMIT, self.0.closed()) => {}
            _ = downloads => {}
        }
    }
}

impl Fetched for Gate {
    fn claim(&self, Range { end, .. }: Range<u64>) -> Run {
        if !*self.is_interrupted.borrow() {
            self.requested_to.store(end, Ordering::Relaxed);
            return Run::Missing { end };
        }
        Run::Fetched { end, bytes: pending().boxed() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupt_delivers_the_requested_ranges_and_no_others() {
        let drain = Drain::default();
        let opened = drain.open(5, |ranges| {
            let gate = ranges.fetched.unwrap();
            assert!(matches!(gate.claim(5..9), Run::Missing { end: 9 }));
            drain.0.send_replace(true);
            assert!(matches!(gate.claim(9..11), Run::Fetched { .. }));
            Ok(stream::iter(["ab", "cd", "ef"].map(|part| Ok(part.into()))).boxed())
        });
        let mut parts = opened.unwrap();
        let delivered = std::iter::from_fn(|| Some(parts.next().now_or_never()?.unwrap().unwrap()));
        assert_eq!(delivered.collect::<Vec<_>>(), ["ab", "cd"]);
        assert!(drain.0.is_closed());
    }
}
