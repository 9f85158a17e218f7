//! Builds the index of a plain OCI layer while its blob streams past, once.
//!
//! The caller's thread reads and decompresses. One thread hashes the blob, and one hashes and parses the tar. [`BuildOptions::workers`]
//! threads hash and compress chunks, and hand them to the sink in device order without waiting for the next read.
//! With four or more workers, [`inflate`] decompresses a gzip layer on as many further threads.

mod blocks;
mod device;
mod digest;
mod encode;
mod erofs;
pub(crate) mod gzip;
pub(crate) mod inflate;
mod resume;
mod segments;
mod source;

pub use resume::rebuild_layer;
pub(crate) use source::compression_of;

use std::io::{ErrorKind, Read};
use std::sync::Arc;

use d7y_types::{LayerRef, Sha256Digest};

use crate::bootstrap::{WriteError, write_bootstrap};
use crate::checkpoints::{CHECKPOINT_EVERY, Inlets, Place, Places, RestOfFile};
use crate::chunk::{Chunk, MAX_CHUNK_BYTES};
use crate::index::{LayerIndex, MAX_BOOTSTRAP_BYTES};
use crate::layer::{LayerBuilder, LayerError, TreeLimits};
use crate::samples::Samples;
use crate::tar::{Entry, EntryKind, Extent, FoundFile, MAX_PATH_BYTES, TarError, TarReader};
use crate::tree::{NodeKind, Tree};
use device::Device;
use encode::Before;
pub use erofs::build_erofs_layer;
use source::{Plain, Seen};

/// The chunk size for ordinary files: a page fault in a small file costs little more than the file.
pub const CHUNK_BYTES: u32 = 64 << 10;
/// The chunk size for large files: fewer requests and a better ratio where reads are long.
pub const LARGE_CHUNK_BYTES: u32 = 128 << 10;
/// Files longer than this are large.
pub const LARGE_FILE_BYTES: u64 = 4 << 20;
/// zstd's default: 3 gives gzip's ratio at several times its speed.
pub const ZSTD_LEVEL: i32 = 3;
/// The most workers that a build gets by default. One thread that inflates keeps about three busy, one that decodes zstd about five.
const MOST_WORKERS: usize = 8;
/// What a stream is read in.
const READ_BYTES: usize = 64 << 10;

/// Takes the chunks of a layer as they are made. The builder's workers call it, one at a time.
pub trait ChunkSink: Send {
    /// Called once for each chunk, in device order. `data` is what belongs on the device (padding included),
    /// `frame` what belongs in the pack at `chunk.pack_offset`; both are empty for a chunk of zeros. An error
    /// stops the build.
    fn chunk(&mut self, number: u32, chunk: &Chunk, frame: &[u8], data: &[u8]) -> std::io::Result<()>;

    /// Asked after each chunk of a build without compression. Once it was true, a later `frame` may be shorter than its raw chunk: it
    /// is then a zstd copy for the sink to keep in memory. The chunk's record and the index stay the same.
    fn wants_copies(&self) -> bool {
        false
    }
}

/// Grants the memory that grows with a layer's content: its tree, chunk table and index, and the decoder's window.
pub trait BuildMemory: std::fmt::Debug + Send + Sync {
    /// May block. [`ErrorKind::OutOfMemory`] refuses the layer, and any other error only stops this build.
    fn reserve(&self, bytes: u64) -> std::io::Result<()>;
}

#[derive(Debug, Clone)]
pub struct BuildOptions {
    /// With `None` no chunk is compressed: each frame is the chunk's data.
    pub zstd_level: Option<i32>,
    /// Uncompressed; a multiple of 4,096, at most [`MAX_CHUNK_BYTES`].
    pub chunk_bytes: u32,
    /// Bytes of the tar from one checkpoint to the next.
    pub checkpoint_every: u64,
    /// Threads that hash and compress chunks. The default is one for each core that the process may use, at most 8.
    /// From 4 on, as many threads also inflate a gzip layer.
    pub workers: usize,
    pub limits: Limits,
}

/// What one layer may cost its builder. A layer that breaks a limit is not taken, whatever its digest.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Tar entries, and files and directories together: each takes about 300 bytes of memory.
    pub entries: u32,
    /// Names, link targets and extended attributes; they must fit in one bootstrap.
    pub metadata_bytes: u64,
    /// Bytes of the uncompressed tar.
    pub uncompressed_bytes: u64,
    /// Uncompressed bytes for each compressed one, once `ratio_from_bytes` are reached. Deflate ends at 1,032:
    /// beyond 1,000 a layer is zeros. Disk images and swap files are, and cost some seconds for each GiB, no more.
    pub expansion_ratio: u64,
    pub ratio_from_bytes: u64,
    /// Length of the device, holes included.
    pub device_bytes: u64,
    /// Chunks in the index, which takes 40 bytes for each.
    pub chunks: u32,
    pub memory: Option<Arc<dyn BuildMemory>>,
}

