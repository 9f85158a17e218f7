//! Exit codes that several commands share.

pub const USAGE: u8 = 2;
/// All that was missing is time.
pub const OVERDUE: u8 = 3;
