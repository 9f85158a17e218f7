//! Decisions about work that no reader waits for.

pub(crate) mod completion;
pub(crate) mod preheat;
