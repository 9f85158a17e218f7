//! The recipe of a chunk of a seekable layer: how a span of a foreign blob becomes a range of the device.
//!
//! Nobody has seen such a chunk when its index is made, so the index has the hash of the recipe, and the recipe has the digests that
//! the image gives. A frame is the recipe's length (u32), the recipe, and the span as the registry has it: whoever has the chunk's record
//! can verify it.
//!
//! A recipe is a row of *members*, each decoded by itself: coding u8, bit u8, byte before u8, then u32 each: start in the span, bytes
//! stored, bytes decoded, bytes of the window, number of slices; the window; the *slices*. A slice is: offset in what is decoded u32,
//! bytes u32, offset in the chunk i32, algorithm u8, digest 32. What of a slice lies outside the chunk is hashed and dropped.
//! A member without slices goes on in the next, whose slices count from the beginning of both. Only stored indexes have those.

use std::cell::{Cell, LazyCell};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::sync::{Arc, mpsc};
use std::thread;

use d7y_types::{ChunkHash, Span};
use ring::digest::{Context, Digest, SHA256, digest};

use crate::build::gzip::{Gzip, Inlet};
use crate::fields::Fields;

const MEMBER_BYTES: usize = 23;
const SLICE_BYTES: usize = 45;
/// Bytes that one recipe may decode and hash together: both for two of the largest foreign chunks, and some neighbours.
pub(crate) const MAX_WORK_BYTES: u64 = 72 << 20;
/// A gzip member of this size takes milliseconds to decode, so a second thread that hashes it meanwhile is worth starting.
const OVERLAPPED_FROM_BYTES: usize = 512 << 10;
/// The bytes that are handed to that thread at once.
const HANDED_BYTES: usize = 128 << 10;
/// The largest buffer for decoded members that a thread keeps for its next chunk.
const MAX_SPARE_BYTES: usize = 2 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Coding {
    Stored = 0,
    Lz4Block = 1,
    Gzip = 2,
    Zstd = 3,
    /// Gzip from a [`Resume`] on.
    Deflate = 4,
    /// The same, as SOCI has it: the member begins with the byte that is partly used up, and decodes to the window and then its own
    /// bytes. Each slice has the digest of the member as it is stored.
    Checkpoint = 5,
}

/// The state of a gzip decoder between two blocks.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Resume {
    /// So many bits of `byte`, which stands before the member, are used up; 0 for all.
    pub bit: u8,
    pub byte: u8,
    pub window: Vec<u8>,
}

/// Bytes of a blob that are decoded as one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub span: Span,
    pub coding: Coding,
    /// As far as any slice reaches; of an LZ4 block all.
    pub decoded_bytes: u32,
    pub resume: Option<Arc<Resume>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Algorithm {
    Blake3 = 0,
    Sha256 = 1,
    /// Of all that the member decodes to, so the slices of a member have the same digest.
    Blake3OfMember = 2,
}

/// Bytes of a file that have one digest: a chunk, in the words of the foreign formats.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Slice {
    pub member: Member,
    pub inner_offset: u32,
    pub bytes: u32,
    pub algorithm: Algorithm,
    pub digest: [u8; 32],
}

impl Member {
    /// Gives its work, in bytes.
    fn encode(&self, slices: usize, blob_offset: u64, out: &mut Vec<u8>) -> Option<u64> {
        let (range, decoded, none) = (self.span.range, u64::from(self.decoded_bytes), Resume::default());
        let Resume { bit, byte, window } = self.resume.as_deref().unwrap_or(&none);
        out.extend([self.coding as u8, *bit, *byte]);
        for number in [range.offset - blob_offset, range.length, decoded, window.len() as u64, slices as u64]
        {
            out.extend(u32::try_from(number).ok()?.to_le_bytes());
        }
        out.extend(window);
        Some(decoded + self.coding.hashed_bytes(range.length))
    }
}

impl Algorithm {
    pub fn numbered(number: u32) -> Option<Self> {
        [Self::Blake3, Self::Sha256].get(number as usize).copied()
    }

    pub fn digest(self, data: &[u8]) -> [u8; 32] {
        match self {
            Self::Blake3 | Self::Blake3OfMember => blake3::hash(data).into(),
            Self::Sha256 => bytes_of(digest(&SHA256, data)),
        }
    }
}

