//! Tells apart files that have one date and one length, by a hash of some of their bytes (`docs/explanation/file-identity.md`).
//!
//! The hash becomes a part of the version, so a changed file is another task on every peer.

use d7y_types::{ByteRange, FileVersion, Sha256Digest};
use futures_util::TryFutureExt;
use futures_util::future::try_join_all;

use crate::error::{OriginError, ProtocolFault};
use crate::web::identity::{SAMPLED, is_dated};

/// A smaller file is its own sample, so a download gains nothing from a copy of it.
const SAMPLED_FROM_BYTES: u64 = 1 << 20;
/// The length of each sample. The last one has the checksum of a gzip file, or the directory of a zip file.
const SAMPLE_BYTES: u64 = 32 << 10;

/// True for a file that only a download can show to be unchanged.
pub fn is_small_and_dated(version: &FileVersion) -> bool {
    is_dated(version) && version.bytes < Some(SAMPLED_FROM_BYTES)
}

/// The samples of a file of this length.
pub(crate) fn ranges_of(bytes: u64) -> Vec<ByteRange> {
    match bytes {
        ..SAMPLED_FROM_BYTES => vec![ByteRange::new(0, bytes)],
        _ => [(bytes - SAMPLE_BYTES) / 2, bytes - SAMPLE_BYTES]
            .map(|at| ByteRange::new(at, SAMPLE_BYTES))
            .into(),
    }
}

/// Adds the hash of a file's samples to its version, if it needs any.
///
/// # Errors
/// A read has failed.
pub async fn with_samples<F: Future<Output = Result<Vec<u8>, OriginError>>>(
    version: FileVersion,
    serves_ranges: bool,
    read: impl Fn(ByteRange) -> F,
) -> Result<FileVersion, OriginError> {
    let samples = read_samples(&version, serves_ranges, read).await?;
    let samples = Vec::from_iter(samples.into_iter().flat_map(|(_, bytes)| bytes));
    Ok(if samples.is_empty() { version } else { with_hash_of(&samples, version) })
}

/// Reads the parts of a file that have to be compared, each with its offset. There are none if its version is enough.
/// A server without ranges can show only the file's beginning, for which `read` must accept a response with the whole file.
///
/// # Errors
/// A read has failed.
pub async fn read_samples<F: Future<Output = Result<Vec<u8>, OriginError>>>(
    version: &FileVersion,
    serves_ranges: bool,
    read: impl Fn(ByteRange) -> F,
) -> Result<Vec<(u64, Vec<u8>)>, OriginError> {
    let Some(bytes) = version.bytes.filter(|_| is_dated(version)) else { return Ok(Vec::new()) };
    let read = |range: ByteRange| read(range).map_ok(move |bytes| (range.offset, bytes));
    if serves_ranges || bytes < SAMPLED_FROM_BYTES {
        match try_join_all(ranges_of(bytes).into_iter().map(&read)).await {
            Err(OriginError::Protocol { fault: ProtocolFault::IgnoresRange, .. }) => {}
            samples => return samples,
        }
    }
    Ok(vec![read(ByteRange::new(0, bytes.min(2 * SAMPLE_BYTES))).await?])
}

pub(crate) fn with_hash_of(samples: &[u8], mut version: FileVersion) -> FileVersion {
    version.entity_tag.push_str(&format!("{SAMPLED}{:.16}", Sha256Digest::of(samples).to_hex()));
    version
}

/// A version's entity tag as it was before its samples were added.
pub fn without_samples(version: &FileVersion) -> &str {
    version.entity_tag.split(SAMPLED).next().unwrap_or_default()
}
