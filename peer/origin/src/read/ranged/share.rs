//! Divides a host's connections, and the memory for ranges, among the downloads that use ranges.
//!
//! Long ranges cost the origin few requests, but the bytes in order trail the network by what the unfinished ranges hold. Nodes that
//! follow at the link's rate never make up for that. So ranges are a fixed part of the content, and they end one after the other.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use crate::net::{Host, Measured};

/// Each connection reads about this many ranges. On average they are half done, which delays the end by a tenth of the download's time.
const RANGES_EACH: u64 = 5;
/// A range lasts at most this long, because a new lead waits unread until the ranges before it have ended.
const RANGE_TIME: Duration = Duration::from_secs(5);
/// It lasts at least this long, and eight response times.
const SHORT_RANGE_TIME: Duration = Duration::from_millis(250);
const RANGE_RESPONSES: u32 = 8;
const MIN_RANGE_BYTES: u64 = 256 << 10;
const MAX_RANGE_BYTES: u64 = 16 << 20;
/// The length of a range with a fixed number of connections.
const FIXED_RANGE_BYTES: u64 = 8 << 20;

/// The bytes that the ranges of all downloads may hold besides their first: 32 MiB per core or [`SPARE_BYTES`], within these limits.
const MEMORY_BYTES: (u64, u64) = (64 << 20, 1 << 30);
static BYTES_OF_CORES: LazyLock<u64> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from) as u64 * (32 << 20));
static SPARE_BYTES: AtomicU64 = AtomicU64::new(0);
static RESERVED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Lets the ranges of this process hold up to `bytes`, if that is more than they get for its cores.
pub fn spare_for_ranges(bytes: u64) {
    SPARE_BYTES.store(bytes, Ordering::Relaxed);
}

/// One download's claim on its host's connections.
pub(super) struct Share {
    host: Arc<Host>,
    fixed: Option<usize>,
}

/// The ranges that a download may have now.
pub(super) struct Plan {
    pub connections: usize,
    /// The least length of a range, and the length while they end evenly.
    pub short_bytes: u64,
    usual_bytes: u64,
    /// The other connections that a new range runs beside.
    sharers: u64,
    /// `None` with a fixed number of connections, whose ranges are outside the shared memory.
    memory_bytes: Option<u64>,
}

/// Memory for a range, until this is dropped.
pub(super) struct RangeMemory(u64);

impl Share {
    /// The download has `rest_bytes` left.
    pub fn new(host: Arc<Host>, fixed: Option<usize>, rest_bytes: u64) -> Self {
        host.width.add_download(rest_bytes);
        Self { host, fixed }
    }

    /// `None` if the download is to use its lead alone. One that has left its lead keeps two connections while the host has several,
    /// because each return to a lead costs a request and a dropped response.
    pub fn plan(&self, is_on_lead: bool) -> Option<Plan> {
        if self.host.width.has_quota() {
            return None;
        }
        if let Some(connections) = self.fixed {
            let (short_bytes, usual_bytes) = (FIXED_RANGE_BYTES, FIXED_RANGE_BYTES);
            return Some(Plan { connections, short_bytes, usual_bytes, sharers: 1, memory_bytes: None });
        }
        let response_time = self.host.bulk_heads.slowest();
        let Measured {
            connections: all,
            next_connections,
            bytes_per_second_each,
            downloads,
            content_bytes,
            ..
        } = self.host.width.measured(response_time);
        if all == 1 || (is_on_lead && all <= downloads) {
            return None;
        }
        let [connections, next] = [all, next_connections].map(|all| all.div_ceil(downloads).max(2));
        // The first range of a download needs no memory.
        let fitting = |connections: usize| (memory_bytes() / connections as u64).min(MAX_RANGE_BYTES);
        let bytes_in = |time: Duration| (bytes_per_second_each * time.as_secs_f64()) as u64;
        let short = bytes_in(SHORT_RANGE_TIME.max(response_time * RANGE_RESPONSES)).min(fitting(all) * 4 / 5);
        let short_bytes = short.max(MIN_RANGE_BYTES);
        let usual = (content_bytes / RANGES_EACH / ((next - 1) * downloads) as u64).min(bytes_in(RANGE_TIME));
        Some(Plan {
            connections,
            short_bytes,
            // A fifth of the memory is left for ranges that wait for an earlier one.
            usual_bytes: usual.min(fitting((next - 1) * downloads) * 4 / 5).max(short_bytes),
            sharers: next as u64 - 1,
            memory_bytes: Some(memory_bytes() / downloads as u64),
        })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.host.width.remove_download();
    }
}

impl Plan {
    /// The length of a range behind others that have `coming_bytes` left. It is longer by what it receives while they do, so each range
    /// ends equally late, however the ranges begin. The last ones, which share `rest_bytes`, end together.
    pub fn range_bytes(&self, coming_bytes: u64, rest_bytes: u64) -> u64 {
        if self.memory_bytes.is_none() {
            return self.usual_bytes;
        }
        let last = (coming_bytes + rest_bytes).div_ceil(self.connections as u64);
        (self.usual_bytes / 2 + coming_bytes / self.sharers)
            .min(last)
            .min(self.usual_bytes * 3 / 2)
            .clamp(self.short_bytes, MAX_RANGE_BYTES)
    }

    /// Whether the download may add a range behind `queued` others, which span `ahead_bytes`. The first is free, so that no download
    /// waits for another.
    pub fn has_room(&self, queued: usize, ahead_bytes: u64, bytes: u64) -> bool {
        // Runs that were fetched before can be much shorter than a range.
        let ranges = ahead_bytes.div_ceil(self.usual_bytes).min(queued as u64) as usize;
        match self.memory_bytes {
            _ if queued == 0 => true,
            None => ranges < self.connections,
            // Further ranges would only wait for a slow reader.
            Some(most) => {
                ranges < 2 * self.connections
                    && ahead_bytes < most
                    && RESERVED_BYTES.load(Ordering::Relaxed) + bytes <= memory_bytes()
            }
        }
    }

    pub fn reserve(&self, queued: usize, bytes: u64) -> RangeMemory {
        let bytes = if queued == 0 || self.memory_bytes.is_none() { 0 } else { bytes };
        RESERVED_BYTES.fetch_add(bytes, Ordering::Relaxed);
        RangeMemory(bytes)
    }
}

impl Drop for RangeMemory {
    fn drop(&mut self) {
        RESERVED_BYTES.fetch_sub(self.0, Ordering::Relaxed);
    }
}

fn memory_bytes() -> u64 {
    BYTES_OF_CORES.max(SPARE_BYTES.load(Ordering::Relaxed)).clamp(MEMORY_BYTES.0, MEMORY_BYTES.1)
}
