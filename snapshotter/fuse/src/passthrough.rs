//! Reads and mappings that the kernel serves from another file's pages, without a server and without a second copy (FUSE passthrough, Linux 6.9;
//! `Documentation/filesystems/fuse-passthrough.rst`).
//!
//! The backing file must have the file's exact length, because `read(2)` ends only where the backing file ends.
//!
//! The kernel fails an open that is of another kind than those which a node has already, or has another backing file. So each node's
//! opens are counted, in a file that outlives the server: up before the answer, down after it. A death leaves a count too high at worst.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;

use parking_lot::Mutex;

use crate::filesystem::{Errno, NodeId};
use crate::reply::OpenReply;

const FOPEN_KEEP_CACHE: u32 = 1 << 1;
const FOPEN_NOFLUSH: u32 = 1 << 5;
const FOPEN_PASSTHROUGH: u32 = 1 << 7;
const FUSE_DEV_IOC_MAGIC: u8 = 229;

/// The opens of a filesystem whose node ids are small numbers.
pub struct Opens {
    device: OwnedFd,
    table: Mutex<File>,
    offset: u64,
}

/// How a node is open. All its opens are of the same kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenKind {
    Closed,
    /// The server fills the node's own page cache.
    Cached,
    PassedThrough,
}

impl OpenKind {
    fn of(row: &io::Result<Row>) -> Self {
        match row {
            Ok((0, _)) | Err(_) => Self::Closed,
            Ok((_, 0)) => Self::Cached,
            Ok(_) => Self::PassedThrough,
        }
    }
}

/// Of one node: its opens, and the id of their backing file or 0.
type Row = (u32, u32);

impl Opens {
    /// `device` is the connection. `table` is used from `offset` on, eight bytes for each node id, and is the same for all its servers.
    pub fn new(device: OwnedFd, table: File, offset: u64) -> Self {
        Self { device, table: table.into(), offset }
    }

    /// Answers with this backing file where the kernel takes it, unless the node is open already.
    pub fn open(&self, node: NodeId, backing: Option<&File>, reply: OpenReply) -> OpenKind {
        let counted = self.change(node, |row| match row {
            (0, _) => (1, backing.and_then(|file| self.register(file)).unwrap_or(0)),
            (opens, id) => (opens.saturating_add(1), id),
        });
        let kind = OpenKind::of(&counted);
        // `fuse_open_out`, without a file handle.
        let out = |flags: u32, id: u32| [0, 0, flags | FOPEN_NOFLUSH, id].map(u32::to_ne_bytes).concat();
        reply.0.result(match counted {
            Ok((_, 0)) => Ok(out(FOPEN_KEEP_CACHE, 0)),
            Ok((_, id)) => Ok(out(FOPEN_PASSTHROUGH, id)),
            Err(error) => Err(Errno::from(&error)),
        });
        kind
    }

    /// Returns how the node is still open. Mappings keep their backing file by themselves.
    pub fn released(&self, node: NodeId) -> OpenKind {
        let counted = self.change(node, |(opens, id)| (opens.saturating_sub(1), id));
        if let Ok((0, id @ 1..)) = counted {
            self.unregister(id);
        }
        OpenKind::of(&counted)
    }

    pub fn kind(&self, node: NodeId) -> OpenKind {
        OpenKind::of(&self.change(node, |row| row))
    }

    /// True if the kernel takes this file as a backing file.
    pub fn can_pass_through(&self, file: &File) -> bool {
        self.register(file).map(|id| self.unregister(id)).is_some()
    }

    fn change(&self, node: NodeId, change: impl FnOnce(Row) -> Row) -> io::Result<Row> {
        let (table, at, mut bytes) = (self.table.lock(), self.offset + node.0 * 8, [0; 8]);
        // Behind the end there are zeros.
        table.read_at(&mut bytes, at)?;
        let before = u64::from_ne_bytes(bytes);
        let (opens, id) = change((before as u32, (before >> 32) as u32));
        table.write_all_at(&(u64::from(opens) | u64::from(id) << 32).to_ne_bytes(), at).map(|()| (opens, id))
    }

    /// Nothing on an older kernel, without CAP_SYS_ADMIN, or for a file on overlayfs.
    fn register(&self, file: &File) -> Option<u32> {
        self.control(nix::request_code_write!(FUSE_DEV_IOC_MAGIC, 1, 16), file.as_raw_fd().cast_unsigned())
            .try_into()
            .ok()
    }

    fn unregister(&self, id: u32) {
        self.control(nix::request_code_write!(FUSE_DEV_IOC_MAGIC, 2, 4), id);
    }

    /// `FUSE_DEV_IOC_BACKING_OPEN` and `_CLOSE`: each takes a number, the first with zeros behind it.
    #[allow(unsafe_code, reason = "no crate wraps these two")]
    fn control(&self, request: nix::sys::ioctl::ioctl_num_type, number: u32) -> i32 {
        let argument = [number, 0, 0, 0];
        // SAFETY: both requests only read their argument, 16 bytes of it at most, and it lives until the call has returned.
        unsafe { libc::ioctl(self.device.as_raw_fd(), request, argument.as_ptr()) }
    }
}
