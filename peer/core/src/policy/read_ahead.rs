//! The limits on pieces that are fetched because a reader has missed them, or one nearby.

use std::time::Duration;

/// Read-ahead behind a sequential reader starts at this many pieces and doubles.
pub(crate) const READ_AHEAD_FIRST: u32 = 4;
/// About 4 MiB of ordinary pieces: at 100 Mbit/s a tenth of a second of link, which hides the round trips.
pub(crate) const READ_AHEAD_MOST: u32 = 64;
/// Pieces of other formats may have MiBs: of those, read-ahead takes so much for each.
pub(crate) const ORDINARY_FRAME_BYTES: u64 = 32 << 10;
/// A demand this little ahead of the last one still counts as sequential: the kernel skips what it has cached.
pub(crate) const SEQUENTIAL_GAP: u32 = 8;
/// Sequential readers of one task that have their own read-ahead, such as the threads of a model loader.
pub(crate) const SEQUENTIAL_RUNS: usize = 8;

/// On a fast link, a miss fetches the aligned group of this many chunks. A start of TensorFlow touches 5,900 chunks, scattered over its
/// libraries. Replayed with groups of 16 it waits for 530 of them, and fetches 1.4 times as many. Several misses in one group
/// count as a sequential reader, whose read-ahead then grows.
pub(crate) const GROUP_PIECES: u32 = 16;
/// Groups are fetched only in layers of at least this many chunks, about 256 MiB: a smaller one has few misses.
pub(crate) const GROUPS_FROM_PIECES: u32 = 4096;
/// Longer pieces are those of a file, where a group would be many megabytes.
pub(crate) const GROUP_PIECE_BYTES: u64 = 128 << 10;
/// No group is fetched while this many pieces wait in the prefetch lane: an access trace is being replayed, or the link is behind.
pub(crate) const GROUP_BACKLOG: usize = 256;
/// A link is fast if requested frames of this many bytes have arrived within [`FAST_LINK_TIME`], which is 800 Mbit/s.
pub(crate) const FAST_LINK_BYTES: u64 = 10_000_000;
pub(crate) const FAST_LINK_TIME: Duration = Duration::from_millis(100);
/// The time for which the link then counts as fast.
pub(crate) const FAST_LINK_LASTS: Duration = Duration::from_secs(30);

/// More pending demands than this come from many readers: a single one has at most two reads of 1 MiB pending.
pub(crate) const DEMAND_BACKLOG: usize = 32;

/// Reads of a file are sequential once this many bytes were read in a row.
pub(crate) const SEQUENTIAL_BYTES: u64 = 256 << 10;
/// A read continues a run if it starts this close to the run's end: the kernel sends its read-ahead as parallel requests. A mount has
/// two windows of 4 MiB under way.
pub(crate) const RUN_SLACK_BYTES: u64 = 8 << 20;
/// A sequential run is fetched ahead by this many times its length, up to a limit. Nodes can trade only what is wanted, and need a few
/// pieces for each of them.
pub(crate) const AHEAD_FACTOR: u64 = 8;
pub(crate) const MOST_AHEAD_BYTES: u64 = 48 << 20;
/// The runs that are remembered of one file, for loaders with several threads, and of all files.
pub(crate) const RUNS_PER_FILE: usize = 16;
pub(crate) const MOST_RUNS: usize = 1024;
