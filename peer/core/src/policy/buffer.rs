//! The limits of the write buffer, and of the pages that the disk has not taken yet (`docs/adr/0055`).

use std::ops::Range;
use std::time::Duration;

/// Downloads that no reader waits for pause while this many bytes are held, or a quarter of the buffer. That keeps the disk busy.
pub(crate) const BEHIND_BYTES: u64 = 32 << 20;
/// The store's copies of saved files are not written until no command has read one for this long.
pub const SAVING_LASTS: Duration = Duration::from_secs(2);
/// Starts that follow each other without a pause stop the store's writes for at most this long. containerd and runc sync about 25 times
/// in each.
pub(crate) const STARTS_LAST: Duration = Duration::from_secs(15);
/// Meanwhile the chunks of layers go to the page cache until this many bytes are dirty. A default cloud volume takes them in 8 s, for
/// which a container's exit may wait.
pub(crate) const START_DIRTY_BYTES: u64 = 1 << 30;
/// A program counts as reading for this long after its last read or wait. Meanwhile its task gets more of the buffer, pieces come in
/// order, and a seed spares it a slow disk.
pub const READ_LASTS: Duration = Duration::from_secs(5);
/// This part of the buffer keeps the pieces that were read last. A piece counts as read from its first byte on, and the kernel reads the
/// rest in further requests.
pub(crate) const PART_OF_LAST_READ: u64 = 8;
/// Readers count as outrunning the disk for this long after a discard.
pub(crate) const DISCARDING_LASTS: Duration = Duration::from_secs(2);

/// The dirty pages may keep the disk busy for this long, which is what they add to a container's exit.
pub(crate) const DIRTY_TIME: Duration = Duration::from_millis(500);
pub(crate) const DIRTY_BYTES: Range<u64> = 4 << 20..256 << 20;
/// One step keeps the disk busy for this long, which is what it adds to another program's `fsync`. Other writers make a step take longer.
/// The next one is then smaller, so the store yields to them.
pub(crate) const STEP_TIME: Duration = Duration::from_millis(50);
pub(crate) const STEP_BYTES: Range<u64> = 256 << 10..32 << 20;
/// A step that takes this long shows that the disk has become slower, before its end corrects the rate.
pub(crate) const STEP_OVERDUE: Duration = Duration::from_millis(400);
/// The rate is an average over about this much of the disk's busy time.
pub(crate) const RATE_SECONDS: f64 = 1.0;
/// The samples that show whether the disk is slow or has only stalled.
pub(crate) const RECENT_STEPS: usize = 5;
/// Until the first steps, the rate is taken for 32 MiB/s, with the weight of one step.
pub(crate) const FIRST_DISK_RATE: (f64, f64) = (1.6 * (1 << 20) as f64, 0.05);
/// A fast disk that has been idle for this long is measured again. Its burst credit may have ended, or other writers may have begun.
pub(crate) const DISK_IDLE: Duration = Duration::from_secs(5);
