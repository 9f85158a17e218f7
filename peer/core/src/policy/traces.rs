//! The waits around the replay of an access trace.

use std::time::Duration;

/// The time that the start of an image waits for the scheduler to say whether it knows a trace.
pub const TRACE_LOOK_UP: Duration = Duration::from_millis(300);
/// The replay waits this long for the indexes of all layers. Otherwise a small layer that is read last would be fetched first.
pub const TRACE_GATHERS: Duration = Duration::from_millis(250);
/// The replay of the last release's trace, to keep its order, and the prefetch into the page cache wait this long for the look-up of its
/// files in rebuilt layers. The snapshotter's deadline is 1 s.
pub const PREDICTION_ENDS: Duration = Duration::from_millis(600);
/// A seed sends predicted chunks once it has withheld the others for this long. Each build withholds them until it knows whether the
/// origin is slow, and gaps from that time would stop older relays.
pub const PREDICT_AFTER: Duration = Duration::from_secs(1);
/// A start is taken to last this long for each traced chunk. PyTorch reads 12,000 chunks in 8 s, and TensorFlow 5,900 in 5 s.
const START_PER_CHUNK: Duration = Duration::from_millis(1);
/// Work that no reader waits for yields to starts for at most this long.
pub const LONGEST_START: Duration = Duration::from_secs(30);

/// The time for which background work yields to a start that reads this many chunks. The peer does not see the reads of prefetched
/// chunks, so it cannot tell when the start ends.
pub fn start_time(chunks: usize) -> Duration {
    START_PER_CHUNK.saturating_mul(u32::try_from(chunks).unwrap_or(u32::MAX)).min(LONGEST_START)
}
