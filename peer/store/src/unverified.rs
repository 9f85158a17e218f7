//! Unverified chunks: chunks that an earlier boot says are here and this one has not hashed yet.

use std::fs;
use std::io;
use std::path::Path;

use d7y_chassis::durable::{self, Readers};
use d7y_image::{Chunk, Codec};

use crate::bitmap::Bitmap;
use crate::disk::{BOOT, remove_if_exists};
use crate::form::bits_of;

/// Takes the bits of a task's directory for claims when another boot wrote them last; empty bits take their place.
/// Within a boot, takes those for claims that only one of the two copies has. True when that is damage.
pub(crate) fn set_aside(directory: &Path, forms: &[&str], chunks: usize) -> io::Result<bool> {
    let vouched = directory.join("boot");
    let same_boot = fs::read_to_string(&vouched).is_ok_and(|last| last == *BOOT);
    let mut damaged = false;
    for form in forms {
        let (bits, unverified_path) = (directory.join(bits_of(form)), directory.join(unverified_of(form)));
        match same_boot {
            true => damaged |= set_doubts_aside(&bits, &unverified_path, chunks.div_ceil(8))?,
            false => set_all_aside(&bits, &unverified_path)?,
        }
    }
    if !same_boot {
        fs::write(vouched, BOOT.as_bytes())?;
    }
    Ok(damaged)
}

/// The chunks of a form that are claimed and not valid. Zeros need no proof.
pub(crate) fn load(directory: &Path, form: &str, chunks: &[Chunk], valid: &Bitmap) -> io::Result<Bitmap> {
    let unverified = read(&directory.join(unverified_of(form)))?.unwrap_or_default();
    let unverified = Bitmap::in_memory(unverified, valid.len());
    for (n, chunk) in (0u32..).zip(chunks) {
        if valid.get(n) || chunk.codec == Codec::Zero {
            unverified.clear(n)?;
        }
    }
    Ok(unverified)
}

/// Forgets on disk what is settled.
pub(crate) fn end(directory: &Path, form: &str) -> io::Result<()> {
    remove_if_exists(directory.join(unverified_of(form)))
}

fn unverified_of(form: &str) -> String {
    format!("{form}.claims")
}

fn set_all_aside(bits: &Path, unverified_path: &Path) -> io::Result<()> {
    match read(unverified_path)? {
        None => fs::rename(bits, unverified_path)?,
        // The machine went down again before all was hashed, or this process in the middle of this.
        Some(older) => replace(unverified_path, &union(&older, &read(bits)?.unwrap_or_default()))?,
    }
    fs::write(bits, [])
}

/// Compares the two copies of the bits in a file. A file of before there were two has one only, and vouches for nothing.
fn set_doubts_aside(bits: &Path, unverified_path: &Path, bytes: usize) -> io::Result<bool> {
    let file = read(bits)?.unwrap_or_default();
    let (first, second) = file.split_at(bytes.min(file.len()));
    let each =
        |of: fn(u8, u8) -> u8| Vec::from_iter((0..bytes).map(|n| of(byte_at(first, n), byte_at(second, n))));
    let doubtful = each(|first, second| first ^ second);
    if doubtful.iter().any(|byte| *byte != 0) {
        // In this order: killed in between, nothing is lost and nothing believed.
        replace(unverified_path, &union(&doubtful, &read(unverified_path)?.unwrap_or_default()))?;
        replace(bits, &each(|first, second| first & second).repeat(2))?;
    }
    // Setting or clearing a bit leaves the second copy ahead, never behind. A bit that only the first has is damage.
    Ok(!second.is_empty() && each(|first, second| first & !second).iter().any(|byte| *byte != 0))
}

/// A crash leaves the old file or the new one.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    durable::replace(path, bytes, Readers::All)
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(missing) if missing.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(other) => Err(other),
    }
}

fn union(a: &[u8], b: &[u8]) -> Vec<u8> {
    (0..a.len().max(b.len())).map(|n| byte_at(a, n) | byte_at(b, n)).collect()
}

fn byte_at(bits: &[u8], n: usize) -> u8 {
    bits.get(n).copied().unwrap_or_default()
}
