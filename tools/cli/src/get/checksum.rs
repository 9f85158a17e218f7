//! Sums that name no task: they are checked on the copy.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::str::FromStr;

use anyhow::{Result, ensure};
use sha2::{Digest, Sha512};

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
    /// Returns the length of a file that has it.
    pub async fn check(&self, file: &File) -> Result<u64> {
        match self {
            Self::Sha512(wanted) => {
                let mut hash = Sha512::new();
                let bytes = read(file, |part| hash.update(part)).await?;
                let found = hex(&hash.finalize());
                ensure!(found == *wanted, "checksum mismatch: the file has sha512:{found}");
                Ok(bytes)
            }
            Self::Crc32(wanted) => {
                let mut crc = flate2::Crc::new();
                let bytes = read(file, |part| crc.update(part)).await?;
                ensure!(crc.sum() == *wanted, "checksum mismatch: the file has crc32:{}", crc.sum());
                Ok(bytes)
            }
        }
    }
}

async fn read(file: &File, mut take: impl FnMut(&[u8])) -> Result<u64> {
    let (mut buffer, mut at) = (vec![0; STEP_BYTES], 0);
    while let read @ 1.. = file.read_at(&mut buffer, at)? {
        take(&buffer[..read]);
        at += read as u64;
        tokio::task::yield_now().await;
    }
    Ok(at)
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
