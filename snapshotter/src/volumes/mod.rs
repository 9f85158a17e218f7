//! Model volumes: the CSI driver `d7y.io` (`docs/adr/0060`).
//!
//! The kubelet's calls enter at `csi`, and `request` checks a pod's attributes and Secret. `converge` decides what a volume needs, at each
//! call and at regular checks, and `publish` carries that out. A mount has its own processes, which `process` starts and talks to.
//! `record` stores the state of each volume. `wording` makes the texts of Events, `events` delivers them, and `view` serves `d7y status`.
//! `quota` bounds the number of volumes, and `confine` the resources of each.

pub mod confine;
mod converge;
mod csi;
mod events;
mod process;
mod publish;
mod quota;
mod record;
mod request;
mod view;
mod wording;

pub use confine::SLICE;
pub(crate) use csi::serve;
pub use csi::{STAND_IN_UNIT, stand_in};
pub use record::{PodName, Records};
pub use request::location_of;
pub use view::VolumeView;
