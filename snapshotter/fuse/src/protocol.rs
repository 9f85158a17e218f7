//! The FUSE wire format (`include/uapi/linux/fuse.h`, ABI 7.40): what a read-only server needs of it.
//!
//! Requests are parsed with bounds checks although the kernel writes them: the kernel may be newer than this file.
//! All integers are in the machine's byte order.

mod encoder;

use self::encoder::Encoder;
use crate::background::BackgroundReads;
use crate::filesystem::{Attributes, Entry, FileKind, NodeId};

/// The largest READ (and READDIR) that the kernel is told to send, in bytes: 256 pages, what
/// `/proc/sys/fs/fuse/max_pages_limit` allows by default.
pub const MAX_READ_BYTES: u32 = 1 << 20;

/// The ABI that this file implements: 7.40 is the first with [`Capabilities::HAS_RESEND`].
pub(crate) const ABI_MAJOR: u32 = 7;
pub(crate) const ABI_MINOR: u32 = 40;
/// Older kernels lack MAX_PAGES and CACHE_SYMLINKS (Linux 4.20), without which the numbers of the design do not hold.
pub(crate) const MIN_KERNEL_MINOR: u32 = 28;

pub(crate) const IN_HEADER_BYTES: usize = 40;
pub(crate) const OUT_HEADER_BYTES: usize = 16;
pub(crate) const ENTRY_BYTES: usize = 128;
pub(crate) const ATTRIBUTES_REPLY_BYTES: usize = 104;
const STATX_REPLY_BYTES: usize = 288;
pub(crate) const STATISTICS_BYTES: usize = 80;
pub(crate) const INIT_REPLY_BYTES: usize = 64;
const DIRENT_BYTES: usize = 24;

/// The largest WRITE: never sent on a read-only mount, so as small as the kernel accepts (it decides the size of the
/// request buffer, not that of reads).
const MAX_WRITE_BYTES: u32 = 4096;
const PAGE_BYTES: u32 = 4096;
const MAX_NAME_BYTES: u32 = 255;

/// How long the kernel may keep entries and attributes, in seconds: everything served is immutable. (136 years; the
/// kernel clamps it to what its clock can express.)
const VALID_SECONDS: u64 = u32::MAX as u64;

/// The ioctls that read a file's flags, as x86-64 and arm64 number them.
const FS_IOC_GETFLAGS: u32 = 0x8008_6601;
const FS_IOC_FSGETXATTR: u32 = 0x801c_581f;

/// What INIT negotiates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Capabilities(u64);

impl Capabilities {
    const ASYNC_READ: u64 = 1 << 0;
    pub(crate) const EXPORT_SUPPORT: u64 = 1 << 4;
    const DO_READDIRPLUS: u64 = 1 << 13;
    const READDIRPLUS_AUTO: u64 = 1 << 14;
    const ASYNC_DIO: u64 = 1 << 15;
    const NO_OPEN_SUPPORT: u64 = 1 << 17;
    const PARALLEL_DIROPS: u64 = 1 << 18;
    const POSIX_ACL: u64 = 1 << 20;
    const MAX_PAGES: u64 = 1 << 22;
    const CACHE_SYMLINKS: u64 = 1 << 23;
    const NO_OPENDIR_SUPPORT: u64 = 1 << 24;
    const INIT_EXT: u64 = 1 << 30;
    pub(crate) const PASSTHROUGH: u64 = 1 << 37;
    const HAS_RESEND: u64 = 1 << 39;
    /// Containers with a user namespace may get idmapped mounts (Linux 6.12). Requests then name no user.
    const ALLOW_IDMAP: u64 = 1 << 40;

    const WANTED: u64 = Self::ASYNC_READ
        | Self::DO_READDIRPLUS
        | Self::READDIRPLUS_AUTO
        | Self::ASYNC_DIO
        | Self::NO_OPEN_SUPPORT
        | Self::PARALLEL_DIROPS
        | Self::POSIX_ACL
        | Self::MAX_PAGES
        | Self::CACHE_SYMLINKS
        | Self::NO_OPENDIR_SUPPORT
        | Self::INIT_EXT
        | Self::HAS_RESEND
        | Self::ALLOW_IDMAP;

    pub(crate) fn resend(self) -> bool {
        self.0 & Self::HAS_RESEND != 0
    }
}

/// The request cannot be understood: it is shorter than its operation demands, or its lengths contradict each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Malformed;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    opcode: u32,
    pub(crate) unique: u64,
    pub(crate) node: NodeId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listing {
    Plain,
    Plus,
}

