//! A blob of a Nydus image, as its builder writes it with `--features blob-toc`. Each section has a tar header *behind* it.
//!
//! | Section | Content |
//! |---|---|
//! | `image.blob` | the chunks: zstd frames, or as they are |
//! | `blob.meta` | 16 bytes for each chunk that say where it lies, and a header of 4 KiB |
//! | `blob.digest` | the BLAKE3 of each chunk, by which nydusd verifies |
//! | `rafs.blob.toc` | 128 bytes for each of those |

use std::collections::{BTreeSet, HashMap};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use ::tar::{EntryType, Header};
use d7y_types::{BLOCK_BYTES, ByteRange, Sha256Digest};

use super::{ConvertError, Hashed, PART_BYTES, each_part, file_header};
use crate::build::ZSTD_LEVEL;
use crate::fields::record;
use crate::recipe::Algorithm;
use crate::seekable::{BLOB_BYTES, CHUNK_INFO_BYTES, HEADER_BYTES, HEADER_MAGIC};
use crate::tree::{NodeKind, Tree};

/// Chunks begin at blocks; the blob has digests, tar headers and a table of contents.
const FEATURES: u32 = 0x1 | 0x20 | 0x1000_0000 | 0x2000_0000 | 0x4000_0000;
/// Compressors, as the records of blobs number them.
const STORED: u32 = 0;
const ZSTD: u32 = 3;
/// The same in the table of contents.
const TOC_STORED: u32 = 1;
const TOC_ENTRY_BYTES: usize = 128;
/// An inode has 24 bits for the number of a chunk.
const MAX_CHUNKS: usize = 1 << 24;

/// A blob that is written, as a bootstrap tells of it.
pub(super) struct WrittenBlob {
    pub digest: Sha256Digest,
    pub chunks: Vec<BlobChunk>,
    bytes: u64,
    /// Of `blob.meta`, without its header.
    places: ByteRange,
    /// With its tar header.
    toc: Vec<u8>,
}

pub(super) struct BlobChunk {
    hash: [u8; 32],
    stored: ByteRange,
    /// In the device that nydusd makes of the blob.
    pub decoded: ByteRange,
    /// In the first file that has it.
    file_offset: u64,
}

/// The numbers of the chunks of files, by offset and size on the layer's device.
pub(super) type FileChunks = HashMap<(u64, u64), Vec<u32>>;

/// Writes the content of a layer in the order of its device, and equal chunks once. A layer without content has no blob.
pub(super) fn write_blob(
    tree: &Tree,
    device: &impl FileExt,
    out: impl Write,
) -> Result<Option<(WrittenBlob, FileChunks)>, ConvertError> {
    let contents = tree.nodes.iter().filter_map(|node| match node.kind {
        NodeKind::Regular { device_offset, size: size @ 1.. } => Some((device_offset, size)),
        _ => None,
    });
    let (mut out, mut zstd) = (Hashed::new(out), zstd::bulk::Compressor::new(ZSTD_LEVEL)?);
    let (mut chunks, mut known, mut files) = (Vec::new(), HashMap::new(), FileChunks::new());
    for (offset, size) in contents.collect::<BTreeSet<_>>() {
        let numbers = files.entry((offset, size)).or_default();
        each_part(device, ByteRange::new(offset, size), |file_offset, part| {
            let hash = Algorithm::Blake3.digest(part);
            let number = *known.entry(hash).or_insert(chunks.len());
            numbers.push(number as u32);
            if number == MAX_CHUNKS {
                return Err(ConvertError::TooMany("16,777,216 chunks of 1 MiB in a layer"));
            }
            if number == chunks.len() {
                let frame = zstd.compress(part)?;
                let stored = append(&mut out, if frame.len() < part.len() { &frame } else { part })?;
                let decoded = ByteRange::new(decoded_bytes(&chunks), part.len() as u64);
                chunks.push(BlobChunk { hash, stored, decoded, file_offset });
            }
            Ok(())
        })?;
    }
    Ok(if chunks.is_empty() { None } else { Some((write_tables(chunks, out)?, files)) })
}

fn append(out: &mut Hashed<impl Write>, bytes: &[u8]) -> io::Result<ByteRange> {
    let range = ByteRange::new(out.bytes(), bytes.len() as u64);
    out.write_all(bytes).map(|()| range)
}

fn decoded_bytes(chunks: &[BlobChunk]) -> u64 {
    chunks.last().map_or(0, |last| last.decoded.end().next_multiple_of(BLOCK_BYTES))
}