impl Limits {
    fn reserve(&self, bytes: u64) -> Result<(), BuildError> {
        let memory = self.memory.as_ref().filter(|_| bytes > 0);
        let Some(Err(error)) = memory.map(|memory| memory.reserve(bytes)) else { return Ok(()) };
        let is_refused = error.kind() == ErrorKind::OutOfMemory;
        Err(if is_refused { BuildError::Memory(error) } else { BuildError::Read(error) })
    }

    pub(crate) fn of_tree(&self) -> TreeLimits {
        TreeLimits { entries: self.entries, metadata_bytes: self.metadata_bytes }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            entries: 1 << 20,
            metadata_bytes: 128 << 20,
            uncompressed_bytes: 256 << 30,
            expansion_ratio: 1000,
            ratio_from_bytes: 16 << 30,
            device_bytes: 8 << 40,
            chunks: 1_600_000,
            memory: None,
        }
    }
}

impl Default for BuildOptions {
    fn default() -> Self {
        Self {
            zstd_level: Some(ZSTD_LEVEL),
            chunk_bytes: CHUNK_BYTES,
            checkpoint_every: CHECKPOINT_EVERY,
            workers: std::thread::available_parallelism().map_or(1, usize::from).min(MOST_WORKERS),
            limits: Limits::default(),
        }
    }
}

/// A limit that a layer breaks, and where it lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Limit {
    #[error("it is more than {0} bytes uncompressed")]
    Uncompressed(u64),
    #[error("it expands to more than {0} times its size")]
    Expansion(u64),
    #[error("its files take more than {0} bytes")]
    Device(u64),
    #[error("it needs more than {0} chunks")]
    Chunks(u32),
    #[error("its metadata takes more than {0} bytes")]
    Bootstrap(usize),
}

/// What a failed build says, and of what.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// These bytes are not the blob: others, from another connection or source, may be.
    Reply,
    /// The blob is what the manifest calls it, and its tar is not what the image's config calls it: other bytes will not
    /// mend that.
    Content,
    /// Whatever its digests are: containerd may well unpack it.
    NotTaken,
    /// The builder's own side, its source and sink included.
    Builder,
}