pub(crate) fn bytes_of(sha256: Digest) -> [u8; 32] {
    sha256.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

impl Coding {
    pub fn numbered(number: u32) -> Option<Self> {
        [Self::Stored, Self::Lz4Block, Self::Gzip, Self::Zstd, Self::Deflate, Self::Checkpoint]
            .get(number as usize)
            .copied()
    }

    /// The work of a member of so many bytes beside decoding it and hashing its slices.
    fn hashed_bytes(self, stored_bytes: u64) -> u64 {
        if self == Self::Checkpoint { stored_bytes } else { 0 }
    }

    /// Fills `out` with the first bytes that `stored` decodes to.
    pub fn decode(self, mut stored: &[u8], resume: Resume, mut out: &mut [u8]) -> io::Result<()> {
        match self {
            Self::Stored => stored.read_exact(out),
            Self::Lz4Block => match lz4_flex::block::decompress_into(stored, out) {
                Ok(bytes) if bytes == out.len() => Ok(()),
                _ => Err(io::ErrorKind::InvalidData.into()),
            },
            Self::Gzip => Gzip::new(stored, u64::MAX).read_exact(out),
            Self::Zstd if decode_whole_zstd(stored, out) => Ok(()),
            Self::Zstd => zstd::Decoder::with_buffer(stored)?.read_exact(out),
            Self::Deflate => {
                let Resume { bit, byte, window } = resume;
                let before = &[byte][..usize::from(bit > 0)];
                Gzip::begin_at(before.chain(stored), &Inlet { blob_offset: 0, bit, offset: 0, window })?
                    .read_exact(out)
            }
            Self::Checkpoint => {
                let Resume { bit, window, .. } = resume;
                out.write_all(&window)?;
                Gzip::begin_at(stored, &Inlet { blob_offset: 0, bit, offset: 0, window })?.read_exact(out)
            }
        }
    }
}

/// Returns false unless `stored` decodes to exactly the length of `out`. A streaming decoder would allocate a window for each member,
/// and copy every byte out of it.
fn decode_whole_zstd(stored: &[u8], out: &mut [u8]) -> bool {
    crate::decompress_into(stored, out).is_ok_and(|bytes| bytes == out.len())
}

/// Fills `out` from a gzip member, and returns its SHA-256. Without SHA instructions, hashing takes longer than inflating, and a
/// reader would wait for one after the other.
fn inflate_and_hash(stored: &[u8], out: &mut [u8]) -> io::Result<[u8; 32]> {
    let mut gzip = Gzip::new(stored, u64::MAX);
    let (decoded, unhashed) = mpsc::channel::<&[u8]>();
    let hash = move || {
        let mut sha = Context::new(&SHA256);
        unhashed.iter().for_each(|part| sha.update(part));
        bytes_of(sha.finish())
    };
    thread::scope(|scope| {
        let hashing = thread::Builder::new().name("sha256".to_owned()).spawn_scoped(scope, hash);
        let mut here = Context::new(&SHA256);
        for part in out.chunks_mut(HANDED_BYTES) {
            gzip.read_exact(part)?;
            // The receiver is gone if the process can have no more threads.
            if let Err(mpsc::SendError(part)) = decoded.send(part) {
                here.update(part);
            }
        }
        drop(decoded);
        Ok(hashing.map_or_else(|_| bytes_of(here.finish()), |it| it.join().expect("hashing does not panic")))
    })
}

/// Never that of a chunk's data.
pub(crate) fn hash(recipe: &[u8]) -> ChunkHash {
    ChunkHash(blake3::derive_key("d7y recipe 1", recipe))
}

/// The recipe of slices, each with its offset on the device, for a chunk and a span that begin at these offsets. `None` for one that
/// is too much work; else with that work, in bytes.
pub(crate) fn encode(
    slices: &[(u64, &Slice)],
    device_offset: u64,
    blob_offset: u64,
) -> Option<(Vec<u8>, u64)> {
    let (mut out, mut work) = (Vec::new(), 0);
    for slices in slices.chunk_by(|(_, one), (_, next)| one.member == next.member) {
        work += slices[0].1.member.encode(slices.len(), blob_offset, &mut out)?;
        for (at, slice) in slices {
            out.extend(slice.inner_offset.to_le_bytes());
            out.extend(slice.bytes.to_le_bytes());
            out.extend(i32::try_from(at.checked_signed_diff(device_offset)?).ok()?.to_le_bytes());
            out.push(slice.algorithm as u8);
            out.extend(slice.digest);
            work += u64::from(slice.bytes);
        }
    }
    (work <= MAX_WORK_BYTES).then_some((out, work))
}

/// The lowest version of an index whose readers all follow the recipe: 2 has brought checkpoints, and 3 the digests of members.
pub(crate) fn index_version(recipe: &[u8]) -> u32 {
    // The members of a recipe are of one format.
    let Some(member) = Fields::within(recipe, 0, MEMBER_BYTES as u64) else { return 1 };
    match recipe.get(MEMBER_BYTES + member.u32(15) as usize + 12) {
        Some(algorithm) if *algorithm == Algorithm::Blake3OfMember as u8 => 3,
        _ if member.0[0] == Coding::Checkpoint as u8 => 2,
        _ => 1,
    }
}

/// Overwrites all of `data` with a chunk's bytes, from a frame whose recipe has the hash.
pub(crate) fn decode(wanted: ChunkHash, frame: &[u8], data: &mut [u8]) -> Option<()> {
    thread_local!(static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) });
    let mut decoded = SPARE.take();
    decoded.clear();
    data.fill(0);
    let outcome = decode_members(wanted, frame, data, &mut decoded);
    if decoded.capacity() <= MAX_SPARE_BYTES {
        SPARE.set(decoded);
    }
    outcome
}

