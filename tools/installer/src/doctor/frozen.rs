//! Whether a file system is frozen, as by `fsfreeze` during a backup.
//!
//! A thread that writes to a frozen file system cannot be killed, and its process cannot exit. So a child process tries it first.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A snapshot of a volume freezes it for a moment, which is no fault.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_EVERY: Duration = Duration::from_millis(5);

/// Tries directories. A child that hangs ends when its file system is thawed, and no other is started for its directory until then.
#[derive(Debug, Default)]
pub struct WriteProbe(BTreeMap<PathBuf, Child>);

impl WriteProbe {
    /// The problem, if the directory's file system takes no writes. Nothing if that cannot be tried.
    pub async fn problem(&mut self, directory: &Path) -> Option<String> {
        let existing = directory.ancestors().find(|ancestor| ancestor.is_dir())?;
        let mut child = self.0.remove(existing).or_else(|| {
            // The kernel waits for write access before it finds that there is nothing to remove.
            let mut command = Command::new("rmdir");
            command.arg("--").arg(existing.join(".d7y-absent"));
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()
        })?;
        let began = Instant::now();
        while began.elapsed() < WRITE_TIMEOUT {
            let Ok(None) = child.try_wait() else { return None };
            tokio::time::sleep(POLL_EVERY).await;
        }
        self.0.insert(existing.to_owned(), child);
        Some(format!(
            "the disk under {} has taken no write for {} s, so it is frozen or hangs",
            directory.display(),
            WRITE_TIMEOUT.as_secs()
        ))
    }
}
