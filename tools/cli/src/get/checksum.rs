//! The sums that the command computes itself. A [`Checksum`] names no task, so it is checked on the copy.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::str::FromStr;
use std::sync::Arc;

use anyhow::{Result, ensure};
use d7y_types::Sha256Digest;
use ring::digest::{Context, SHA256, SHA512};

use super::copy;

/// The bytes of a local file that are hashed in one step.
const STEP_BYTES: u64 = 4 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Checksum {
    /// In lower-case hex.
    Sha512(String),
    Crc32(u32),
}

impl FromStr for Checksum {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = match text.to_ascii_lowercase().split_once(':') {
            Some(("sha512", digits))
                if digits.len() == 128 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()) =>
            {
                Some(Self::Sha512(digits.to_owned()))
            }
            Some(("crc32", digits)) => digits.parse().ok().map(Self::Crc32),
            _ => None,
        };
        parsed.ok_or("a checksum must be sha512: and 128 hex digits, or crc32: and a decimal number")
    }
}

impl Checksum {
    pub async fn check(&self, file: &Arc<File>, bytes: u64) -> Result<()> {
        match self {
            Self::Sha512(wanted) => {
                let hash = read(file, bytes, Context::new(&SHA512), Context::update, drop).await?;
                let found = hex::encode(hash.finish());
                ensure!(found == *wanted, "checksum mismatch: the file has sha512:{found}");
            }
            Self::Crc32(wanted) => {
                let crc = read(file, bytes, flate2::Crc::new(), flate2::Crc::update, drop).await?;
                ensure!(crc.sum() == *wanted, "checksum mismatch: the file has crc32:{}", crc.sum());
            }
        }
        Ok(())
    }
}

/// The SHA-256 of the first bytes of a file.
pub async fn digest_of(file: &Arc<File>, bytes: u64) -> io::Result<Sha256Digest> {
    let hasher = read(file, bytes, Hasher::digest(), Hasher::update, drop).await?;
    Ok(Sha256Digest(hasher.finish().expect("a SHA-256 has 32 bytes")))
}

/// Adds the first bytes of a file to `sum`. `advanced` gets the offset after each step.
pub async fn read<S: Send + 'static>(
    file: &Arc<File>,
    bytes: u64,
    mut sum: S,
    add: fn(&mut S, &[u8]),
    advanced: impl Fn(u64),
) -> io::Result<S> {
    let mut buffer = Vec::new();
    for at in (0..bytes).step_by(STEP_BYTES as usize) {
        buffer.resize(STEP_BYTES.min(bytes - at) as usize, 0);
        let file = file.clone();
        (sum, buffer) = copy::step(move || {
            file.read_exact_at(&mut buffer, at)?;
            add(&mut sum, &buffer);
            Ok((sum, buffer))
        })
        .await?;
        advanced(at + buffer.len() as u64);
    }
    Ok(sum)
}

/// The hash that identifies an output.
#[derive(Default)]
pub enum Hasher {
    /// Without SHA instructions, `ring` is faster than `sha2`.
    Digest(Box<Context>),
    Receipt(Box<blake3::Hasher>),
    #[default]
    None,
}

impl Hasher {
    pub fn digest() -> Self {
        Self::Digest(Context::new(&SHA256).into())
    }

    pub fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Digest(hash) => hash.update(bytes),
            Self::Receipt(hash) => _ = hash.update(bytes),
            Self::None => {}
        }
    }

    pub fn finish(self) -> Option<[u8; 32]> {
        match self {
            Self::Digest(hash) => hash.finish().as_ref().try_into().ok(),
            Self::Receipt(hash) => Some(hash.finalize().into()),
            Self::None => None,
        }
    }
}
