//! Layers that the peer supplies: what is mounted, and the reads of what is not there yet.
//!
//! # Lifecycle
//! [`Layers::mount`] opens a chain's layers at the peer, writes a bootstrap for each and mounts it: the kernel's
//! EROFS over one file of the node's FUSE mount, or, with the FUSE driver, a directory of that mount itself. A
//! mount has a number for good ([`MountId`]), so that a restarted snapshotter answers the node ids that the
//! kernel knows. It stays until [`Layers::sweep`] finds no container that stands on it.
//!
//! A layer that is here whole is mounted on the device in the peer's store itself, where its user allows
//! ([`Backing`]); a mount of the other kind that is there already stays beside it.
//!
//! # Chains
//! overlayfs stacks the layers, and does not do all that the image specification asks for. What it lacks is resolved in
//! the bootstrap that is written for the mount: attributes of directories that a tar only implies (`inherit`), whiteouts
//! that hide nothing ([`whiteouts`]), the root. A layer whose root is opaque ends the chain: those below are not
//! stacked. Where the bootstrap then differs from that of other chains, the mount is for this chain alone.
//!
//! # Restart and death
//! Nothing is unmounted at exit. The FUSE descriptor is parked with the peer and with the service manager; the next
//! start takes it, shows every registered mount again and adopts what the mount table has. Devices are opened when they are next read, and
//! anew after the peer restarted. A device whose index has another layout than the mounted one fails its reads.
//!
//! # Trust
//! A byte is read from the device only where the peer's bitmap says that it was verified. The kernel sees only
//! bootstraps that were parsed and written again on this node.

pub(crate) mod aliases;
pub(crate) mod announce;
pub(crate) mod blob_files;
mod chunks;
mod device;
mod disk_file;
mod disks;
mod driver;
pub(crate) mod earlier;
mod erofs;
mod error;
mod filesystem;
mod inherit;
pub(crate) mod lookups;
mod needs;
mod numbers;
pub(crate) mod page_cache;
mod pins;
mod prepared;
mod reads;
pub(crate) mod recorder;
mod registry;
mod session;
pub(crate) mod slow_reads;
pub(crate) mod starting;
pub(crate) mod starts;
mod table;
mod tree;
mod turns;
mod whiteouts;

pub use device::{Device, DeviceError, DeviceSlot};
pub use disks::{Disk, DiskError, Disks};
pub use driver::{Driver, DriverError};
pub(crate) use erofs::path_of_descriptor;
pub use erofs::probe_spacing;
pub use error::LayerError;
pub use filesystem::{DEVICES, EMPTY_LAYER, LayerFilesystem, LayerNode, TREES};
pub use inherit::inherit_on_disk;
pub use needs::Needs;
pub use pins::{List, Pins};
pub use reads::{Reader, Source};
pub use registry::{Backing, MountId, MountKey, MountRecord, Registry, RegistryError};
pub use session::{Connection, FUSE_DESCRIPTOR, id_mapped_mounts};
pub use table::{ChainLayer, Layers, LayersParts, Mounted};
pub(crate) use whiteouts::hide_below;