#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    #[error("the layer's bytes have digest {found}, not {expected}; fetch it again, or from another source")]
    DigestMismatch { expected: Sha256Digest, found: Sha256Digest },
    #[error(
        "the uncompressed layer has digest {found}, but the image's config says {expected}; do not trust the image"
    )]
    DiffIdMismatch { expected: Sha256Digest, found: Sha256Digest },
    #[error("the layer is longer than the {expected} bytes that its manifest says; do not trust the source")]
    Size { expected: u64 },
    #[error("the layer ended after {found} of {expected} bytes; fetch it again")]
    Truncated { expected: u64, found: u64 },
    #[error("d7y does not support the layer: {0}")]
    Limit(Limit),
    #[error("d7y does not support the layer: {0}")]
    Memory(std::io::Error),
    #[error(
        "d7y does not support the layer: it does not decompress, or needs a zstd window above 128 MiB or above that of its first frame; rebuild the image"
    )]
    Decompress(#[source] std::io::Error),
    #[error("d7y does not support the layer: its tar cannot be read at byte {offset}; rebuild the image")]
    Tar {
        offset: u64,
        #[source]
        source: TarError,
    },
    #[error("d7y does not support the layer: {0}")]
    Layer(LayerError),
    #[error("d7y does not support the layer: {0}")]
    Metadata(&'static str),
    #[error("d7y does not support the layer: it cannot be described as an EROFS image")]
    Bootstrap(#[from] WriteError),
    #[error("the layer's bytes could not be read")]
    Read(#[source] std::io::Error),
    #[error("failed to store a chunk of the layer")]
    Sink(#[source] std::io::Error),
    #[error("failed to compress a chunk of the layer")]
    Compress(#[source] std::io::Error),
    #[error("failed to start a thread for the layer builder")]
    Threads(#[source] std::io::Error),
    #[error("invalid build options: {0}")]
    Options(&'static str),
}

impl BuildError {
    /// What is wrong with a table of contents, for a sentence about the layer that is read without it.
    pub fn clause(&self) -> String {
        match self {
            Self::Metadata(why) => (*why).into(),
            Self::Limit(why) => why.to_string(),
            Self::Layer(why) => why.to_string(),
            Self::DigestMismatch { .. } => {
                "its table of contents does not match the digest in its manifest".into()
            }
            _ => "its table of contents cannot be read".into(),
        }
    }

    pub fn fault(&self) -> Fault {
        match self {
            Self::DigestMismatch { .. } | Self::Size { .. } | Self::Truncated { .. } => Fault::Reply,
            Self::DiffIdMismatch { .. } => Fault::Content,
            Self::Limit(_)
            | Self::Memory(_)
            | Self::Decompress(_)
            | Self::Tar { .. }
            | Self::Layer(_)
            | Self::Metadata(_)
            | Self::Bootstrap(_) => Fault::NotTaken,
            Self::Read(_) | Self::Sink(_) | Self::Compress(_) | Self::Threads(_) | Self::Options(_) => {
                Fault::Builder
            }
        }
    }
}

/// Reads a layer's blob to its end and returns its index, if size, digest and diff id are those of `spec`.
///
/// Chunks go to `sink` before the digests are known: what it stores counts only when an index follows. The source
/// is not read past `spec.size` and one byte. When the content is unusable, the rest of the blob is still read, to
/// tell a damaged transfer ([`BuildError::DigestMismatch`]) from a bad image.
pub fn build_layer(
    spec: &LayerRef,
    compressed: impl Read,
    sink: &mut impl ChunkSink,
    options: &BuildOptions,
) -> Result<LayerIndex, BuildError> {
    check_options(options)?;
    let (read, chunks) = encode::run(sink, options, Before::default(), |encoder| {
        let mut plain = Plain::new(spec, compressed, options).map_err(BuildError::Decompress)?;
        let parsed = plain.parse_aside(options, |blocks| {
            let mut tar = TarReader::new(blocks);
            let read = read_layer(&mut tar, Device::new(encoder, options));
            let failed_at = tar.entry_offset();
            // The diff id covers the bytes behind the end of the archive too.
            let rest = |read| std::io::copy(tar.into_inner(), &mut std::io::sink()).map(|_| read);
            (read.and_then(|read| rest(read).map_err(|error| Stop::Tar(TarError::Io(error)))), failed_at)
        });
        let (read, failed_at) = parsed.map_err(BuildError::Threads)?;
        plain.finish(spec, read, failed_at)
    })?;
    let ((tree, places), inlets, samples) = read;
    Ok(LayerIndex { samples, checkpoints: places.join(inlets), ..assemble(spec, &tree, chunks)? })
}

fn check_options(options: &BuildOptions) -> Result<(), BuildError> {
    let bytes = u64::from(options.chunk_bytes);
    match (1..=MAX_CHUNK_BYTES).contains(&bytes) && bytes.is_multiple_of(d7y_types::BLOCK_BYTES) {
        true => Ok(()),
        false => Err(BuildError::Options("chunks must be whole blocks of 4,096 bytes, at most 1 MiB")),
    }
}

/// Why reading a layer stopped.
enum Stop {
    Tar(TarError),
    Layer(LayerError),
    Build(BuildError),
}

impl Stop {
    fn into_error(self, tar_offset: u64) -> BuildError {
        match self {
            Self::Build(error) => error,
            Self::Layer(error) => BuildError::Layer(error),
            Self::Tar(TarError::Io(error)) => BuildError::Decompress(error),
            Self::Tar(source) => BuildError::Tar { offset: tar_offset, source },
        }
    }
}

fn read_layer<R: Read>(tar: &mut TarReader<R>, mut device: Device<'_>) -> Result<(Tree, Places), Stop> {
    let limits = &device.options().limits;
    let mut layer = LayerBuilder::new(limits.of_tree());
    let mut places = Places::new(device.options().checkpoint_every);
    let apply = |entry, device_offset| {
        layer.apply(entry, device_offset).map_err(Stop::Layer)?;
        limits.reserve(layer.take_growth()).map_err(Stop::Build)
    };
    read_entries(tar, &mut device, &mut places, apply)?;
    device.finish().map_err(Stop::Build)?;
    Ok((layer.finish(), places))
}

/// Lays the files of a tar out on the device; `apply` hears of each entry, and where its content lies.
fn read_entries<R: Read>(
    tar: &mut TarReader<R>,
    device: &mut Device<'_>,
    places: &mut Places,
    mut apply: impl FnMut(Entry, u64) -> Result<(), Stop>,
) -> Result<(), Stop> {
    while let Some(entry) = tar.next_entry().map_err(Stop::Tar)? {
        let mut device_offset = 0;
        if let EntryKind::Regular { size } = entry.kind
            && LayerBuilder::wants_content(&entry).map_err(Stop::Layer)?
        {
            device_offset = device.begin_file(size).map_err(Stop::Build)?;
            if let Some(chunk) = device.between_chunks() {
                places.note(Place { tar_offset: tar.entry_offset(), chunk, file: None });
            }
            copy_content(tar, device, places)?;
        }
        apply(entry, device_offset)?;
    }
    Ok(())
}

fn copy_content<R: Read>(
    tar: &mut TarReader<R>,
    device: &mut Device<'_>,
    places: &mut Places,
) -> Result<(), Stop> {
    let mut is_whole = true;
    while let Some(extent) = tar.next_extent() {
        match extent {
            Extent::Hole(bytes) => {
                is_whole = false;
                device.hole(bytes).map_err(Stop::Build)?;
            }
            Extent::Data(mut left) => {
                is_whole &= tar.is_last_extent();
                while left > 0 {
                    let room = device.room(left);
                    left -= room.len() as u64;
                    tar.read_data(room).map_err(Stop::Tar)?;
                    device.filled().map_err(Stop::Build)?;
                    if let Some(chunk) = device.between_chunks().filter(|_| is_whole && left > 0) {
                        let file = Some(RestOfFile { bytes: left, is_large: device.is_large() });
                        places.note(Place { tar_offset: tar.offset(), chunk, file });
                    }
                }
            }
        }
    }
    device.end_file().map_err(Stop::Build)
}

/// The wanted files of a layer, as far as they fit into `most_bytes`, if size, digest and diff id are those of `spec`.
pub(crate) fn read_files_of(
    spec: &LayerRef,
    compressed: impl Read,
    is_wanted: fn(&[u8]) -> bool,
    mut most_bytes: u64,
    options: &BuildOptions,
) -> Result<Vec<FoundFile>, BuildError> {
    let mut tar = TarReader::new(Plain::new(spec, compressed, options).map_err(BuildError::Decompress)?);
    let next = || {
        let found = tar.find_file(is_wanted, most_bytes).transpose()?;
        // Names take memory too.
        Some(found.inspect(|(_, content)| {
            most_bytes = most_bytes.saturating_sub(content.len() as u64 + 2 * MAX_PATH_BYTES as u64)
        }))
    };
    let found = std::iter::from_fn(next).collect::<Result<Vec<_>, _>>().map_err(Stop::Tar);
    let failed_at = tar.entry_offset();
    tar.into_inner().finish(spec, found, failed_at).map(|(found, ..)| found)
}

impl<R: Read> Plain<R> {
    /// Reads to the end whatever `read` came to, and settles what is wrong, if anything.
    fn finish<T>(
        mut self,
        spec: &LayerRef,
        read: Result<T, Stop>,
        failed_at: u64,
    ) -> Result<(T, Inlets, Samples), BuildError> {
        let read = match read {
            Err(Stop::Build(error)) => return Err(error),
            Err(stop) => Err(stop.into_error(failed_at)),
            Ok(read) => self.drain().map(|()| read).map_err(BuildError::Decompress),
        };
        let inlets = self.take_inlets();
        self.take_failure().map_or(Ok(()), Err)?;
        let (diff_id, blob) = self.digests();
        let Seen { bytes, digest, samples } = blob.map_err(BuildError::Read)?;
        if bytes > spec.size {
            return Err(BuildError::Size { expected: spec.size });
        }
        if bytes < spec.size {
            return Err(BuildError::Truncated { expected: spec.size, found: bytes });
        }
        if digest != spec.digest {
            return Err(BuildError::DigestMismatch { expected: spec.digest, found: digest });
        }
        let read = read?;
        if diff_id != spec.diff_id {
            return Err(BuildError::DiffIdMismatch { expected: spec.diff_id, found: diff_id });
        }
        Ok((read, inlets, samples))
    }
}

pub(crate) fn assemble(spec: &LayerRef, tree: &Tree, chunks: Vec<Chunk>) -> Result<LayerIndex, BuildError> {
    let written = write_bootstrap(tree)?;
    if written.bytes.len() > MAX_BOOTSTRAP_BYTES {
        return Err(BuildError::Limit(Limit::Bootstrap(MAX_BOOTSTRAP_BYTES)));
    }
    let nids = tree.nodes.iter().zip(&written.nids);
    let implied = |node: &crate::tree::Node| matches!(node.kind, NodeKind::Directory { implied: true, .. });
    let mut implied: Vec<u64> =
        nids.filter(|(node, nid)| **nid != 0 && implied(node)).map(|(_, nid)| *nid).collect();
    implied.sort_unstable();
    Ok(LayerIndex { implied, ..LayerIndex::new(spec.task(), spec.content_digest(), chunks, written.bytes) })
}
