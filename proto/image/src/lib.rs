//! Image formats → layer index. Pure: bytes in, bytes out; callers do the I/O.
//!
//! A layer becomes a [`LayerIndex`] (an EROFS bootstrap that holds only metadata, and a table of the chunks
//! of its *device*, the flat uncompressed data space). Compressed and foreign chunks also have a *pack*, their frames back to back.

mod acl;
mod bootstrap;
mod build;
mod checkpoints;
mod chunk;
mod convert;
mod fields;
mod frames;
mod index;
mod inherit;
mod layer;
mod recipe;
mod samples;
mod seekable;
mod segments;
mod spans;
mod start_pack;
mod tar;
mod trace;
mod tree;
mod trust;

/// Entry points for the fuzz targets.
#[cfg(feature = "fuzzing")]
pub mod fuzzing {
    pub use crate::build::inflate::testing::{inflate, inflate_seeds};
}

pub use bootstrap::{
    Bootstrap, FLOAT_SPACING, ImageUuid, ReadError, Spacing, SparseImage, WriteError, layer_tree,
    read_bootstrap, write_bootstrap, write_bootstrap_as, write_image_head,
};
pub use build::{
    BuildError, BuildMemory, BuildOptions, CHUNK_BYTES, ChunkSink, Fault, LARGE_CHUNK_BYTES,
    LARGE_FILE_BYTES, Limit, Limits, ZSTD_LEVEL, build_erofs_layer, build_layer, rebuild_layer,
};
pub use checkpoints::{Checkpoint, Checkpoints};
pub use chunk::{CHUNK_RECORD_BYTES, Chunk, Codec, MAX_CHUNK_BYTES, MAX_SPAN_BYTES};
pub use convert::{
    ConvertError, DiskExtent, EstargzLayer, Hashed, MergedDisk, RafsImage, merge_layers, write_estargz,
};
pub use frames::decompress_into;
pub use index::{INDEX_HEADER_BYTES, IndexError, LayerIndex, MAX_INDEX_BYTES, decode_span, decode_span_in};
pub use layer::LayerError;
pub use samples::Samples;
pub use seekable::{
    ReadRange, TOC_ELSEWHERE, describe_layer, index_of_rafs, index_of_toc, index_of_ztoc, read_index,
    wrap_bootstrap,
};
pub use segments::SEGMENT_BYTES;
pub use spans::Spans;
pub use tar::{
    Entry, EntryKind, Extent, MAX_EXTENSION_BYTES, MAX_PATH_BYTES, MAX_SPARSE_EXTENTS, TarError, TarReader,
};
pub use trace::LayerTrace;
pub use tree::{MAX_NAME_BYTES, MODE_MASK, Node, NodeId, NodeKind, Tree, TreeError};
pub use trust::{IndexSigner, Signature, TrustError, TrustedKeys, is_signed, open_unchanged, signer_of};