/// READDIR or READDIRPLUS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ListRequest {
    pub(crate) offset: u64,
    /// Bytes that the kernel has room for.
    pub(crate) size: u32,
    pub(crate) listing: Listing,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Operation<'a> {
    Init(InitRequest),
    Lookup {
        name: &'a [u8],
    },
    /// FORGET and BATCH_FORGET, which have no reply. Node ids are permanent, so there is nothing to release.
    Forget,
    GetAttributes,
    /// STATX, which the kernel sends when a program asks for the birth time (Linux 6.6).
    GetExtendedStatus,
    /// The IOCTL of `lsattr`, whose answer has this many bytes.
    GetFlags {
        size: u32,
    },
    ReadLink,
    Open,
    /// Answered ENOSYS: the kernel then stops asking, and caches directories.
    OpenDirectory,
    Read {
        offset: u64,
        size: u32,
    },
    ReadDirectory(ListRequest),
    StatFs,
    GetXattr {
        name: &'a [u8],
        size: u32,
    },
    ListXattr {
        size: u32,
    },
    Release,
    /// RELEASEDIR and DESTROY: nothing to do, but they want an answer.
    End,
    /// Would change something.
    Modify,
    /// ACCESS, FLUSH and INTERRUPT among them: ENOSYS switches these off for the whole connection.
    Unsupported,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InitRequest {
    pub(crate) major: u32,
    pub(crate) minor: u32,
    max_readahead: u32,
    flags: u64,
}

impl Header {
    /// Splits a request into its header and its body.
    pub(crate) fn parse(request: &[u8]) -> Result<(Self, &[u8]), Malformed> {
        let mut parser = Parser(request);
        let length = parser.u32()? as usize;
        let header = Self { opcode: parser.u32()?, unique: parser.u64()?, node: NodeId(parser.u64()?) };
        if length != request.len() || length < IN_HEADER_BYTES {
            return Err(Malformed);
        }
        Ok((header, &request[IN_HEADER_BYTES..]))
    }

    pub(crate) fn operation(self, body: &[u8]) -> Result<Operation<'_>, Malformed> {
        let mut body = Parser(body);
        Ok(match self.opcode {
            1 => Operation::Lookup { name: body.name()? },
            2 | 42 => Operation::Forget,
            3 => Operation::GetAttributes,
            5 => Operation::ReadLink,
            14 => Operation::Open,
            27 => Operation::OpenDirectory,
            15 => {
                let (offset, size) = body.read_arguments()?;
                Operation::Read { offset, size }
            }
            17 => Operation::StatFs,
            22 => {
                let size = body.xattr_size()?;
                Operation::GetXattr { name: body.name()?, size }
            }
            23 => Operation::ListXattr { size: body.xattr_size()? },
            26 => Operation::Init(body.init()?),
            28 | 44 => {
                let (offset, size) = body.read_arguments()?;
                let listing = if self.opcode == 44 { Listing::Plus } else { Listing::Plain };
                Operation::ReadDirectory(ListRequest { offset, size, listing })
            }
            18 => Operation::Release,
            29 | 38 => Operation::End,
            39 => body.ioctl()?,
            52 => Operation::GetExtendedStatus,
            // SETATTR, SYMLINK, MKNOD, MKDIR, UNLINK, RMDIR, RENAME, LINK, WRITE, SETXATTR, REMOVEXATTR, CREATE,
            // FALLOCATE, RENAME2, COPY_FILE_RANGE, TMPFILE
            4 | 6 | 8..=13 | 16 | 21 | 24 | 35 | 43 | 45 | 47 | 51 => Operation::Modify,
            _ => Operation::Unsupported,
        })
    }
}

struct Parser<'a>(&'a [u8]);

