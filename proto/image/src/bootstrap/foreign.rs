//! EROFS images that others wrote: Nydus bootstraps and native layers (Linux `fs/erofs/erofs_fs.h`).
//!
//! Any block size, both sizes of inodes, shared attributes, directories in any order. No compressed files.

use std::collections::{BTreeMap, HashMap};

use d7y_types::ByteRange;

use super::read::parse_dirents;
use super::*;
use crate::fields::Fields;
use crate::layer::TreeLimits;
use crate::tar::MAX_PATH_BYTES;
use crate::tree::{MODE_MASK, Node, NodeId, NodeKind, Tree};

const COMPACT_BYTES: u64 = 32;

/// A compact inode has its time as seconds after that of the superblock.
const COMPAT_MTIME: u32 = 0x2;
/// Zero padding, and what else only compressed files use, which are refused where they stand.
const INCOMPAT_COMPRESSION: u32 = 0x1 | 0x2 | 0x10 | 0x20;
const HOLE: u32 = u32::MAX;
/// About what an extent or an attribute takes in memory.
const ITEM_BYTES: u64 = 32;

const MALFORMED: &str = "its EROFS metadata is malformed";
const TOO_MUCH: &str = "its EROFS image has too many files, too long a path, or too much metadata";

/// Fills a buffer from an offset of the image; `None` past its end.
pub(crate) type ReadAt<'a> = &'a dyn Fn(u64, &mut [u8]) -> Option<()>;

/// Bytes of a file that lie in one piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct FileExtent {
    /// The device and the offset there; device 0 is the image. `None` for a hole.
    pub place: Option<(u8, u64)>,
    pub bytes: u64,
}

pub(crate) struct Foreign {
    /// Its files have no offsets yet.
    pub tree: Tree,
    /// Files by their content, in the order in which it is stored.
    pub files: BTreeMap<Vec<FileExtent>, Vec<NodeId>>,
}

/// The error is a clause about the layer.
pub(crate) fn read_foreign(read_at: ReadAt<'_>, limits: TreeLimits) -> Result<Foreign, &'static str> {
    let mut block = [0; SUPER_BYTES];
    read_at(SUPER_OFFSET as u64, &mut block).ok_or(MALFORMED)?;
    let head = Fields(&block);
    if head.u32(0) != MAGIC || !(9..=16).contains(&block[12]) {
        return Err("it is not an EROFS image");
    }
    if head.u32(80) & !(INCOMPAT | INCOMPAT_COMPRESSION) != 0 {
        return Err(
            "its EROFS image has features that d7y does not read; make it with the defaults of mkfs.erofs",
        );
    }
    let mut reader = Reader { read_at, head, block_bytes: 1 << block[12], budget: 2 * limits.metadata_bytes };
    let (root, content) = reader.node(head.u16(14).into())?;
    let mut known = HashMap::from([(root.nid, NodeId::ROOT)]);
    let (mut tree, mut files) = (Tree::with_root(root).map_err(|_| MALFORMED)?, BTreeMap::<_, Vec<_>>::new());
    let (mut open, mut left) = (vec![(NodeId::ROOT, content, 0)], limits.entries);
    while let Some((directory, content, path_bytes)) = open.pop() {
        for block in reader.content(&content)?.chunks(reader.block_bytes as usize) {
            for entry in parse_dirents(block).ok_or(MALFORMED)? {
                let (name, nid, _) = entry.ok_or(MALFORMED)?;
                if name == b"." || name == b".." {
                    continue;
                }
                let path_bytes = path_bytes + 1 + name.len();
                left = left.checked_sub(1).filter(|_| path_bytes <= MAX_PATH_BYTES).ok_or(TOO_MUCH)?;
                if let Some(target) = known.get(&nid) {
                    tree.link(directory, name, *target).map_err(|_| MALFORMED)?;
                    continue;
                }
                let (node, content) = reader.node(nid)?;
                let id = tree.add(directory, name, node).map_err(|_| MALFORMED)?;
                known.insert(nid, id);
                match tree.node(id).kind {
                    NodeKind::Directory { .. } => open.push((id, content, path_bytes)),
                    NodeKind::Regular { size: 1.., .. } => files.entry(content).or_default().push(id),
                    _ => {}
                }
            }
        }
    }
    Ok(Foreign { tree, files })
}

struct Reader<'a> {
    read_at: ReadAt<'a>,
    head: Fields<'a>,
    block_bytes: u64,
    /// Bytes that may still be read or kept: parts of a hostile image overlap.
    budget: u64,
}

type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