fn write_tables(chunks: Vec<BlobChunk>, mut out: Hashed<impl Write>) -> io::Result<WrittenBlob> {
    let trailer = |name, bytes| file_header(Header::new_gnu(), EntryType::Regular, name, bytes);
    let mut toc = toc_entry("image.blob", out.digest().0, ByteRange::new(0, out.bytes())).to_vec();
    out.write_all(&trailer("image.blob", out.bytes()))?;
    let mut section = |out: &mut Hashed<_>, name, bytes: &[u8]| {
        append(out, bytes).inspect(|at| toc.extend(toc_entry(name, Algorithm::Sha256.digest(bytes), *at)))
    };
    let word = |range: ByteRange| ((range.length - 1) << 44 | range.offset).to_le_bytes();
    let places: Vec<_> =
        chunks.iter().flat_map(|chunk| [chunk.decoded, chunk.stored]).flat_map(word).collect();
    let places = section(&mut out, "blob.meta", &places)?;
    let header: [u8; HEADER_BYTES as usize] = record(&[
        (0, &HEADER_MAGIC.to_le_bytes()),
        (4, &FEATURES.to_le_bytes()),
        (8, &STORED.to_le_bytes()),
        (12, &(chunks.len() as u32).to_le_bytes()),
        (16, &place_and_sizes(places)),
        (HEADER_BYTES as usize - 4, &HEADER_MAGIC.to_le_bytes()),
    ]);
    section(&mut out, "blob.meta.header", &header)?;
    out.write_all(&trailer("blob.meta", places.length + HEADER_BYTES))?;
    let hashes: Vec<_> = chunks.iter().flat_map(|chunk| chunk.hash).collect();
    section(&mut out, "blob.digest", &hashes)?;
    out.write_all(&trailer("blob.digest", hashes.len() as u64))?;
    toc.extend(trailer("rafs.blob.toc", toc.len() as u64));
    out.write_all(&toc)?;
    Ok(WrittenBlob { digest: out.digest(), chunks, bytes: out.bytes(), places, toc })
}

fn toc_entry(name: &str, sha256: [u8; 32], at: ByteRange) -> [u8; TOC_ENTRY_BYTES] {
    record(&[(0, &TOC_STORED.to_le_bytes()), (8, name.as_bytes()), (24, &sha256), (56, &place_and_sizes(at))])
}

/// Offset, stored and decoded size of a section that is not compressed.
fn place_and_sizes(at: ByteRange) -> Vec<u8> {
    [at.offset, at.length, at.length].map(u64::to_le_bytes).concat()
}

impl WrittenBlob {
    pub fn blocks(&self) -> u32 {
        (decoded_bytes(&self.chunks) / BLOCK_BYTES) as u32
    }

    /// Its entry in the table of blobs. Digest algorithm 0 is BLAKE3.
    pub fn record(&self, number: u32) -> [u8; BLOB_BYTES] {
        record(&[
            (0, self.digest.to_hex().as_bytes()),
            (64, &number.to_le_bytes()),
            (68, &(PART_BYTES as u32).to_le_bytes()),
            (72, &(self.chunks.len() as u32).to_le_bytes()),
            (76, &ZSTD.to_le_bytes()),
            (84, &FEATURES.to_le_bytes()),
            (88, &self.bytes.to_le_bytes()),
            (96, &decoded_bytes(&self.chunks).to_le_bytes()),
            (104, &(self.toc.len() as u32).to_le_bytes()),
            (108, &STORED.to_le_bytes()),
            (112, &place_and_sizes(self.places)),
            (136, &Algorithm::Sha256.digest(&self.toc)),
        ])
    }

    /// Its entries in the table of chunks.
    pub fn chunk_records(&self, number: u32) -> impl Iterator<Item = [u8; CHUNK_INFO_BYTES]> {
        (0u32..).zip(&self.chunks).map(move |(index, BlobChunk { hash, stored, decoded, file_offset })| {
            record(&[
                (0, hash),
                (32, &number.to_le_bytes()),
                (36, &u32::from(stored.length < decoded.length).to_le_bytes()),
                (40, &(stored.length as u32).to_le_bytes()),
                (44, &(decoded.length as u32).to_le_bytes()),
                (48, &stored.offset.to_le_bytes()),
                (56, &decoded.offset.to_le_bytes()),
                (64, &file_offset.to_le_bytes()),
                (72, &index.to_le_bytes()),
            ])
        })
    }
}
