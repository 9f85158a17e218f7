//! The waits of a peer that follows an opening at a parent.

use std::time::Duration;

/// A parent that has not greeted after this long is unreachable.
pub const PARENT_GREETS: Duration = Duration::from_secs(3);
/// The connection of a finished opening is reused until this long after its handshake, and then closed. Only a handshake checks a certificate's expiry.
pub const REUSE_CONNECTION_FOR: Duration = Duration::from_secs(5);
/// The largest content whose connection is reused. The next opening has to wait behind pieces that the index has overtaken.
pub const REUSE_CONNECTION_BYTES: u64 = 256 << 10;
/// The interval at which a peer that works on a task says so, while it has nothing else to say.
pub const WORKING_EVERY: Duration = Duration::from_secs(1);
/// A parent that says nothing for this long hangs, or follows a peer that does.
pub const SILENT_PARENT: Duration = WORKING_EVERY.saturating_mul(5);
/// The same for a seed that has shown that it reads the origin. It waits for no other peer, and speaks at least every 1.5 s.
pub(crate) const SILENT_READER: Duration = Duration::from_secs(3);
