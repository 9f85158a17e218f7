//! The files that stand for the blobs which containerd has not downloaded (`docs/adr/0027`).
//!
//! A file's name has its digest and size, so a lookup needs nothing else. Reads are passed to `images::blobs`, which downloads the blob.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use d7y_fuse::{Errno, NodeId, ReadReply};
use d7y_types::{ByteRange, Sha256Digest};
use parking_lot::Mutex;
use tokio::sync::mpsc;

/// No mount id is that large.
const BLOB_BIT: u64 = 1 << 63;
/// With more, all are forgotten, and a file that is open then fails with ESTALE.
const MAX_KNOWN: usize = 1 << 16;

pub struct BlobFiles {
    known: Mutex<HashMap<NodeId, (Sha256Digest, u64)>>,
    /// The kernel bounds the number of pending reads.
    reads: mpsc::UnboundedSender<BlobRead>,
    /// The directory in which containerd keeps the blobs that it is writing.
    ingests: OnceLock<PathBuf>,
}

/// A read within a blob's size.
pub struct BlobRead {
    pub digest: Sha256Digest,
    pub range: ByteRange,
    pub reply: ReadReply,
}

impl BlobFiles {
    pub fn new() -> (Arc<Self>, mpsc::UnboundedReceiver<BlobRead>) {
        let (reads, received) = mpsc::unbounded_channel();
        (Arc::new(Self { known: Mutex::default(), reads, ingests: OnceLock::new() }), received)
    }

    pub fn name(digest: Sha256Digest, bytes: u64) -> String {
        format!("{}-{bytes}", digest.to_hex())
    }

    /// Names the root of containerd's content store.
    pub fn set_content_store(&self, root: &Path) {
        self.ingests.get_or_init(|| root.join("ingest"));
    }

    pub(super) fn is_blob(node: NodeId) -> bool {
        node.0 & BLOB_BIT != 0
    }

    /// Fails while containerd has written a blob of this size and is about to commit it, as in `nerdctl load`. containerd discards its copy
    /// if it finds the link's target, and replaces the link otherwise. With ENOENT, other clients would take the blob for missing.
    pub(super) fn look_up(&self, name: &OsStr) -> Result<NodeId, Errno> {
        let (hex, bytes) = name.to_str().and_then(|name| name.split_once('-')).ok_or(Errno::NO_ENTRY)?;
        let parsed = format!("sha256:{hex}").parse().ok().zip(bytes.parse().ok());
        let (digest, bytes) = parsed.ok_or(Errno::NO_ENTRY)?;
        let ingests = self.ingests.get().and_then(|ingests| fs::read_dir(ingests).ok());
        let mut written = ingests.into_iter().flatten().flatten().map(|ingest| ingest.path().join("data"));
        if written.any(|data| data.metadata().is_ok_and(|data| data.len() == bytes)) {
            return Err(Errno::IO);
        }
        let hash = Sha256Digest::of_fields([Self::name(digest, bytes)]);
        let node = NodeId(BLOB_BIT | hash.0[..8].iter().fold(0, |all, byte| all << 8 | u64::from(*byte)));
        let mut known = self.known.lock();
        if known.len() >= MAX_KNOWN {
            known.clear();
        }
        known.insert(node, (digest, bytes));
        Ok(node)
    }

    pub(super) fn size(&self, node: NodeId) -> Result<u64, Errno> {
        self.known.lock().get(&node).map(|(_, bytes)| *bytes).ok_or(Errno::STALE)
    }

    pub(super) fn read(&self, node: NodeId, range: ByteRange, reply: ReadReply) {
        let Some((digest, bytes)) = self.known.lock().get(&node).copied() else {
            return reply.error(Errno::STALE);
        };
        let range = ByteRange::new(range.offset, range.length.min(bytes.saturating_sub(range.offset)));
        // Without a receiver, the dropped reply answers EIO.
        let _ = self.reads.send(BlobRead { digest, range, reply });
    }
}
