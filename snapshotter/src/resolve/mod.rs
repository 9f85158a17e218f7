//! `Resolver` finds the `Image` that a layer belongs to, and the `Source` of its bytes.
//!
//! Labels may name the manifest; if they do not, the image is looked up by its chain id. In every case the manifest
//! and the config come out of containerd's content store, in the caller's namespace: that they are there proves
//! that this node's own credentials passed the registry.

pub(crate) mod blob_directory;
mod chain;
mod content;
mod documents;
mod labels;
mod resolver;

pub use chain::chain_ids;
pub use content::{BlobInfo, ContainerdContent, Content, ContentError};
pub(crate) use content::{containerd, in_namespace, namespaces, request_in};
pub(crate) use documents::chained_layers;
#[cfg(feature = "fuzzing")]
pub use documents::exercise as exercise_document;
pub(crate) use labels::{CRI_MANIFEST, CRI_REFERENCE};
pub use labels::{Hints, SNAPSHOT_REF, namespace_of, split_reference};
pub(crate) use resolver::{
    CONFIG_LABEL, MANIFEST_LABEL, MAX_DOCUMENT_BYTES, SNAPSHOTTER, SOURCE_LABEL, UNPACKED_LABEL,
};
pub use resolver::{ChainOwners, Image, Resolver, Source, Unresolved};