impl<'a> Parser<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (head, tail) = self.0.split_first_chunk::<N>().ok_or(Malformed)?;
        self.0 = tail;
        Ok(*head)
    }

    fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_ne_bytes)
    }

    fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_ne_bytes)
    }

    /// A name ends in its only NUL; what follows is padding or an extension.
    fn name(&mut self) -> Result<&'a [u8], Malformed> {
        let end = self.0.iter().position(|byte| *byte == 0).ok_or(Malformed)?;
        if end == 0 {
            return Err(Malformed);
        }
        Ok(&self.0[..end])
    }

    /// `fuse_read_in`: file handle, offset, size; the rest does not matter without open files.
    fn read_arguments(&mut self) -> Result<(u64, u32), Malformed> {
        let _handle = self.u64()?;
        Ok((self.u64()?, self.u32()?))
    }

    fn xattr_size(&mut self) -> Result<u32, Malformed> {
        let size = self.u32()?;
        let _padding = self.u32()?;
        Ok(size)
    }

    /// `fuse_ioctl_in`: file handle, flags, command, argument, and the sizes of input and output.
    fn ioctl(&mut self) -> Result<Operation<'a>, Malformed> {
        let (_, command, _, size) = (self.array::<12>()?, self.u32()?, self.array::<12>()?, self.u32()?);
        let is_for_flags = [FS_IOC_GETFLAGS, FS_IOC_FSGETXATTR].contains(&command);
        Ok(if is_for_flags { Operation::GetFlags { size } } else { Operation::Unsupported })
    }

    fn init(&mut self) -> Result<InitRequest, Malformed> {
        let (major, minor) = (self.u32()?, self.u32()?);
        let (max_readahead, low) = (self.u32()?, u64::from(self.u32()?));
        let high = if low & Capabilities::INIT_EXT != 0 { u64::from(self.u32()?) } else { 0 };
        Ok(InitRequest { major, minor, max_readahead, flags: high << 32 | low })
    }
}

/// `fuse_out_header`. `error` is 0, a negated errno, or the code of a notification (`unique` 0).
pub(crate) fn out_header(unique: u64, error: i32, payload_bytes: usize) -> [u8; OUT_HEADER_BYTES] {
    let length =
        u32::try_from(OUT_HEADER_BYTES + payload_bytes).expect("replies are bounded by MAX_READ_BYTES");
    let mut out = [0; OUT_HEADER_BYTES];
    Encoder::new(&mut out).u32(length).i32(error).u64(unique);
    out
}

/// `fuse_init_out`, and what both sides agreed on. The kernel counts what it reads at once in its own pages.
pub(crate) fn init_reply(
    request: &InitRequest,
    page_bytes: u32,
    also: u64,
    background: BackgroundReads,
) -> ([u8; INIT_REPLY_BYTES], Capabilities) {
    let flags = request.flags & (Capabilities::WANTED | also);
    let mut out = [0; INIT_REPLY_BYTES];
    Encoder::new(&mut out)
        .u32(ABI_MAJOR)
        .u32(ABI_MINOR)
        .u32(request.max_readahead)
        .u32(flags as u32)
        .u16(background.most)
        .u16(background.congested_from)
        .u32(MAX_WRITE_BYTES)
        .u32(1) // time granularity, ns
        .u16((MAX_READ_BYTES / page_bytes) as u16)
        .u16(0) // map_alignment: DAX, not ours
        .u32((flags >> 32) as u32)
        .u32((flags & Capabilities::PASSTHROUGH != 0).into()); // max_stack_depth
    (out, Capabilities(flags))
}

pub(crate) fn entry_reply(entry: &Entry, number: u64) -> [u8; ENTRY_BYTES] {
    let mut out = [0; ENTRY_BYTES];
    Encoder::new(&mut out).entry(entry, number);
    out
}

/// An entry without a node: the kernel remembers that the name does not exist.
pub(crate) fn negative_entry_reply() -> [u8; ENTRY_BYTES] {
    let mut out = [0; ENTRY_BYTES];
    Encoder::new(&mut out).u64(0).u64(0).u64(VALID_SECONDS);
    out
}

pub(crate) fn attributes_reply(number: u64, attributes: &Attributes) -> [u8; ATTRIBUTES_REPLY_BYTES] {
    let mut out = [0; ATTRIBUTES_REPLY_BYTES];
    Encoder::new(&mut out).u64(VALID_SECONDS).u64(0).attributes(number, attributes);
    out
}

/// `fuse_statx_out`.
pub(crate) fn extended_status_reply(number: u64, attributes: &Attributes) -> [u8; STATX_REPLY_BYTES] {
    let mut out = [0; STATX_REPLY_BYTES];
    Encoder::new(&mut out).u64(VALID_SECONDS).bytes([0; 24]).extended_status(number, attributes);
    out
}

/// `fuse_ioctl_out`, followed by `size` bytes of flags or of a `struct fsxattr`. No file has a flag.
pub(crate) fn flags_reply(size: u32) -> &'static [u8] {
    const ZEROS: &[u8] = &[0; 16 + 28];
    ZEROS.get(..16 + size as usize).unwrap_or(ZEROS)
}

/// `fuse_statfs_out`. All counts of blocks and files are zero.
pub(crate) fn statistics_reply() -> [u8; STATISTICS_BYTES] {
    let mut out = [0; STATISTICS_BYTES];
    Encoder::new(&mut out).bytes([0; 40]).u32(PAGE_BYTES).u32(MAX_NAME_BYTES).u32(PAGE_BYTES);
    out
}

