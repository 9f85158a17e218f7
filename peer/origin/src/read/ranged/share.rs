//! Divides a host's connections, and the memory for ranges, among the downloads that use ranges.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::net::{Host, Measured};

/// A range takes one connection this long, or eight response times, so that little time passes between two ranges. The bytes in order
/// trail the network by about as much.
const RANGE_TIME: Duration = Duration::from_millis(250);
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
        Self { host, fixed }
    }

    /// `None` if the download is to use its lead alone. One that has left its lead keeps two connections while the host has several,
    /// because each return to a lead costs a request and a dropped response.
    pub fn plan(&self, is_on_lead: bool) -> Option<Plan> {
        if let Some(connections) = self.fixed {
            return Some(Plan { connections, range_bytes: FIXED_RANGE_BYTES, memory_bytes: None });
        }
        let response_time = self.host.bulk_heads.slowest();
        let Measured { connections: all, bytes_per_second_each: each, downloads, .. } =
            self.host.width.measured(response_time);
        if all == 1 || (is_on_lead && all <= downloads) {
            return None;
        }
        // A fifth of the memory is left for ranges that wait for an earlier one.
        let most = (*MEMORY_BYTES * 4 / 5 / all as u64).min(MAX_RANGE_BYTES);
        let wanted = each * RANGE_TIME.max(response_time * RANGE_RESPONSES).as_secs_f64();
        Some(Plan {
            connections: all.div_ceil(downloads).max(2),
            range_bytes: (wanted as u64).clamp(MIN_RANGE_BYTES, most),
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
