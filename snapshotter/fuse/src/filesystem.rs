use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;

use d7y_types::ByteRange;

use crate::background::BackgroundReads;
use crate::protocol::{DirectoryRecord, ListRequest, Listing, Plus};
use crate::reply::{OpenReply, ReadReply};

/// A read-only filesystem that the kernel asks about.
///
/// Everything is immutable: what is answered once may be kept by the kernel for good. Methods are called from all
/// serving threads at once; a method that blocks occupies its thread, except that [`Filesystem::read`] may keep its
/// reply and return. A method that panics answers EIO.
///
/// Node ids are the filesystem's own, must be the same after a restart, and are what the kernel takes for identity:
/// two names of one node are hard links.
pub trait Filesystem: Send + Sync + 'static {
    /// Finds `name` in a directory. `None`: there is no such name and there never will be (the kernel remembers it).
    /// [`Errno::NO_ENTRY`]: there is none yet.
    fn lookup(&self, parent: NodeId, name: &OsStr) -> Result<Option<Entry>, Errno>;

    fn attributes(&self, node: NodeId) -> Result<Attributes, Errno>;

    /// True for a node whose name the kernel must look up at each use, so that [`Filesystem::lookup`] can refuse it.
    fn is_looked_up_each_time(&self, _node: NodeId) -> bool {
        false
    }

    /// The number that programs see as `st_ino` and `d_ino`.
    fn inode_number(&self, node: NodeId) -> u64 {
        node.0
    }

    /// True if [`Filesystem::lookup`] answers `.` and `/` for every node and `..` for every directory. The kernel can then open a file handle
    /// whose inode it has reclaimed, which overlayfs needs to keep the number of a file that it has copied up.
    fn resolves_handles(&self) -> bool {
        false
    }

    /// The kernel is opening a handle of `node`. `answer` sends the result of the lookup, and may be called later from any thread.
    fn open_handle(&self, _node: NodeId, answer: Box<dyn FnOnce() + Send>) {
        answer();
    }

    /// Answers a read of `range`, now or later, from any thread.
    ///
    /// `range` is what the kernel asked for, at most [`crate::MAX_READ_BYTES`], and may reach past the end of the
    /// file: clip it. An answer shorter than the range tells the kernel that the file ends there, for as long as it is
    /// mounted, so it must never stand for bytes that merely could not be had: that is [`ReadReply::error`].
    fn read(&self, node: NodeId, range: ByteRange, reply: ReadReply);

    /// Lists a directory with one call of [`DirectorySink::fill`].
    fn read_directory(&self, node: NodeId, sink: &mut DirectorySink<'_>) -> Result<(), Errno>;

    fn background_reads(&self) -> BackgroundReads {
        BackgroundReads::default()
    }

    /// True for one that answers opens through [`crate::Opens`]. The kernel then counts it as a stacked filesystem.
    fn passes_through(&self) -> bool {
        false
    }

    /// By default the kernel is told not to ask again, and keeps the pages of all files.
    fn open(&self, _node: NodeId, reply: OpenReply) {
        reply.0.error(Errno::NO_SYSTEM_CALL);
    }

    /// An open has ended, and the kernel has its answer.
    fn released(&self, _node: NodeId) {}

    fn read_link(&self, _node: NodeId) -> Result<Vec<u8>, Errno> {
        Err(Errno::INVALID)
    }

    /// The value of an extended attribute. [`Errno::NO_SYSTEM_CALL`] (the default) tells the kernel that there are
    /// none in the whole filesystem, and it stops asking.
    fn get_xattr(&self, _node: NodeId, _name: &OsStr) -> Result<Vec<u8>, Errno> {
        Err(Errno::NO_SYSTEM_CALL)
    }

    /// The names of a node's extended attributes, each followed by a NUL.
    fn list_xattr(&self, _node: NodeId) -> Result<Vec<u8>, Errno> {
        Err(Errno::NO_SYSTEM_CALL)
    }
}

/// The filesystem's own name for a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId(pub u64);

impl NodeId {
    /// The root directory (`FUSE_ROOT_ID`). 0 is not a node.
    pub const ROOT: Self = Self(1);
}

/// A name found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    pub node: NodeId,
    pub attributes: Attributes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attributes {
    pub kind: FileKind,
    /// The lower twelve bits of the mode.
    pub permissions: u16,
    pub links: u32,
    pub uid: u32,
    pub gid: u32,
    /// Device number of a character or block device, encoded as in EROFS inodes
    /// (`minor & 0xff | major << 8 | (minor & !0xff) << 12`); 0 for everything else.
    pub rdev: u32,
    /// In bytes.
    pub size: u64,
    /// The modification time, which is also the access time.
    pub modified: Timestamp,
    /// The change time and the birth time, if they are not the modification time.
    pub changed: Option<Timestamp>,
}

