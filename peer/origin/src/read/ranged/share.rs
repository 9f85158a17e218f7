//! Divides a host's connections, and the memory for ranges, among the downloads that use ranges.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::net::{Host, Measured};

/// Each range costs the origin a request, so it lasts this long if the memory allows. The bytes in order trail the network by as much.
const RANGE_TIME: Duration = Duration::from_secs(2);
/// The last ranges are shorter, so that all connections end together. They last at least this long, and eight response times.
const SHORT_RANGE_TIME: Duration = Duration::from_millis(250);
const RANGE_RESPONSES: u32 = 8;
const MIN_RANGE_BYTES: u64 = 256 << 10;
const MAX_RANGE_BYTES: u64 = 16 << 20;
/// The length of a range with a fixed number of connections.
const FIXED_RANGE_BYTES: u64 = 8 << 20;

/// The bytes that the ranges of all downloads may hold besides their first: 32 MiB per core, from 64 MiB to 1 GiB.
static MEMORY_BYTES: LazyLock<u64> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (32 * cores as u64).clamp(64, 1024) << 20
});
static MEMORY: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(*MEMORY_BYTES as usize));

/// One download's claim on its host's connections.
pub(super) struct Share {
    host: Arc<Host>,
    fixed: Option<usize>,
    began: Instant,
}

/// The ranges that a download may have now.
pub(super) struct Plan {
    pub connections: usize,
    pub range_bytes: u64,
    /// `None` with a fixed number of connections, whose ranges are outside the shared memory.
    memory_bytes: Option<u64>,
}

impl Share {
    pub fn new(host: Arc<Host>, fixed: Option<usize>) -> Self {
        host.width.add_download();
        Self { host, fixed, began: Instant::now() }
    }

    /// `None` if the download is to use its lead alone. One that has left its lead keeps two connections while the host has several,
    /// because each return to a lead costs a request and a dropped response.
    pub fn plan(&self, is_on_lead: bool, rest_bytes: u64) -> Option<Plan> {
        if self.host.width.has_quota() {
            return None;
        }
        if let Some(connections) = self.fixed {
            return Some(Plan { connections, range_bytes: FIXED_RANGE_BYTES, memory_bytes: None });
        }
        let response_time = self.host.bulk_heads.slowest();
        let Measured { connections: all, next_connections, bytes_per_second_each: each, downloads, .. } =
            self.host.width.measured(response_time);
        if all == 1 || (is_on_lead && all <= downloads) {
            return None;
        }
        let [connections, next] = [all, next_connections].map(|all| all.div_ceil(downloads).max(2));
        // A fifth of the memory is left for ranges that wait for an earlier one. The first range needs none.
        let fitting = |connections: usize| (*MEMORY_BYTES * 4 / 5 / connections as u64).min(MAX_RANGE_BYTES);
        let bytes_in = |time: Duration| (each * time.as_secs_f64()) as u64;
        let short = bytes_in(SHORT_RANGE_TIME.max(response_time * RANGE_RESPONSES)).min(fitting(all));
        // Ranges grow gradually, because their bytes are received twice if the origin soon stops answering.
        let time = RANGE_TIME.min(self.began.elapsed());
        let long = bytes_in(time).min(fitting((next - 1) * downloads)).min(rest_bytes / connections as u64);
        Some(Plan {
            connections,
            range_bytes: long.max(short).max(MIN_RANGE_BYTES),
            memory_bytes: Some(*MEMORY_BYTES / downloads as u64),
        })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.host.width.remove_download();
    }
}

impl Plan {
    /// The memory for a range behind those that the download has `queued`. The first is free, so that no download waits for another.
    pub fn reserve(&self, queued: usize) -> Option<SemaphorePermit<'static>> {
        let bytes = match self.memory_bytes {
            _ if queued == 0 => 0,
            None if queued < self.connections => 0,
            // Further ranges would only wait for a slow reader.
            Some(most) if queued < 2 * self.connections && queued as u64 * self.range_bytes < most => {
                self.range_bytes as u32
            }
            _ => return None,
        };
        MEMORY.try_acquire_many(bytes).ok()
    }
}