impl Reader<'_> {
    fn spend(&mut self, bytes: u64) -> Result<(), &'static str> {
        self.budget = self.budget.checked_sub(bytes).ok_or(TOO_MUCH)?;
        Ok(())
    }

    fn read(&mut self, at: u64, bytes: u64) -> Result<Vec<u8>, &'static str> {
        self.spend(bytes)?;
        let mut out = vec![0; bytes as usize];
        (self.read_at)(at, &mut out).ok_or(MALFORMED).map(|()| out)
    }

    fn offset_of(&self, block: u32) -> u64 {
        u64::from(block) * self.block_bytes
    }

    fn node(&mut self, nid: u64) -> Result<(Node, Vec<FileExtent>), &'static str> {
        let at = nid.saturating_mul(NID_BYTES as u64).saturating_add(self.offset_of(self.head.u32(40)));
        let mut raw = self.read(at, COMPACT_BYTES)?;
        let format = Fields(&raw).u16(0);
        if format & INODE_EXTENDED != 0 {
            raw.extend(self.read(at + COMPACT_BYTES, COMPACT_BYTES)?);
        }
        let (inode, head) = (Fields(&raw), self.head);
        let (size, uid, gid, mtime) = if format & INODE_EXTENDED != 0 {
            (inode.u64(8), inode.u32(24), inode.u32(28), (inode.u64(32), inode.u32(40)))
        } else {
            let later = if head.u32(8) & COMPAT_MTIME == 0 { 0 } else { inode.u32(12) };
            let mtime = (head.u64(24).wrapping_add(later.into()), head.u32(32));
            (inode.u32(8).into(), inode.u16(24).into(), inode.u16(26).into(), mtime)
        };
        let area = ByteRange::new(at + raw.len() as u64, xattr::bytes_of(inode.u16(2)) as u64);
        let (mode, union, xattrs) = (inode.u16(4), inode.u32(16), self.xattrs(area)?);
        let content = match mode & TYPE_MASK {
            TYPE_DIRECTORY | TYPE_REGULAR | TYPE_SYMLINK if size > 0 => {
                self.extents(format >> 1 & 7, union, size, area.end())?
            }
            _ => Vec::new(),
        };
        let kind = match mode & TYPE_MASK {
            TYPE_DIRECTORY => Node::directory(0).kind,
            TYPE_REGULAR => NodeKind::Regular { device_offset: 0, size },
            TYPE_SYMLINK => NodeKind::Symlink(self.content(&content)?),
            TYPE_CHAR => NodeKind::CharDevice(union),
            TYPE_BLOCK => NodeKind::BlockDevice(union),
            TYPE_FIFO => NodeKind::Fifo,
            TYPE_SOCKET => NodeKind::Socket,
            _ => return Err(MALFORMED),
        };
        let mtime = (mtime.0.cast_signed(), mtime.1 % 1_000_000_000);
        Ok((Node { uid, gid, mtime, xattrs, nid, ..Node::new(kind, mode & MODE_MASK) }, content))
    }

    /// `tail` is the offset behind the inode's attributes.
    fn extents(
        &mut self,
        layout: u16,
        union: u32,
        size: u64,
        tail: u64,
    ) -> Result<Vec<FileExtent>, &'static str> {
        let inline = match layout {
            LAYOUT_PLAIN => 0,
            LAYOUT_INLINE => (size - 1) % self.block_bytes + 1,
            LAYOUT_CHUNKED => return self.chunks(union, size, tail),
            _ => {
                return Err(
                    "its EROFS image has compressed files; make it without -z or --erofs-compressors, and compress the layer with zstd",
                );
            }
        };
        let parts = [(self.offset_of(union), size - inline), (tail, inline)].into_iter();
        Ok(parts
            .filter(|(_, bytes)| *bytes > 0)
            .map(|(at, bytes)| FileExtent { place: Some((0, at)), bytes })
            .collect())
    }

    fn chunks(&mut self, format: u32, size: u64, tail: u64) -> Result<Vec<FileExtent>, &'static str> {
        let chunk_bytes = self.block_bytes << (format & CHUNK_BITS_MASK);
        let unit = if format & CHUNK_INDEXES == 0 { 4 } else { CHUNK_INDEX_BYTES };
        let count = size.div_ceil(chunk_bytes);
        self.spend(count * ITEM_BYTES)?;
        let indexes = self.read(tail.next_multiple_of(unit as u64), count * unit as u64)?;
        let extent = |(number, index): (u64, &[u8])| {
            // Nydus keeps something else in the upper half of the device's number.
            let (device, block) = (if unit == 4 { 0 } else { index[2] }, Fields(index).u32(unit - 4));
            let place = (block != HOLE).then(|| (device, self.offset_of(block)));
            FileExtent { place, bytes: chunk_bytes.min(size - number * chunk_bytes) }
        };
        Ok((0..).zip(indexes.chunks(unit)).map(extent).collect())
    }

    /// Of a directory or a link.
    fn content(&mut self, extents: &[FileExtent]) -> Result<Vec<u8>, &'static str> {
        let mut out = Vec::new();
        for extent in extents {
            let Some((0, at)) = extent.place else { return Err(MALFORMED) };
            out.extend(self.read(at, extent.bytes)?);
        }
        Ok(out)
    }

    /// Shared entries are put in the place of their numbers, and all are read as inline ones.
    fn xattrs(&mut self, area: ByteRange) -> Result<Xattrs, &'static str> {
        let raw = self.read(area.offset, area.length)?;
        let Some((header, rest)) = raw.split_at_checked(xattr::HEADER_BYTES) else { return Ok(Vec::new()) };
        let (shared, inline) = rest.split_at_checked(4 * usize::from(header[4])).ok_or(MALFORMED)?;
        let mut all = [&[0; xattr::HEADER_BYTES], inline].concat();
        for number in shared.chunks(4) {
            let at = self.offset_of(self.head.u32(44)) + 4 * u64::from(Fields(number).u32(0));
            let head = self.read(at, 4)?;
            let bytes = 4 + u64::from(head[0]) + u64::from(Fields(&head).u16(2));
            all.extend(self.read(at, bytes.next_multiple_of(4))?);
        }
        let xattrs = xattr::decode(&all).ok_or(MALFORMED)?;
        self.spend(3 * ITEM_BYTES * xattrs.len() as u64).map(|()| xattrs)
    }
}
