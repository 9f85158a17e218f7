//! Whether a disk has space for copies, without making the kubelet evict pods.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use d7y_command::table::amount;

/// By default the kubelet evicts pods when less of its image disk is free (`imagefs.available`).
const EVICTION_PERCENT: u64 = 15;

pub fn ensure_free(directory: &Path, needed: u64) -> Result<()> {
    let disk = directory.ancestors().find_map(|ancestor| rustix::fs::statvfs(ancestor).ok());
    let disk = disk.with_context(|| format!("cannot measure the disk of {}", directory.display()))?;
    let usable = usable(disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize);
    ensure!(
        needed <= usable,
        "the copies need {} in {}, which can take {} before the kubelet evicts pods; \
         free disk space, or move pods to other nodes",
        amount(needed),
        directory.display(),
        amount(usable)
    );
    Ok(())
}

/// A kubelet whose disk is already fuller than the default has another threshold.
fn usable(capacity: u64, free: u64) -> u64 {
    free.checked_sub(capacity / 100 * EVICTION_PERCENT).unwrap_or(free / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_stay_clear_of_the_eviction_threshold() {
        assert_eq!([500, 160, 100].map(|free| usable(1000, free)), [350, 10, 50]);
        let missing = std::env::temp_dir().join("not/yet/there");
        assert!(ensure_free(&missing, 0).is_ok());
        assert!(ensure_free(&missing, u64::MAX).unwrap_err().to_string().contains("free disk space"));
    }
}
