//! The waits around the replay of an access trace.

use std::time::Duration;

/// The time that the start of an image waits for the scheduler to say whether it knows a trace.
pub const TRACE_LOOK_UP: Duration = Duration::from_millis(300);
/// The replay waits this long for the indexes of all layers. Otherwise a small layer that is read last would be fetched first.
pub const TRACE_GATHERS: Duration = Duration::from_millis(250);
/// The replay of the last release's trace, to keep its order, and the prefetch into the page cache wait this long for the look-up of its
/// files in rebuilt layers. The snapshotter's deadline is 1 s.
pub const PREDICTION_ENDS: Duration = Duration::from_millis(600);
/// Work that no reader waits for yields to starts for at most this long.
pub const LONGEST_START: Duration = Duration::from_secs(30);
