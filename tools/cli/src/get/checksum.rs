//! The sums that the command computes itself. A [`Checksum`] names no task, so it is checked on the copy.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::str::FromStr;

use anyhow::{Result, ensure};
use d7y_types::Sha256Digest;
use ring::digest::{Context, SHA256, SHA512};

/// Summed between two looks at whether somebody has ended the command.
const STEP_BYTES: usize = 1 << 20;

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
    pub async fn check(&self, file: &File) -> Result<()> {
        match self {
            Self::Sha512(wanted) => {
                let mut hash = Context::new(&SHA512);
                read(file, |part| hash.update(part)).await?;
                let found = hex(hash.finish().as_ref());
                ensure!(found == *wanted, "checksum mismatch: the file has sha512:{found}");
            }
            Self::Crc32(wanted) => {
                let mut crc = flate2::Crc::new();
                read(file, |part| crc.update(part)).await?;
                ensure!(crc.sum() == *wanted, "checksum mismatch: the file has crc32:{}", crc.sum());
            }
        }
        Ok(())
    }
}

async fn read(file: &File, mut take: impl FnMut(&[u8])) -> Result<()> {
    let (mut buffer, mut at) = (vec![0; STEP_BYTES], 0);
    while let read @ 1.. = file.read_at(&mut buffer, at)? {
        take(&buffer[..read]);
        at += read as u64;
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// SHA-256 for whole files. Without SHA instructions, `ring` is faster than `sha2`.
pub struct Sha256(Context);

impl Sha256 {
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finish(self) -> Sha256Digest {
        Sha256Digest(self.0.finish().as_ref().try_into().expect("a SHA-256 has 32 bytes"))
    }
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
