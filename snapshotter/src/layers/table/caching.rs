//! Keeps a container from being charged twice for the pages that it reads (`docs/adr/0004`).
//!
//! A buffered EROFS mount reads its device through the page cache, so a miss charges the reader for the device's page and for the file's.
//! Each mount is therefore buffered only while that makes it faster, and uses direct I/O from then on.

use std::fs::File;
use std::time::{Duration, Instant};

use d7y_fuse::mounts::{self, DeviceReads};
use d7y_types::ByteRange;
use rustix::fs::{Advice, fadvise};

use super::Layers;
use crate::layers::device::Device;
use crate::layers::registry::{Backing, MountKey};

/// A FUSE-backed device of this size is never buffered. Smaller layers are mostly small files, which gain from read-ahead on the device.
const UNBUFFERED_FROM_BYTES: u64 = 256 << 20;
/// How long a small FUSE-backed device stays buffered. Most programs load their small files in this time.
const BUFFERED_FOR: Duration = Duration::from_secs(5);
/// A complete device is checked in this many places, so that the cost does not grow with its size.
const SAMPLES: u64 = 16;
const SAMPLE_BYTES: u64 = 256 << 10;

/// How a new mount reads its device. A complete device is buffered while the page cache has it anyway, as after its download.
pub(super) fn device_reads(device: &Device, backing: Backing) -> DeviceReads {
    let is_buffered = match backing {
        Backing::Served => device.bytes() < UNBUFFERED_FROM_BYTES,
        Backing::Direct => is_cached(device),
    };
    if is_buffered { DeviceReads::Buffered } else { DeviceReads::Direct }
}

impl Layers {
    /// Switches the mounts to direct I/O that no longer gain from buffering. Blocks.
    pub fn end_double_caching(&self) {
        for (MountKey { backing, .. }, entry) in self.entries_where(|_| true) {
            let Some(mut state) = entry.0.try_lock() else { continue };
            let Some(mounted) = state.as_mut() else { continue };
            let gains = |since: Instant| match backing {
                Backing::Served => since.elapsed() < BUFFERED_FOR,
                Backing::Direct => mounted.slot.ready().is_some_and(|device| is_cached(&device)),
            };
            if mounted.buffered_since.is_none_or(gains) {
                continue;
            }
            mounted.buffered_since = None;
            if let Err(error) = mounts::switch_to_direct_reads(&mounted.path) {
                let error = &error as &dyn std::error::Error;
                tracing::debug!(error, "failed to switch a layer to direct I/O");
            }
            if backing == Backing::Served
                && let Err(error) = File::open(self.served_device(mounted.id))
                    .and_then(|device| Ok(fadvise(&device, 0, None, Advice::DontNeed)?))
            {
                tracing::debug!(%error, "failed to drop a layer's second copy from the page cache");
            }
        }
    }
}

/// Whether at least three quarters of the sampled pages are in the page cache. Pages count as cached if the kernel does not tell, because
/// direct I/O would make the start of a new image read from the disk.
fn is_cached(device: &Device) -> bool {
    let step = (device.bytes() / SAMPLES).max(SAMPLE_BYTES);
    let (mut sampled, mut cached) = (0, 0);
    for offset in (0..device.bytes()).step_by(step as usize) {
        let range = ByteRange::new(offset, SAMPLE_BYTES.min(device.bytes() - offset));
        sampled += range.length;
        cached += d7y_fuse::cached_bytes(device.file(), range).unwrap_or(range.length);
    }
    cached * 4 >= sampled * 3
}
