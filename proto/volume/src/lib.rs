//! The messages between the CSI driver and the mount of a model volume.

mod progress;

pub use progress::{Admission, PROGRESS_ATTRIBUTE, Progress};