/// Seconds since the epoch, negative before it, and nanoseconds below 1,000,000,000.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Timestamp {
    pub seconds: i64,
    pub nanoseconds: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    Fifo,
    CharacterDevice,
    Directory,
    BlockDevice,
    Regular,
    Symlink,
    Socket,
}

impl FileKind {
    /// `d_type` of `readdir(3)`.
    pub(crate) fn directory_type(self) -> u32 {
        match self {
            Self::Fifo => 1,
            Self::CharacterDevice => 2,
            Self::Directory => 4,
            Self::BlockDevice => 6,
            Self::Regular => 8,
            Self::Symlink => 10,
            Self::Socket => 12,
        }
    }

    /// The `S_IFMT` part of a mode.
    pub(crate) fn mode_bits(self) -> u32 {
        self.directory_type() << 12
    }
}

/// Takes the entries of a directory, as many as the kernel has room for.
pub struct DirectorySink<'a> {
    filesystem: &'a dyn Filesystem,
    directory: NodeId,
    request: ListRequest,
    out: &'a mut [u8],
    used: usize,
}

impl<'a> DirectorySink<'a> {
    pub(crate) fn new(
        filesystem: &'a dyn Filesystem,
        directory: NodeId,
        request: ListRequest,
        out: &'a mut [u8],
    ) -> Self {
        Self { filesystem, directory, request, out, used: 0 }
    }

    /// Adds `.`, `..` and the `entries`, beginning where the kernel's last request has ended. Their order must not change.
    /// `describe` is called only for entries that the kernel does not have yet.
    pub fn fill<'n, T>(
        &mut self,
        parent: NodeId,
        entries: impl IntoIterator<Item = T>,
        describe: impl Fn(T) -> (&'n OsStr, NodeId, FileKind),
    ) {
        let offset = self.request.offset as usize;
        let dots = [(".", self.directory), ("..", parent)];
        let rest = entries.into_iter().skip(offset.saturating_sub(dots.len())).map(describe);
        let dots = dots.map(|(name, node)| (OsStr::new(name), node, FileKind::Directory));
        for ((name, node, kind), at) in dots.into_iter().skip(offset).chain(rest).zip(self.request.offset..) {
            let (name, number) = (name.as_bytes(), self.filesystem.inode_number(node));
            let record = DirectoryRecord { name, number, kind, next: at + 1, plus: self.plus(name, node) };
            let Some(bytes) = record.encode(&mut self.out[self.used..]) else { break };
            self.used += bytes;
        }
    }

    /// The kernel takes no attributes for `.` and `..`.
    fn plus(&self, name: &[u8], node: NodeId) -> Plus {
        let entry = |attributes| Plus::Entry(Entry { node, attributes });
        match self.request.listing {
            Listing::Plain => Plus::No,
            Listing::Plus if matches!(name, b"." | b"..") => Plus::NameOnly,
            Listing::Plus => self.filesystem.attributes(node).map_or(Plus::NameOnly, entry),
        }
    }

    pub(crate) fn used(&self) -> usize {
        self.used
    }
}

/// An error number of the kernel's, as a reader will see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Errno(i32);

impl Errno {
    pub const NO_ENTRY: Self = Self(libc::ENOENT);
    pub const IO: Self = Self(libc::EIO);
    pub const INVALID: Self = Self(libc::EINVAL);
    pub const NOT_A_DIRECTORY: Self = Self(libc::ENOTDIR);
    pub const IS_A_DIRECTORY: Self = Self(libc::EISDIR);
    pub const NO_DATA: Self = Self(libc::ENODATA);
    pub const NOT_SUPPORTED: Self = Self(libc::EOPNOTSUPP);
    pub const RANGE: Self = Self(libc::ERANGE);
    pub const READ_ONLY: Self = Self(libc::EROFS);
    pub const STALE: Self = Self(libc::ESTALE);
    pub const TIMED_OUT: Self = Self(libc::ETIMEDOUT);
    pub const NO_SYSTEM_CALL: Self = Self(libc::ENOSYS);
    pub(crate) const PROTOCOL: Self = Self(libc::EPROTO);

    /// The number, positive.
    pub fn number(self) -> i32 {
        self.0
    }
}

/// Errors without a number of their own become [`Errno::IO`].
impl From<&io::Error> for Errno {
    fn from(error: &io::Error) -> Self {
        error.raw_os_error().filter(|number| *number > 0).map_or(Self::IO, Self)
    }
}
