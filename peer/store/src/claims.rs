use std::fs;
use std::io;
use std::path::Path;

use d7y_chassis::durable::{self, Readers};
use d7y_image::{Chunk, Codec};

use crate::bitmap::Bitmap;
use crate::form::bits_of;

/// Chunks that an earlier boot says are here and this one has not hashed yet.
#[derive(Debug)]
pub(crate) struct Claims;

impl Claims {
    /// Takes the bits of a task's directory for claims when another boot wrote them last; empty bits take their place.
    /// Within a boot, takes those for claims that only one of the two copies has. True when that is damage.
    pub fn set_aside(directory: &Path, boot: &str, forms: &[&str], chunks: usize) -> io::Result<bool> {
        let vouched = directory.join("boot");
        let same_boot = fs::read_to_string(&vouched).is_ok_and(|last| last == boot);
        let mut damaged = false;
        for form in forms {
            let (bits, claims) = (directory.join(bits_of(form)), directory.join(claims_of(form)));
            match same_boot {
                true => damaged |= set_doubts_aside(&bits, &claims, chunks.div_ceil(8))?,
                false => set_all_aside(&bits, &claims)?,
            }
        }
        if !same_boot {
            fs::write(vouched, boot)?;
        }
        Ok(damaged)
    }

    /// The chunks of a form that are claimed and not valid. Zeros need no proof.
    pub fn load(directory: &Path, form: &str, chunks: &[Chunk], valid: &Bitmap) -> io::Result<Bitmap> {
        let claimed = read(&directory.join(claims_of(form)))?.unwrap_or_default();
        let claimed = Bitmap::in_memory(claimed, valid.len());
        for (n, chunk) in (0u32..).zip(chunks) {
            if valid.get(n) || chunk.codec == Codec::Zero {
                claimed.clear(n)?;
            }
        }
        Ok(claimed)
    }

    /// Forgets on disk what is settled.
    pub fn end(directory: &Path, form: &str) -> io::Result<()> {
        crate::disk::remove_if_exists(directory.join(claims_of(form)))
    }
}

fn claims_of(form: &str) -> String {
    format!("{form}.claims")
}

fn set_all_aside(bits: &Path, claims: &Path) -> io::Result<()> {
    match read(claims)? {
        None => fs::rename(bits, claims)?,
        // The machine went down again before all was hashed, or this process in the middle of this.
        Some(older) => replace(claims, &union(&older, &read(bits)?.unwrap_or_default()))?,
    }
    fs::write(bits, [])
}

fn set_doubts_aside(bits: &Path, claims: &Path, bytes: usize) -> io::Result<bool> {
    let copies = Copies::of(&read(bits)?.unwrap_or_default(), bytes);
    if copies.doubtful.iter().any(|byte| *byte != 0) {
        // In this order: killed in between, nothing is lost and nothing believed.
        replace(claims, &union(&copies.doubtful, &read(claims)?.unwrap_or_default()))?;
        replace(bits, &copies.agreed.repeat(2))?;
    }
    Ok(copies.damaged)
}

/// The two copies of the bits in a file.
struct Copies {
    agreed: Vec<u8>,
    doubtful: Vec<u8>,
    /// The first has a bit that the second lacks: whoever sets or clears a bit leaves the second ahead, never behind.
    damaged: bool,
}

impl Copies {
    /// A file of before there were two has one only, and vouches for nothing.
    fn of(file: &[u8], bytes: usize) -> Self {
        let (first, second) = file.split_at(bytes.min(file.len()));
        let at = |bits: &[u8], n: usize| bits.get(n).copied().unwrap_or_default();
        let each = |of: fn(u8, u8) -> u8| (0..bytes).map(|n| of(at(first, n), at(second, n))).collect();
        let ahead: Vec<u8> = each(|first, second| first & !second);
        Self {
            agreed: each(|first, second| first & second),
            doubtful: each(|first, second| first ^ second),
            damaged: !second.is_empty() && ahead.iter().any(|byte| *byte != 0),
        }
    }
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
    let at = |bits: &[u8], n: usize| bits.get(n).copied().unwrap_or_default();
    (0..a.len().max(b.len())).map(|n| at(a, n) | at(b, n)).collect()
}
