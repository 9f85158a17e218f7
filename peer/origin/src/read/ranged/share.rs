//! Divides a host's connections, and the memory for ranges, among the downloads that use ranges.
//!
//! Long ranges cost the origin few requests, but the bytes in order trail the network by what the unfinished ranges hold. Nodes that
//! follow at the link's rate never make up for that. So ranges are a fixed part of the content, and they end one after the other.

use std::sync::Arc;
use std::time::Duration;

use d7y_concurrency::{JOINED_PER_PARENT, Limits};

use crate::net::{Host, Measured};

/// The length of a range while the rate of a connection is not known.
pub(super) const FIRST_RANGE_BYTES: u64 = 1 << 20;
/// Each connection reads about this many ranges. On average they are half done, which delays the end by a tenth of the download's time.
const RANGES_EACH: u64 = 5;
/// A range lasts at most this long, so that a new number of connections soon takes effect.
pub(super) const RANGE_TIME: Duration = Duration::from_secs(5);
/// It lasts at least this long, and eight response times.
const SHORT_RANGE_TIME: Duration = Duration::from_millis(250);
const RANGE_RESPONSES: u32 = 8;
const MIN_RANGE_BYTES: u64 = 256 << 10;
const MAX_RANGE_BYTES: u64 = 16 << 20;
/// A host's ranges get this part of the memory that can be reserved. The rest is for the stages that process their bytes.
const MEMORY_PART: u64 = 2;

/// One download's claim on its host's connections.
pub(super) struct Share {
    host: Arc<Host>,
    fixed: Option<usize>,
}

/// The ranges that a download may have now.
pub(super) struct Plan {
    pub connections: usize,
    /// The host's connections, scaled from the most that an origin gets to the most that a peer gets.
    pub followers_width: u32,
    /// The next range is requested when one has this much left, so that the link stays in use while it waits for its response.
    pub overlap_bytes: u64,
    /// The least length of a range, and the length while they end evenly.
    short_bytes: u64,
    usual_bytes: u64,
    /// The other connections that a new range runs beside.
    sharers: u64,
    memory_bytes: u64,
}

impl Share {
    /// The download has `rest_bytes` left.
    pub fn new(host: Arc<Host>, fixed: Option<usize>, rest_bytes: u64) -> Self {
        host.width.add_download(rest_bytes);
        Self { host, fixed }
    }

    pub fn host(&self) -> Arc<Host> {
        self.host.clone()
    }

    pub fn plan(&self) -> Plan {
        let Measured {
            connections,
            next_connections,
            bytes_per_second_each,
            is_backed_off,
            response_time,
            downloads,
            content_bytes,
        } = self.host.width.measured();
        let followers_width = (connections * JOINED_PER_PARENT / Limits::ORIGIN.most) as u32;
        let [connections, next] =
            [connections, next_connections].map(|all| self.fixed.unwrap_or(all.div_ceil(downloads)) as u64);
        let (sharers, memory_bytes) =
            ((next - 1).max(1), self.host.memory.reservable_bytes() / MEMORY_PART / downloads as u64);
        // A fifth of the memory is left for ranges that wait for an earlier one.
        let fitting = |connections: u64| (memory_bytes / connections).min(MAX_RANGE_BYTES) * 4 / 5;
        let bytes_in = |time: Duration| match bytes_per_second_each {
            // The rate includes the waits that the host has asked for. Short ranges would only use up its quota sooner.
            _ if is_backed_off => MAX_RANGE_BYTES,
            rate => rate.map_or(FIRST_RANGE_BYTES, |rate| (rate * time.as_secs_f64()) as u64),
        };
        let short = bytes_in(SHORT_RANGE_TIME.max(response_time * RANGE_RESPONSES));
        let short_bytes = short.min(fitting(connections)).max(MIN_RANGE_BYTES);
        let usual = (content_bytes / downloads as u64 / RANGES_EACH / sharers).min(bytes_in(RANGE_TIME));
        let usual_bytes = usual.min(fitting(sharers)).max(short_bytes);
        let overlap_rate = bytes_per_second_each.filter(|_| !is_backed_off && self.fixed.is_none());
        let overlap_bytes = overlap_rate.map_or(0, |_| bytes_in(response_time).min(short_bytes));
        Plan {
            connections: connections as usize,
            followers_width,
            overlap_bytes,
            short_bytes,
            usual_bytes,
            sharers,
            memory_bytes,
        }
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
        let last = (coming_bytes + rest_bytes).div_ceil(self.connections as u64);
        (self.usual_bytes / 2 + coming_bytes / self.sharers)
            .min(last)
            .min(self.usual_bytes * 3 / 2)
            .clamp(self.short_bytes, MAX_RANGE_BYTES)
    }

    /// Whether the download may add a range behind `queued` others, which span `ahead_bytes`. Its first range need not fit into
    /// the memory budget, so that no download waits for another.
    pub fn has_room(&self, queued: usize, ahead_bytes: u64, fits: bool) -> bool {
        // Runs that were fetched before can be much shorter than a range.
        let ranges = ahead_bytes.div_ceil(self.usual_bytes).min(queued as u64) as usize;
        // Further ranges would only wait for a slow reader.
        queued == 0 || (ranges < 2 * self.connections && ahead_bytes < self.memory_bytes && fits)
    }
}
