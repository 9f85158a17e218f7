//! A container's writable disk: a sparse ext4 file that only its guest mounts.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::config::WRITABLE_DISK_BYTES;
use crate::error::VmError;
use crate::meta::Labels;

const MAX_SIZE_LABEL: &str = "containerd.io/snapshot/max-size";
const BLOCK_BYTES: u64 = 4096;
/// No blocks are reserved for root or for growing, and the journal stays a hole. One inode per 16 KiB applies to every size.
const MKFS_OPTIONS: &str = "-q -F -b 4096 -m 0 -T default -O ^resize_inode -E lazy_journal_init=1";

/// The size of a snapshot's disk in bytes: that of its label, or else the configured one. Zero means no disk.
pub fn size(labels: &Labels, configured: u64) -> Result<u64, VmError> {
    let Some(label) = labels.get(MAX_SIZE_LABEL) else { return Ok(configured) };
    let bytes = label.parse().ok().filter(|bytes| WRITABLE_DISK_BYTES.contains(bytes));
    bytes.ok_or_else(|| VmError::SizeLabel(label.chars().take(64).collect()))
}

/// Creates and formats the disk. It appears under its name only when it is complete and durable.
pub fn create(path: &Path, bytes: u64) -> Result<(), VmError> {
    let partial = path.with_extension("partial");
    // The mkfs.ext4 of a killed snapshotter may still write to the old file.
    let _ = fs::remove_file(&partial);
    let file = File::options().write(true).create_new(true).mode(0o600).open(&partial);
    let file = file.map_err(VmError::file(&partial))?;
    file.set_len(bytes - bytes % BLOCK_BYTES).map_err(VmError::file(&partial))?;
    let mkfs =
        Command::new("mkfs.ext4").args(MKFS_OPTIONS.split(' ')).arg(&partial).stdin(Stdio::null()).output();
    let output = mkfs.map_err(|error| VmError::Format(error.to_string()))?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(VmError::Format(format!("{} ({})", message.trim(), output.status)));
    }
    file.sync_all().and_then(|()| fs::rename(&partial, path)).map_err(VmError::file(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_label_overrides_the_setting() {
        for (label, expected) in [
            (None, Some(7)),
            (Some("16777216"), Some(16 << 20)),
            (Some("16777215"), None),
            (Some("0"), None),
            (Some("-1"), None),
            (Some("1GiB"), None),
            (Some("9223372036854775807"), None),
        ] {
            let labels =
                label.map(|label| (MAX_SIZE_LABEL.to_owned(), label.to_owned())).into_iter().collect();
            assert_eq!(size(&labels, 7).ok(), expected, "{label:?}");
        }
    }
}