/// `fuse_getxattr_out`: how many bytes the value or the list would take.
pub(crate) fn xattr_size_reply(bytes: u32) -> [u8; 8] {
    let mut out = [0; 8];
    Encoder::new(&mut out).u32(bytes);
    out
}

/// Payload of `FUSE_NOTIFY_INVAL_INODE` for all cached pages of a node.
pub(crate) fn invalidate_node(node: NodeId) -> [u8; 24] {
    let mut out = [0; 24];
    Encoder::new(&mut out).u64(node.0);
    out
}

/// One record of a READDIR or READDIRPLUS reply.
pub(crate) struct DirectoryRecord<'a> {
    pub(crate) name: &'a [u8],
    /// The inode number.
    pub(crate) number: u64,
    pub(crate) kind: FileKind,
    /// Where to go on after this record.
    pub(crate) next: u64,
    pub(crate) plus: Plus,
}

pub(crate) enum Plus {
    /// READDIR: no entry before the record.
    No,
    /// READDIRPLUS, but without attributes: the kernel looks the name up when it needs to.
    NameOnly,
    Entry(Entry),
}

impl DirectoryRecord<'_> {
    /// Writes the record to the start of `out`. Returns its length, or nothing when it does not fit.
    pub(crate) fn encode(&self, out: &mut [u8]) -> Option<usize> {
        let entry_bytes = if matches!(self.plus, Plus::No) { 0 } else { ENTRY_BYTES };
        let bytes = entry_bytes + (DIRENT_BYTES + self.name.len()).next_multiple_of(8);
        let out = out.get_mut(..bytes)?;
        out.fill(0);
        if let Plus::Entry(entry) = &self.plus {
            Encoder::new(out).entry(entry, self.number);
        }
        let dirent = &mut out[entry_bytes..];
        let name_bytes = u32::try_from(self.name.len()).ok()?;
        Encoder::new(dirent).u64(self.number).u64(self.next).u32(name_bytes).u32(self.kind.directory_type());
        dirent[DIRENT_BYTES..][..self.name.len()].copy_from_slice(self.name);
        Some(bytes)
    }
}

/// The structures that several replies contain.
impl Encoder<'_> {
    fn entry(self, entry: &Entry, number: u64) -> Self {
        self.u64(entry.node.0)
            .u64(0) // generation: node ids are never reused for something else
            .u64(VALID_SECONDS)
            .u64(VALID_SECONDS)
            .u64(0) // nanoseconds of both
            .attributes(number, &entry.attributes)
    }

    /// `fuse_attr`, with the inode's `number`.
    fn attributes(self, number: u64, attributes: &Attributes) -> Self {
        let (modified, changed) = (attributes.modified, attributes.changed.unwrap_or(attributes.modified));
        self.u64(number)
            .u64(attributes.size)
            .u64(attributes.size.div_ceil(512))
            .u64(modified.seconds as u64)
            .u64(modified.seconds as u64)
            .u64(changed.seconds as u64)
            .u32(modified.nanoseconds)
            .u32(modified.nanoseconds)
            .u32(changed.nanoseconds)
            .u32(attributes.kind.mode_bits() | u32::from(attributes.permissions & 0o7777))
            .u32(attributes.links)
            .u32(attributes.uid)
            .u32(attributes.gid)
            .u32(attributes.rdev)
            .u32(PAGE_BYTES)
            .u32(0)
    }

    /// `fuse_statx`.
    fn extended_status(self, number: u64, attributes: &Attributes) -> Self {
        let &Attributes { modified, rdev, size, .. } = attributes;
        let changed = attributes.changed.unwrap_or(modified);
        let counts = self
            .u32(libc::STATX_BASIC_STATS | libc::STATX_BTIME)
            .u32(PAGE_BYTES)
            .u64(0) // attributes
            .u32(attributes.links)
            .u32(attributes.uid)
            .u32(attributes.gid)
            .u16(attributes.kind.mode_bits() as u16 | attributes.permissions & 0o7777)
            .u16(0)
            .u64(number)
            .u64(size)
            .u64(size.div_ceil(512))
            .u64(0); // the mask of the attributes
        let times = [modified, changed, changed, modified]
            .iter()
            .fold(counts, |out, time| out.u64(time.seconds as u64).u32(time.nanoseconds).u32(0));
        times.u32(rdev >> 8 & 0xfff).u32(rdev & 0xff | rdev >> 12 & !0xff)
    }
}

#[cfg(test)]
#[path = "protocol_tests.rs"]
mod tests;
