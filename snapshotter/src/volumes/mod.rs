//! Model volumes: the CSI driver `d7y.io` (`docs/adr/0060`).
//!
//! The kubelet's calls enter at `csi`. `request` turns a pod's attributes and Secret into a run of `d7y mount`, which checks the pod's
//! access, and mounts the model or binds another pod's mount of it. That mount has its own processes, and reports its progress.
//! `publish` waits for it, and keeps a `record` of each volume. `view` describes the volumes for people.
//! `quota` bounds the number of volumes, and `confine` the resources of each.

pub(crate) mod confine;
mod csi;
mod publish;
mod quota;
mod record;
mod request;
mod view;

pub use confine::SLICE;
pub(crate) use csi::serve;
pub use record::{PodName, Records};
pub use request::source_and_flags;
pub use view::VolumeView;
pub(crate) use view::report_failures;
