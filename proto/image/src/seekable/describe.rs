//! The format of a blob that comes without a manifest, by its own bytes. For people who look at a file: nothing vouches for what is found.

use std::io::{self, BufReader, Read, Seek, SeekFrom};

use d7y_types::{ByteRange, Format, LayerRef};

use super::layout::MAX_METADATA_BYTES;
use super::{RAFS_BOOTSTRAP, rafs, toc};
use crate::bootstrap::{COMPAT_RAFS_V6, compatible_features};
use crate::build::{BuildError, BuildOptions, Limit, Limits, compression_of};
use crate::checkpoints::Checkpoint;
use crate::convert::{Hashed, write_last_file};

/// They hold the superblock of EROFS, and the first name of a tar.
const HEAD_BYTES: u64 = 2048;

/// The descriptor that a manifest would have for a blob, without registry and repository. Reads all of it twice.
///
/// # Errors
/// It cannot be read, does not decompress, is over a limit, or begins neither as a tar nor as EROFS.
pub fn describe_layer(mut blob: impl Read + Seek, options: &BuildOptions) -> Result<LayerRef, BuildError> {
    let (first, whole) = blob.rewind().and_then(|()| digest(&mut blob)).map_err(BuildError::Read)?;
    blob.rewind().map_err(BuildError::Read)?;
    let compression = compression_of(&first);
    let Limits { uncompressed_bytes, expansion_ratio, ratio_from_bytes, .. } = options.limits;
    let most = whole.bytes().saturating_mul(expansion_ratio).max(ratio_from_bytes).min(uncompressed_bytes);
    let decoder = Checkpoint::BEGINNING.open(BufReader::new(&mut blob)).map_err(BuildError::Decompress)?;
    let (head, plain) = digest(decoder.take(most.saturating_add(1))).map_err(BuildError::Decompress)?;
    if plain.bytes() > most {
        return Err(BuildError::Limit(Limit::Uncompressed(most)));
    }
    let layer = LayerRef {
        registry: String::new(),
        repository: String::new(),
        digest: whole.digest(),
        diff_id: plain.digest(),
        size: whole.bytes(),
        compression,
        format: Format::Tar,
    };
    let read = &mut |_, range: ByteRange| {
        let mut bytes = Vec::new();
        blob.seek(SeekFrom::Start(range.offset))?;
        (&mut blob).take(range.length).read_to_end(&mut bytes).map(|_| bytes)
    };
    let format = if compatible_features(&head).is_some() {
        Format::Erofs
    } else if !begins_as_tar(&head) {
        return Err(BuildError::Metadata(
            "it is not a tar, an EROFS image (plain, gzip or zstd) or a Nydus bootstrap",
        ));
    } else if head.strip_prefix(b"./").unwrap_or(&head).starts_with(b"image")
        && rafs::unwrap(&layer, read, options).is_ok()
    {
        Format::NydusBootstrap
    } else {
        toc::by_footer(&layer, read).unwrap_or_default()
    };
    Ok(LayerRef { format, ..layer })
}

/// The layer that holds a RAFS bootstrap, which `nydus-image` leaves in a file; nothing for any other file.
///
/// # Errors
/// The file's.
pub fn wrap_bootstrap(mut file: impl Read) -> io::Result<Option<Vec<u8>>> {
    let (mut image, mut layer) = (Vec::new(), Vec::new());
    (&mut file).take(HEAD_BYTES).read_to_end(&mut image)?;
    let is_v6 = compatible_features(&image).is_some_and(|features| features & COMPAT_RAFS_V6 != 0);
    if !is_v6 && !image.starts_with(rafs::V5_MAGIC) {
        return Ok(None);
    }
    // Of a longer one enough is read for the layer to be refused.
    file.take(MAX_METADATA_BYTES).read_to_end(&mut image)?;
    write_last_file(&mut layer, RAFS_BOOTSTRAP, &image).map(|()| Some(layer))
}

/// With a header that has a number for its checksum, or with the tar's end.
fn begins_as_tar(head: &[u8]) -> bool {
    let is_header = |block| tar::Header::from_byte_slice(block).cksum().is_ok();
    head.get(..512).is_some_and(|block| is_header(block) || block.iter().all(|byte| *byte == 0))
}

/// The first bytes, and the hash of all.
fn digest(mut input: impl Read) -> io::Result<(Vec<u8>, Hashed<io::Sink>)> {
    let (mut head, mut all) = (Vec::new(), Hashed::new(io::sink()));
    (&mut input).take(HEAD_BYTES).read_to_end(&mut head)?;
    io::copy(&mut head.chain(input), &mut all)?;
    Ok((head, all))
}
