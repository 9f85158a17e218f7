//! The waits and limits of preheats.

use std::time::Duration;

/// The time from the start of a session by which all preheats have been ordered again: a restarted scheduler hears of them from the
/// manager, which polls each of them all the time.
pub(crate) const ORDERED_AGAIN: Duration = Duration::from_secs(120);
/// The time for which a preheat retries after the registry's refusal, when a newer token may be on its way.
pub(crate) const REFUSED_FOR: Duration = Duration::from_secs(20);
/// The manager's clock may be this far ahead. A pin without a keep time that ends within it is a request to end the pin.
pub const CLOCKS_DIFFER: Duration = Duration::from_secs(60);
/// The time in which a preheat's stop reaches all its peers. Within it, a download of the preheat ends as soon as no client waits for it.
/// Later it gets the usual time for a client that retries.
pub const STOP_SPREADS: Duration = Duration::from_secs(3);
/// The interval between checks for waiting clients in that time. Each peer that passes the download on adds one to the stop's delay.
pub const STOP_CHECK_EVERY: Duration = Duration::from_millis(50);
/// The rounds of a preheat, each of which fetches again what was evicted meanwhile, before the store is reported as too small.
pub const PREHEAT_ROUNDS: usize = 3;
/// The time that a snapshotter may take to hear that room is wanted, and to unmount what no container uses.
pub const ROOM_COMES: Duration = Duration::from_secs(3);
/// A preheated layer is built from its blob if that is at most this part of the store. A larger one cannot lie beside its layer.
pub const PREHEATED_BLOB_PART: u64 = 2;
/// A check does not begin a keep time again that began this recently. A busy disk may need longer for the write than a scheduler waits
/// for the answer, so the repeated check must not write.
pub const KEEP_IS_FRESH: Duration = Duration::from_secs(30);
