//! The key of a blob, made of the digests of one or two parts of it (`docs/adr/0006`). Who has the index has those digests; all others ask the
//! registry for the parts, with their own login.

use d7y_image::{LayerIndex, Samples};
use d7y_origin::{FileAccess, Origin, OriginError};
use d7y_store::{StoreError, StoredTask};
use d7y_transfer::AccessKey;
use d7y_types::{BLOCK_BYTES, ByteRange, ChunkHash, Content, FailureCode, FileRef, LayerRef};
use futures_util::future::try_join_all;

use crate::failure::{self, OpenFailure};
use crate::origin::blob_of;
use crate::origin::file::piece_bytes;

/// Fewer bytes than these could be guessed.
const FEW_BYTES: u64 = 32;
/// Parts within this many bytes are read in one request, because registries limit requests more than bytes.
const ONE_REQUEST_BYTES: u64 = 256 << 10;
/// The length of an uncompressed tar or an EROFS image is a multiple of this.
const TAR_BLOCK_BYTES: u64 = 512;

/// The parts of a blob that a key is made of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyKind {
    /// The end alone, which takes one request.
    End,
    MiddleAndEnd,
}

impl KeyKind {
    /// The kinds that open this content, the cheapest first.
    ///
    /// The end is enough for a compressed layer, where it holds a checksum of all content. The length tells which layers are compressed,
    /// because the registry confirms it. The compression in a name is only the asker's claim.
    pub fn of(content: &Content) -> &'static [Self] {
        match content {
            Content::Layer(layer)
                if layer.size > ONE_REQUEST_BYTES && !layer.size.is_multiple_of(TAR_BLOCK_BYTES) =>
            {
                &[Self::End, Self::MiddleAndEnd]
            }
            _ => &[Self::MiddleAndEnd],
        }
    }
}

/// The digests of a key's parts, read at the registry. `end` is the digest of the last part, if that was read before.
pub async fn at_registry(
    origin: &Origin,
    name: &Content,
    kind: KeyKind,
    end: Option<ChunkHash>,
) -> Result<Vec<ChunkHash>, OpenFailure> {
    let blob = blob_of(name)
        .filter(|blob| blob.size > 0)
        .ok_or_else(|| denied("the request does not specify an image layer's blob"))?;
    let mut parts = match name {
        Content::Layer(_) => Samples::key_parts(blob.size),
        Content::File(file) => key_pieces(file),
    };
    if kind == KeyKind::End {
        parts.drain(..parts.len() - 1);
    } else if end.is_some() {
        parts.pop();
    }
    let parts =
        read_parts(origin, &blob, &parts).await.map_err(|error| match failure::of_origin(&error) {
            failure if failure.code == FailureCode::Unavailable => failure,
            failure => denied(&failure.message),
        })?;
    let hashes = parts.into_iter().map(|part| match name {
        Content::Layer(_) => ChunkHash(blake3::hash(&part).into()),
        Content::File(_) => key_piece_hash(part),
    });
    Ok(hashes.chain(end).collect())
}

/// The key of the parts that a registry has sent.
pub fn of_parts(parts: &[ChunkHash]) -> Result<AccessKey, OpenFailure> {
    key_from(parts).ok_or_else(|| denied("cannot get a private layer from other peers: the byte ranges that prove registry access contain only zeros"))
}

/// Whatever else is wrong at the registry, this peer finds out when it reads the origin itself.
fn denied(why: &str) -> OpenFailure {
    OpenFailure::new(
        FailureCode::Unauthorized,
        format!("peers share this blob only with peers that can read it at its registry: {why}"),
    )
}

/// Reads ascending ranges of a blob, in one request when they are close together.
async fn read_parts(
    origin: &Origin,
    blob: &LayerRef,
    parts: &[ByteRange],
) -> Result<Vec<Vec<u8>>, OriginError> {
    let first = parts.first().map_or(0, |part| part.offset);
    let span = ByteRange::new(first, blob.size - first);
    if span.length > ONE_REQUEST_BYTES {
        return try_join_all(parts.iter().map(|part| origin.read_sized_part(blob, *part))).await;
    }
    let bytes = origin.read_sized_part(blob, span).await?;
    // A short reply gives a wrong key, which the parent refuses.
    let cut = |part: &ByteRange| bytes.get((part.offset - first) as usize..(part.end() - first) as usize);
    Ok(parts.iter().map(|part| cut(part).unwrap_or_default().to_vec()).collect())
}

