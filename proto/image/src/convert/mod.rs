//! Layers in the formats of others, from the tree of a layer and its device: `estargz`, and `rafs` for Nydus. `disk` merges layers into one
//! EROFS disk for virtual machines.
//!
//! The same files give the same bytes.

mod disk;
mod estargz;
mod flatten;
mod rafs;
mod rafs_blob;

use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use ::tar::{EntryType, Header};
use d7y_types::{ByteRange, Sha256Digest};
use ring::digest::{Context, SHA256};

use crate::bootstrap::{RAFS_CHUNK_BITS, WriteError};
use crate::tar::RECORD;
pub use disk::{DiskExtent, MergedDisk, merge_layers};
pub use estargz::{EstargzLayer, write_estargz};
pub use rafs::RafsImage;

/// Of the parts of a file that are compressed and fetched by themselves: the default of Nydus, a quarter of that of eStargz.
const PART_BYTES: u64 = 1 << RAFS_CHUNK_BITS;
const END_OF_TAR: [u8; 2 * RECORD] = [0; 2 * RECORD];

#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    #[error("eStargz cannot store {path}: {why}; use --format nydus or --format erofs")]
    Unfit { path: String, why: &'static str },
    #[error("a Nydus image can hold at most {0}; rebuild the image within that limit")]
    TooMany(&'static str),
    #[error(transparent)]
    Bootstrap(#[from] WriteError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads a file off the device; `take` gets each part with its offset in the file.
fn each_part(
    device: &impl FileExt,
    file: ByteRange,
    mut take: impl FnMut(u64, &[u8]) -> Result<(), ConvertError>,
) -> Result<(), ConvertError> {
    let mut buffer = vec![0; file.length.min(PART_BYTES) as usize];
    (0..file.length).step_by(PART_BYTES as usize).try_for_each(|at| {
        let part = &mut buffer[..(file.length - at).min(PART_BYTES) as usize];
        device.read_exact_at(part, file.offset + at)?;
        take(at, part)
    })
}

/// The header of an entry that has a short name and no attributes, in the dialect of `blank`.
fn file_header(mut blank: Header, kind: EntryType, name: &str, bytes: u64) -> [u8; RECORD] {
    blank.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    blank.set_entry_type(kind);
    blank.set_mode(0o444);
    blank.set_uid(0);
    blank.set_gid(0);
    blank.set_size(bytes);
    blank.set_cksum();
    *blank.as_bytes()
}

/// The zeros that fill up the last record of an entry's content.
fn padding(bytes: u64) -> &'static [u8] {
    &END_OF_TAR[..bytes.wrapping_neg() as usize % RECORD]
}

/// Writes the last file of a tar, and its end.
pub(crate) fn write_last_file(tar: &mut impl Write, name: &str, content: &[u8]) -> io::Result<()> {
    let bytes = content.len() as u64;
    let header = file_header(Header::new_ustar(), EntryType::Regular, name, bytes);
    [&header[..], content, padding(bytes), &END_OF_TAR].into_iter().try_for_each(|part| tar.write_all(part))
}

/// A writer that counts and hashes what passes it.
pub struct Hashed<W> {
    out: W,
    sha: Context,
    bytes: u64,
}

impl<W> Hashed<W> {
    pub fn new(out: W) -> Self {
        Self { out, sha: Context::new(&SHA256), bytes: 0 }
    }

    /// The digest of what has passed so far.
    pub fn digest(&self) -> Sha256Digest {
        Sha256Digest(crate::recipe::bytes_of(self.sha.clone().finish()))
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn into_inner(self) -> W {
        self.out
    }
}

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.sha.update(&bytes[..written]);
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
