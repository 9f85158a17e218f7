//! The waits of the download that makes every pulled image complete.

use std::ops::Range;
use std::time::Duration;

/// Background work leaves a start alone for this many times `fetch.originFallbackAfter`, by default 30 s, which covers most starts.
/// The rest of an image then moves to the lane of preheats, which gets a share of the link however busy containers are.
pub const YIELDS_TIMES: u32 = 3;
/// An image of which nothing has arrived for this many times as long, by default 60 s, is at risk even without a known cause.
pub(crate) const AT_RISK_TIMES: u32 = 6;

/// The interval between checks of incomplete images. The core counts a wait only while it is reported every two seconds.
pub const COMPLETION_EVERY: Duration = Duration::from_secs(1);
/// A task of which nothing has arrived for this long is stalled. Its parents are not counted on when the origin is read, and a layer is
/// opened again or filled from a local blob.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(2);
/// The pause between two attempts at a stalled layer doubles within these limits. Each attempt may cost the registry requests.
pub(crate) const COMPLETION_PAUSE: Range<Duration> = Duration::from_secs(5)..Duration::from_secs(300);
/// The pause after an attempt that downloaded data in vain grows by the factor within these limits, so a day costs at most six downloads.
pub(crate) const WASTED_PAUSE: Range<Duration> = Duration::from_secs(10)..Duration::from_secs(24 * 3600);
pub(crate) const WASTED_FACTOR: u32 = 8;
/// The least such pause when the layer itself was corrupt or unsupported.
pub(crate) const BAD_LAYER_PAUSE: Duration = Duration::from_secs(3600);

/// The verification of unused images after a reboot rests this many times as long as it has worked, and so takes at most a quarter of
/// the disk's time and of one core.
pub const VERIFY_RESTS_TIMES: u32 = 3;

/// A layer that no snapshot names is abandoned when no pull has made a request for this long. A request waits for at most 15 s.
pub const PULL_ABANDONED_AFTER: Duration = Duration::from_secs(60);

/// A blob for containerd is kept if it is at most this part of the store. A seed needs three more such parts for the unpacked layer.
pub const COPIED_PART: u64 = 4;

/// The chunks that background work copies or hashes in one turn, usually 4 MiB. Layers take turns, so a large one holds up no other.
pub const TURN_CHUNKS: usize = 64;
