//! The messages between the CSI driver and the mount of a model volume (`docs/adr/0060`).
//!
//! The driver starts `d7y mount --volume` with a [`Request`] on its standard input, and gets a [`Failure`] on its standard output if it
//! fails. A running mount reports its [`Progress`], and takes an [`Access`] with new credentials on its socket. Each is one line of JSON.
//! A mount outlives upgrades of the driver, so new fields need defaults.

mod progress;
mod request;

pub use progress::{Admission, PROGRESS_ATTRIBUTE, Progress};
pub use request::{ACCOUNT_TOKEN, AUTHORIZATION, Access, Failure, Location, Reason, Request, Version};
