//! The waits and limits of a request.

use std::time::Duration;

/// A peer that is offline or cannot use the content for this long has failed. A restart of a daemon takes less.
pub const RECOVERY: Duration = Duration::from_secs(30);
/// A job waits this long for something without which it cannot begin, such as a registry, a scheduler or a seed.
pub const START_WAIT: Duration = Duration::from_secs(20);
/// Once the required share is reached, the other peers get this long to be counted too.
pub(crate) const SUCCESS_LINGER: Duration = Duration::from_secs(2);
/// Once a failure is certain, the other peers get this long to report theirs.
pub(crate) const FAILURE_LINGER: Duration = Duration::from_secs(5);
/// The pause after a check that did not end the request.
pub(crate) const CHECK_AGAIN: Duration = Duration::from_secs(2);
/// A peer fails when this many checks have found finished content missing. Each loss costs another download.
pub(crate) const MAX_LOSSES: u32 = 3;
