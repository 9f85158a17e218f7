//! Native EROFS layers. Only the whole image has a digest, and its metadata may lie anywhere: it is read to its end, then taken apart.

use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use d7y_types::LayerRef;

use super::device::Device;
use super::encode::{self, Before};
use super::source::Plain;
use super::{BuildError, BuildOptions, ChunkSink, Limit, READ_BYTES, Stop, assemble, check_options};
use crate::bootstrap::{FileExtent, Foreign, read_foreign};
use crate::index::LayerIndex;
use crate::tar::TarError;

const ESCAPED: &[u8] = b"overlay.";
/// The memory for each byte of metadata that is read. A file has about 64 bytes, and takes 500 in the tree, the maps and the index.
const MEMORY_PER_BYTE: u64 = 8;

/// As [`build_layer`](super::build_layer). `scratch` is an empty file, which takes the uncompressed image.
pub fn build_erofs_layer(
    spec: &LayerRef,
    compressed: impl Read,
    scratch: &impl FileExt,
    sink: &mut impl ChunkSink,
    options: &BuildOptions,
) -> Result<LayerIndex, BuildError> {
    check_options(options)?;
    let mut plain = Plain::new(spec, compressed, options).map_err(BuildError::Decompress)?;
    let copied = copy(&mut plain, scratch);
    let (image_bytes, _, samples) = plain.finish(spec, copied, 0)?;
    let refusal = std::cell::Cell::new(None);
    let read_at = |at, out: &mut [u8]| {
        let reserved = options.limits.reserve(MEMORY_PER_BYTE * out.len() as u64);
        reserved.map_err(|error| refusal.set(Some(error))).ok()?;
        scratch.read_exact_at(out, at).ok()
    };
    let Foreign { mut tree, files } = read_foreign(&read_at, options.limits.of_tree())
        .map_err(|why| refusal.take().unwrap_or(BuildError::Metadata(why)))?;
    // Files may share their blocks any number of times.
    let stored = files.keys().flatten().filter(|extent| extent.place.is_some());
    let (bytes, ratio) =
        (stored.fold(0, |sum, extent| extent.bytes.saturating_add(sum)), options.limits.expansion_ratio);
    if bytes > options.limits.uncompressed_bytes.min(image_bytes.saturating_mul(ratio)) {
        return Err(BuildError::Limit(Limit::Expansion(ratio)));
    }
    let ((), chunks) = encode::run(sink, options, Before::default(), |encoder| {
        let mut device = Device::new(encoder, options);
        for (extents, nodes) in files {
            tree.place(&nodes, device.begin_file(extents.iter().map(|extent| extent.bytes).sum())?);
            extents.into_iter().try_for_each(|extent| copy_extent(extent, scratch, &mut device))?;
            device.end_file()?;
        }
        device.finish()
    })?;
    // A layer may hide what lies below it, as a tar may, and tells overlayfs nothing else.
    let is_allowed = |rest: &[u8]| rest == b"opaque" || rest.starts_with(ESCAPED);
    for node in &mut tree.nodes {
        node.xattrs
            .retain(|(name, _)| name.strip_prefix(crate::tree::OVERLAY_XATTR_PREFIX).is_none_or(is_allowed));
    }
    Ok(LayerIndex { samples, ..assemble(spec, &tree, chunks)? })
}

fn copy(from: &mut impl Read, to: &impl FileExt) -> Result<u64, Stop> {
    let (mut buffer, mut done) = (vec![0; READ_BYTES], 0);
    while let bytes @ 1.. = from.read(&mut buffer).map_err(|error| Stop::Tar(TarError::Io(error)))? {
        to.write_all_at(&buffer[..bytes], done).map_err(|error| Stop::Build(BuildError::Sink(error)))?;
        done += bytes as u64;
    }
    Ok(done)
}

fn copy_extent(extent: FileExtent, image: &impl FileExt, device: &mut Device<'_>) -> Result<(), BuildError> {
    const OUTSIDE: BuildError = BuildError::Metadata("a file's data lies outside its EROFS image");
    let (mut at, mut left) = match extent.place {
        None => return device.hole(extent.bytes),
        Some((0, at)) => (at, extent.bytes),
        Some(_) => return Err(OUTSIDE),
    };
    while left > 0 {
        let room = device.room(left);
        image.read_exact_at(room, at).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => OUTSIDE,
            _ => BuildError::Read(error),
        })?;
        (at, left) = (at + room.len() as u64, left - room.len() as u64);
        device.filled()?;
    }
    Ok(())
}
