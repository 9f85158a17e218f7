//! The index of a layer from the image's own metadata, without its data: `toc` for eStargz and zstd:chunked, `ztoc` for SOCI,
//! `rafs` and `nydus_v3` for Nydus.
//!
//! Each gives a tree, and for each file the slices that it is made of. `layout` puts them on the device and cuts it into chunks.

mod describe;
mod flatbuffer;
mod layout;
mod listed;
mod nydus_v3;
mod rafs;
mod rafs_blob;
mod toc;
mod ztoc;

use d7y_types::{Format, LayerRef};

use crate::build::{BuildError, BuildOptions};
use crate::index::LayerIndex;
pub use describe::{describe_layer, wrap_bootstrap};
pub use layout::ReadRange;
pub(crate) use rafs::RAFS_BOOTSTRAP;
pub use rafs::index_of_rafs;
pub(crate) use rafs_blob::{BLOB_BYTES, CHUNK_INFO_BYTES, HEADER_BYTES, HEADER_MAGIC};
pub(crate) use toc::{LANDMARK, NO_LANDMARK, TOC_NAME};
pub use toc::{TOC_ELSEWHERE, index_of_toc};
pub use ztoc::index_of_ztoc;

/// Reads the metadata of a layer whose format [`is_seekable`](Format::is_seekable), and checks it against the digests in `spec`.
/// The same layer gives the same index everywhere. That of SOCI lies outside the layer's blobs: see [`index_of_ztoc`].
pub fn read_index(
    spec: &LayerRef,
    read: ReadRange<'_>,
    options: &BuildOptions,
) -> Result<LayerIndex, BuildError> {
    match spec.format {
        Format::NydusBootstrap => match rafs::unwrap(spec, read, options)? {
            (image, tables) if tables.is_empty() => index_of_rafs(spec, &image, read, options),
            (image, tables) => nydus_v3::index(spec, &image, tables, options),
        },
        _ => index_of_toc(spec, &toc::read(spec, read)?, options),
    }
}
