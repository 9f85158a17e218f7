//! The state of a volume's mount. Its server gives it as an extended attribute of the top directory, which only root can read.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use serde::{Deserialize, Serialize};

use crate::request::{Failure, Reason, Version};

pub const PROGRESS_ATTRIBUTE: &str = "trusted.d7y.volume";
/// A server that is being restarted answers within this time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// A stopped server keeps the thread of each question, so no more are asked of one mount.
const MAX_UNANSWERED: usize = 8;
/// The kernel's limit for an attribute.
const MAX_BYTES: usize = 64 << 10;

/// By device number, so that a stopped server does not count against the mount that replaces it.
static UNANSWERED: Mutex<Vec<(u32, u32)>> = Mutex::new(Vec::new());

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Progress {
    /// A hash of the files' names and versions.
    pub content: String,
    /// The mounts of 0.3.0 have neither this nor a socket.
    pub version: Option<Version>,
    /// The path at which the mount takes new credentials.
    pub socket: Option<PathBuf>,
    pub admission: Admission,
    pub files: u64,
    pub bytes: u64,
    pub present_bytes: u64,
    /// The missing bytes of the files that a program will probably read.
    pub likely_missing_bytes: u64,
    /// The time at which all files were on the node and verified, in milliseconds since 1970.
    pub complete_unix_ms: Option<u64>,
    /// The last failure of a file that is still missing.
    pub error: Option<String>,
    pub error_reason: Reason,
    /// As transferred.
    pub origin_bytes: u64,
    pub seed_bytes: u64,
    pub node_bytes: u64,
    /// The reads that waited for a download, of all pods that share the mount.
    pub waited_reads: u64,
    pub failed_reads: u64,
    pub waited_ms: f64,
}

/// The peer's answer to the request to keep the files in its cache.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Admission {
    #[default]
    Pending,
    Admitted,
    Refused(String),
}

impl Progress {
    /// Asks the mount at this path. Blocks.
    ///
    /// # Errors
    /// `TimedOut` if its server does not answer. Any other error says that no working volume is mounted there.
    pub fn of(mount: &Path) -> io::Result<Self> {
        // With this flag, the kernel does not ask the server.
        let device = statx(CWD, mount, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())?;
        let device = (device.stx_dev_major, device.stx_dev_minor);
        let mut unanswered = UNANSWERED.lock();
        if unanswered.iter().filter(|other| **other == device).count() >= MAX_UNANSWERED {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let (path, (send, answer)) = (mount.to_owned(), mpsc::channel());
        std::thread::Builder::new()
            .name("volume progress".into())
            .spawn(move || {
                let mut value = vec![0; MAX_BYTES];
                let read = rustix::fs::getxattr(&path, PROGRESS_ATTRIBUTE, &mut value[..]);
                let _ = send.send(
                    read.map_err(io::Error::from)
                        .and_then(|bytes| Ok(serde_json::from_slice(&value[..bytes])?)),
                );
                let mut unanswered = UNANSWERED.lock();
                let own = unanswered.iter().position(|other| *other == device);
                own.map(|at| unanswered.swap_remove(at));
            })
            .map_err(|error| io::Error::new(io::ErrorKind::TimedOut, error))?;
        unanswered.push(device);
        drop(unanswered);
        answer.recv_timeout(ANSWER_TIMEOUT).unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    pub fn failure(&self) -> Option<Failure> {
        self.error.as_ref().map(|cause| Failure::new(self.error_reason, cause))
    }

    pub fn share(&self) -> f64 {
        if self.complete_unix_ms.is_some() {
            1.0
        } else {
            (self.present_bytes as f64 / self.bytes.max(1) as f64).min(0.999)
        }
    }

    /// Such as "40 % of 15.2 GB".
    pub fn summary(&self) -> String {
        format!("{} % of {}", (self.share() * 100.0).floor(), bytesize::ByteSize(self.bytes).display().si())
    }
}
