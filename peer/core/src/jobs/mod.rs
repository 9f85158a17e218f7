//! Decisions about work that no reader waits for.
//!
//! `Attempts` decides the retries of a preheat's tasks. `Completion` decides when an image's incomplete layer is retried or reported.

pub(crate) mod completion;
pub(crate) mod preheat;
