//! The waits and limits for disks that are slower than the network (`docs/adr/0055`).

use std::time::Duration;

/// A download that waits for the disk still takes a piece, or a window of pieces, this often. A steady reader would otherwise starve it, and
/// its origin, its parent and its followers would time out.
pub const TRICKLE: Duration = Duration::from_secs(1);
/// The longest that discarded pieces wait for the write buffer to drain before they are requested again.
pub const REFILL_AFTER: Duration = Duration::from_secs(60);
/// The files whose discarded pieces a peer requests at once. It is well below the reads that a seed allows for one origin.
pub const REFILLS_AT_ONCE: usize = 2;
/// The most times that one wait for a whole task requests its discarded pieces again. A program that keeps reading a file causes new rounds.
pub const REFILL_ROUNDS: u32 = 64;
/// The longest that a peer keeps requesting the pieces of a new file that it has discarded. Readers can still ask for them afterwards.
pub const REFILL_LASTS: Duration = Duration::from_secs(6 * 3600);

/// A node tells a seed this often that a program waits for the pieces of a file.
pub const READER_NOTICE: Duration = Duration::from_secs(1);
/// A seed rates its disk each time that uploads have waited this long for it.
pub(crate) const DISK_SAMPLE: Duration = Duration::from_millis(200);
/// A disk is slow below this rate. The default disks of the large clouds deliver 130 to 180 MB/s.
pub(crate) const SLOW_DISK_BYTES_PER_SECOND: f64 = 200e6;
/// A disk counts as slow for this long after the last upload that needed it.
pub(crate) const SLOW_DISK_LASTS: Duration = Duration::from_secs(10);

/// A file with at most this many gaps gets a response for each.
pub const FEW_GAPS: usize = 8;
/// The ranges of one refill that are requested at once. Together they deliver more than a slow disk takes.
pub const REFILL_RANGES: usize = 4;
/// The most bytes of a range that is read from an origin a second time.
const SECOND_RANGE_BYTES: u64 = 16 << 20;
/// The least bytes of a refill's range, so that a small write buffer does not cost a request for each piece.
pub const LEAST_REFILL_BYTES: u64 = 2 << 20;
/// The ranges that are requested ahead of an upload, and the requests of all files at once. Origins limit each connection.
pub(crate) const COLD_RANGES_AHEAD: u32 = 8;
pub const COLD_REQUESTS: usize = 16;
/// The time for the origin's first byte. A range is late when it takes longer than this and the disk's time together.
pub(crate) const COLD_RANGE_LATENCY: Duration = Duration::from_millis(500);
/// A seed frees a piece from such a range after this long. Nodes with slow disks pause the files that their readers have not reached.
pub(crate) const COPY_LASTS: Duration = Duration::from_secs(60);
/// After a range has come late, its file is read only from the disk for this long. So the waits add about a tenth to the disk's time.
pub(crate) const COLD_LATE_PAUSE: Duration = Duration::from_secs(5);
/// The same after a range has failed.
pub(crate) const COLD_FAILURE_PAUSE: Duration = Duration::from_secs(60);

/// Such ranges are held in memory, so those of one file take a quarter of what the write buffer may have.
pub fn second_range_bytes(buffer_bytes: u64) -> u64 {
    (buffer_bytes / 4 / u64::from(COLD_RANGES_AHEAD)).min(SECOND_RANGE_BYTES)
}