/// The key of a file that is no blob, read with this peer's own URL and login.
pub async fn at_origin(
    origin: &Origin,
    file: &FileRef,
    access: &FileAccess,
) -> Result<AccessKey, OpenFailure> {
    // On this code a peer reads the file itself, and learns what is wrong at the origin.
    let denied = |why: &str| {
        let problem = format!("peers share this file only with peers that can read it at its origin: {why}");
        OpenFailure::new(FailureCode::Unauthorized, problem)
    };
    let mut hashes = Vec::new();
    // One after the other, because FTP servers limit a user's connections.
    for piece in key_pieces(file) {
        let read = Box::pin(origin.read_file_range(file, access, piece)).await;
        hashes.push(key_piece_hash(read.map_err(|error| denied(&error.to_string()))?));
    }
    key_from(&hashes).ok_or_else(|| {
        denied("cannot get a private file from other peers: its length is unknown, or the byte ranges that prove access to it contain only zeros")
    })
}

/// Nothing of a seekable layer, and of an index from before 2026-12-19.
pub fn in_index(task: &StoredTask, kind: KeyKind) -> Result<Option<AccessKey>, StoreError> {
    let hashes: Vec<_> = match task.reference().is_verbatim() {
        true => {
            let chunks = task.chunks()?;
            let numbers = key_numbers(task.reference().bytes().unwrap_or_default(), chunks.len() as u64);
            numbers.into_iter().map(|number| chunks[number as usize].hash).collect()
        }
        false => LayerIndex::samples_in(&task.shared_index()?).key_hashes(),
    };
    let first = if kind == KeyKind::End { hashes.len().saturating_sub(1) } else { 0 };
    Ok(key_from(&hashes[first..]))
}

/// Nothing where all parts are zeros, which anybody knows.
fn key_from(parts: &[ChunkHash]) -> Option<AccessKey> {
    let zeros = [[0; 32], blake3::hash(&vec![0; Samples::BYTES as usize]).into()];
    let hashes: Vec<u8> = parts.iter().flat_map(|hash| hash.0).collect();
    let is_secret = parts.iter().any(|hash| !zeros.contains(&hash.0));
    is_secret.then(|| AccessKey(blake3::derive_key("d7y 2026-12-26 key of a blob", &hashes)))
}

/// The pieces of a blob that its access key is made of.
fn key_pieces(blob: &FileRef) -> Vec<ByteRange> {
    let (bytes, length) = (blob.version.bytes.unwrap_or_default(), piece_bytes(&blob.version));
    let piece = |number: u64| ByteRange::new(number * length, length.min(bytes - number * length));
    key_numbers(bytes, bytes.div_ceil(length)).into_iter().map(piece).collect()
}

/// The piece in the middle and the last one, and the one before that where the last may be a few bytes. Pieces are whole blocks.
fn key_numbers(bytes: u64, pieces: u64) -> Vec<u64> {
    let Some(last) = pieces.checked_sub(1) else { return Vec::new() };
    let may_be_short = (1..FEW_BYTES).contains(&(bytes % BLOCK_BYTES));
    let mut numbers = vec![last / 2, last.saturating_sub(may_be_short.into()), last];
    numbers.dedup();
    numbers
}

/// The digest that a piece has in its table.
pub(super) fn key_piece_hash(mut piece: Vec<u8>) -> ChunkHash {
    piece.resize(piece.len().next_multiple_of(BLOCK_BYTES as usize), 0);
    ChunkHash(if piece.iter().all(|byte| *byte == 0) { [0; 32] } else { blake3::hash(&piece).into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_is_made_of_what_anybody_could_guess() {
        let (piece, sample) =
            (key_piece_hash(vec![0; 5]), ChunkHash(blake3::hash(&vec![0; 64 << 10]).into()));
        assert!([&[][..], &[piece, piece], &[sample, sample]].iter().all(|parts| key_from(parts).is_none()));
        assert!(key_from(&[piece, key_piece_hash(vec![1])]).is_some());
        for (bytes, pieces, expected) in
            [(0, 0, &[][..]), (1, 1, &[0]), (9 << 16, 9, &[4, 8]), ((8 << 16) + 1, 9, &[4, 7, 8])]
        {
            assert_eq!(key_numbers(bytes, pieces), expected);
        }
    }
}
