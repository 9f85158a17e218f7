//! The index of a layer from the image's own metadata, without its data: `toc` for eStargz and zstd:chunked, `rafs` for Nydus.
//!
//! Each gives a tree, and for each file the slices that it is made of. `layout` puts them on the device and cuts it into chunks.

mod layout;
mod rafs;
mod rafs_blob;
mod toc;

use d7y_types::{Format, LayerRef};

use crate::build::{BuildError, BuildOptions};
use crate::index::LayerIndex;
pub use layout::ReadRange;
pub use rafs::index_of_rafs;
pub use toc::index_of_toc;

/// Reads the metadata of a layer whose format [`is_seekable`](Format::is_seekable), and checks it against the digests in `spec`.
/// The same layer gives the same index everywhere.
pub fn read_index(
    spec: &LayerRef,
    read: ReadRange<'_>,
    options: &BuildOptions,
) -> Result<LayerIndex, BuildError> {
    match spec.format {
        Format::NydusBootstrap => index_of_rafs(spec, &rafs::unwrap(spec, read, options)?, read, options),
        _ => index_of_toc(spec, &toc::read(spec, read)?, options),
    }
}