/// `decoded` takes the members that cannot be decoded in place.
fn decode_members(wanted: ChunkHash, mut frame: &[u8], data: &mut [u8], decoded: &mut Vec<u8>) -> Option<()> {
    let length = Fields::take(&mut frame, 4)?.u32(0);
    let rest = &mut Fields::take(&mut frame, length as usize)?.0;
    if hash(rest) != wanted {
        return None;
    }
    let (mut work, mut kept) = (MAX_WORK_BYTES, 0);
    while !rest.is_empty() {
        let member = Fields::take(rest, MEMBER_BYTES)?;
        let [coding, bit, byte] = member.array(0);
        let stored = Fields::within(frame, member.u32(3).into(), member.u32(7).into())?;
        let resume =
            Resume { bit: bit % 8, byte, window: Fields::take(rest, member.u32(15) as usize)?.0.into() };
        work = work.checked_sub(member.u32(11).into())?;
        let coding = Coding::numbered(coding.into())?;
        // Most members are one slice of one chunk. Decoding those in place saves a buffer of up to megabytes, and its page faults.
        let place = (kept == 0 && member.u32(19) == 1).then(|| whole_place(rest, member.u32(11), data.len()));
        let place = place.flatten();
        let out = match place.clone() {
            Some(place) => &mut data[place],
            None => {
                decoded.resize(kept + member.u32(11) as usize, 0);
                &mut decoded[kept..]
            }
        };
        let is_one_sha256 = place.is_some() && rest[12] == Algorithm::Sha256 as u8;
        let hashed = match is_one_sha256 && coding == Coding::Gzip && out.len() >= OVERLAPPED_FROM_BYTES {
            true => Some(inflate_and_hash(stored.0, out).ok()?),
            false => coding.decode(stored.0, resume, out).ok().map(|()| None)?,
        };
        kept = if member.u32(19) == 0 { decoded.len() } else { 0 };
        work = work.checked_sub(coding.hashed_bytes(stored.0.len() as u64))?;
        let of_member = LazyCell::new(|| Algorithm::Sha256.digest(stored.0));
        let of_decoded = LazyCell::new(|| Algorithm::Blake3OfMember.digest(decoded));
        for _ in 0..member.u32(19) {
            let slice = Fields::take(rest, SLICE_BYTES)?;
            work = work.checked_sub(slice.u32(4).into())?;
            let bytes = match place.clone() {
                Some(place) => &data[place],
                None => Fields::within(decoded, slice.u32(0).into(), slice.u32(4).into())?.0,
            };
            let found = match (coding, hashed) {
                (_, Some(digest)) => digest,
                (Coding::Checkpoint, _) => *of_member,
                _ if slice.0[12] == Algorithm::Blake3OfMember as u8 && place.is_some() => {
                    Algorithm::Blake3.digest(bytes)
                }
                _ if slice.0[12] == Algorithm::Blake3OfMember as u8 => *of_decoded,
                _ => Algorithm::numbered(slice.0[12].into())?.digest(bytes),
            };
            if found != slice.array(13) {
                return None;
            }
            if place.is_some() {
                continue;
            }
            let at = slice.u32(8).cast_signed();
            let bytes = Fields::within(decoded, slice.u32(0).into(), slice.u32(4).into())?.0;
            let from = bytes.get(at.min(0).unsigned_abs() as usize..)?;
            let to = data.get_mut(at.max(0) as usize..)?;
            let common = from.len().min(to.len());
            to[..common].copy_from_slice(&from[..common]);
        }
    }
    Some(())
}

/// The place in a chunk of the first of these slices, if that is all of its member and lies within the chunk.
fn whole_place(mut slices: &[u8], decoded_bytes: u32, chunk_bytes: usize) -> Option<Range<usize>> {
    let slice = Fields::take(&mut slices, SLICE_BYTES)?;
    let at = usize::try_from(slice.u32(8).cast_signed()).ok()?;
    let end = at.checked_add(decoded_bytes as usize).filter(|end| *end <= chunk_bytes)?;
    (slice.u32(0) == 0 && slice.u32(4) == decoded_bytes).then_some(at..end)
}
