use std::collections::HashMap;
use std::ops::Range;

use super::*;
use crate::tree::{Node, NodeId, NodeKind, Tree};

/// A written bootstrap, and where its nodes are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bootstrap {
    pub bytes: Vec<u8>,
    /// The nid of each node, by `NodeId`; 0 for nodes that no name leads to.
    pub nids: Vec<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    #[error("the extended attributes of inode {node} cannot be stored in EROFS: {why}")]
    Xattrs { node: u32, why: &'static str },
    #[error(
        "the content of inode {node} is not aligned to a block, or lies beyond the limit of 16 TiB per layer"
    )]
    Device { node: u32 },
    #[error("the target of symbolic link {node} is empty or longer than {MAX_SYMLINK_BYTES} bytes")]
    Symlink { node: u32 },
    #[error("the layer's file tree needs {0} bytes of EROFS metadata, more than one image can address")]
    TooLarge(u64),
}

/// Writes a tree as an EROFS image that holds only metadata; content stays on external device 1.
pub fn write_bootstrap(tree: &Tree) -> Result<Bootstrap, WriteError> {
    write_bootstrap_as(tree, ImageUuid::NIL)
}

/// The same for an image that is to be told from others.
pub fn write_bootstrap_as(tree: &Tree, uuid: ImageUuid) -> Result<Bootstrap, WriteError> {
    let plan = Plan::new(tree, DevicePlace::External)?;
    Ok(Bootstrap { bytes: plan.write(tree, uuid)?, nids: plan.nids })
}

/// Writes the beginning of an EROFS image that needs no other file: with the device behind it, it is whole. Its files are plain ones, which
/// every kernel that has EROFS reads.
pub fn write_image_head(tree: &Tree, uuid: ImageUuid) -> Result<Vec<u8>, WriteError> {
    Plan::new(tree, DevicePlace::Behind)?.write(tree, uuid)
}

/// Writes the EROFS image in a bootstrap of Nydus, with room for Nydus's superblock and the slots. Each file with content has its chunk indexes
/// in `indexes`.
pub(crate) fn write_rafs_inodes(
    tree: &Tree,
    blobs: u8,
    indexes: impl Iterator<Item = (NodeId, Vec<u8>)>,
) -> Result<Vec<u8>, WriteError> {
    let plan = Plan::new(tree, DevicePlace::Blobs(blobs))?;
    let mut bytes = write_planned(tree, &plan, ImageUuid::NIL)?;
    for (file, indexes) in indexes {
        bytes[plan.get(file).chunk_indexes()..][..indexes.len()].copy_from_slice(&indexes);
    }
    Ok(bytes)
}

/// The place of the files' content.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DevicePlace {
    /// Device 1.
    External,
    /// The same file, from the end of the metadata on.
    Behind,
    /// So many devices of Nydus, chunk by chunk.
    Blobs(u8),
}

impl DevicePlace {
    fn first_inode(self) -> usize {
        match self {
            Self::External | Self::Behind => BLOCK,
            // Later versions of nydusd take each slot for twice as long when they check what follows.
            Self::Blobs(blobs) => {
                (RAFS_SLOTS_OFFSET + 2 * SLOT_BYTES * usize::from(blobs)).next_multiple_of(BLOCK)
            }
        }
    }

    /// The bytes of a block that a directory may fill.
    fn dirent_room(self) -> usize {
        match self {
            Self::External | Self::Behind => BLOCK,
            // nydusd 2.2 reads the last name of a full last block on into the next.
            Self::Blobs(_) => BLOCK - 1,
        }
    }

    /// The size of a file's chunks, as a power of two. On our device one covers the file, if the five bits for it allow.
    fn chunk_bits(self, size: u64) -> u32 {
        let needed = u64::BITS - size.saturating_sub(1).leading_zeros();
        match self {
            Self::External | Self::Behind => needed.clamp(BLOCK_BITS, BLOCK_BITS + CHUNK_BITS_MASK),
            Self::Blobs(_) => RAFS_CHUNK_BITS,
        }
    }

    fn chunk_count(self, size: u64) -> u64 {
        size.div_ceil(1 << self.chunk_bits(size))
    }
}

/// All but the checksum.
fn write_planned(tree: &Tree, plan: &Plan, uuid: ImageUuid) -> Result<Vec<u8>, WriteError> {
    let mut bytes = vec![0; plan.image_bytes()?];
    write_super(&mut bytes, plan, uuid);
    for (order, id) in plan.order.iter().enumerate() {
        write_node(tree, plan, *id, order, &mut bytes);
    }
    Ok(bytes)
}

/// Where a node's parts go.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Place {
    inode: usize,
    /// The end of the inode's extended attributes and of its inline tail or chunk indexes.
    end: usize,
    xattr_bytes: usize,
    /// Length of a directory's or a link's content in the image; 0 for others.
    content: usize,
    /// The first of its full blocks, counted from the end of the inodes.
    first_block: usize,
    inline: bool,
    parent: NodeId,
}

impl Place {
    /// The place of a file that has no extended attributes, no content in the image, and at most one chunk index.
    fn of_plain_file(nid: u64, has_index: bool) -> Self {
        let inode = nid as usize * NID_BYTES;
        let end = inode + INODE_BYTES + usize::from(has_index) * CHUNK_INDEX_BYTES;
        Self { inode, end, xattr_bytes: 0, content: 0, first_block: 0, inline: true, parent: NodeId::ROOT }
    }

    fn nid(&self) -> u64 {
        (self.inode / NID_BYTES) as u64
    }

    fn chunk_indexes(&self) -> usize {
        (self.inode + INODE_BYTES + self.xattr_bytes).next_multiple_of(CHUNK_INDEX_BYTES)
    }

    fn blocks(&self) -> usize {
        if self.inline { self.content / BLOCK } else { self.content.div_ceil(BLOCK) }
    }
}

/// The inode numbers of an image whose parts are moved after it is written. The default moves nothing.
#[derive(Default)]
pub(super) struct Numbers {
    /// The block at which the whole layout will start.
    pub(super) first_block: u32,
    /// The blocks that will be added before the files' content, if that is behind the layout.
    pub(super) gap_blocks: usize,
    /// The new nids, by `NodeId`.
    pub(super) nids: Vec<u64>,
}

pub(super) struct Plan {
    /// Nodes that a name leads to, in the order of their inodes: the inodes of one directory lie together.
    order: Vec<NodeId>,
    /// By `NodeId`. It is 0 for a node without a place.
    nids: Vec<u64>,
    /// By `NodeId`: whether a plain file has a chunk index. An empty file has none.
    has_index: Vec<bool>,
    /// Leaves out plain files, because a layer may have a million of them.
    places: HashMap<NodeId, Place>,
    inodes_end: usize,
    blocks: usize,
    /// Blocks of the device that files reach into.
    device_blocks: u32,
    device: DevicePlace,
    numbers: Numbers,
}

impl Plan {
    pub(super) fn renumbered(self, numbers: Numbers) -> Self {
        Self { numbers, ..self }
    }

    pub(super) fn write(&self, tree: &Tree, uuid: ImageUuid) -> Result<Vec<u8>, WriteError> {
        let mut bytes = write_planned(tree, self, uuid)?;
        let checksum = super_checksum(&bytes);
        bytes[SUPER_OFFSET + 4..SUPER_OFFSET + 8].copy_from_slice(&checksum.to_le_bytes());
        Ok(bytes)
    }

    pub(super) fn inodes(&self) -> impl Iterator<Item = (NodeId, Range<usize>)> {
        self.order.iter().map(|id| (*id, self.get(*id))).map(|(id, place)| (id, place.inode..place.end))
    }

    pub(super) fn inode_area_bytes(&self) -> usize {
        self.inodes_end.next_multiple_of(BLOCK)
    }

    fn nid(&self, id: NodeId) -> u64 {
        self.numbers.nids.get(id.index()).copied().unwrap_or(self.nids[id.index()])
    }

    pub(super) fn new(tree: &Tree, device: DevicePlace) -> Result<Self, WriteError> {
        let mut plan = Self {
            order: Vec::new(),
            nids: vec![0; tree.nodes.len()],
            has_index: vec![false; tree.nodes.len()],
            places: HashMap::new(),
            inodes_end: device.first_inode(),
            blocks: 0,
            device_blocks: 0,
            device,
            numbers: Numbers::default(),
        };
        plan.place(tree, NodeId::ROOT, NodeId::ROOT)?;
        let mut open = vec![NodeId::ROOT];
        while let Some(directory) = open.pop() {
            let children = tree.children(directory).expect("only directories are opened");
            let first_new = plan.order.len();
            for child in children.values() {
                if plan.nids[child.index()] == 0 {
                    plan.place(tree, *child, directory)?;
                }
            }
            let directories = plan.order[first_new..].iter().rev();
            open.extend(directories.filter(|id| tree.node(**id).is_directory()));
        }
        Ok(plan)
    }

    fn place(&mut self, tree: &Tree, id: NodeId, parent: NodeId) -> Result<(), WriteError> {
        let node = tree.node(id);
        let xattr_bytes =
            xattr::area_bytes(&node.xattrs).map_err(|why| WriteError::Xattrs { node: id.0, why })?;
        let head = INODE_BYTES + xattr_bytes;
        let (mut content, mut tail) = (0, 0);
        match &node.kind {
            NodeKind::Directory { .. } => content = directory_bytes(tree, id, self.device),
            NodeKind::Symlink(target) if (1..=MAX_SYMLINK_BYTES).contains(&target.len()) => {
                content = target.len();
            }
            NodeKind::Symlink(_) => return Err(WriteError::Symlink { node: id.0 }),
            NodeKind::Regular { device_offset, size } => {
                let device = device_end(*device_offset, *size).ok_or(WriteError::Device { node: id.0 })?;
                self.device_blocks = self.device_blocks.max(device);
                if self.device != DevicePlace::Behind {
                    let indexes = CHUNK_INDEX_BYTES * self.device.chunk_count(*size) as usize;
                    tail = head.next_multiple_of(CHUNK_INDEX_BYTES) - head + indexes;
                }
            }
            _ => {}
        }
        let inode = self.inode_position(head, content % BLOCK);
        let inline = inode.is_some();
        let inode = inode.unwrap_or(self.inodes_end);
        if inline {
            tail += content % BLOCK;
        }
        let (first_block, parent) = if content > 0 { (self.blocks, parent) } else { (0, NodeId::ROOT) };
        let place =
            Place { inode, end: inode + head + tail, xattr_bytes, content, first_block, inline, parent };
        self.blocks += place.blocks();
        self.inodes_end = place.end.next_multiple_of(NID_BYTES);
        self.nids[id.index()] = place.nid();
        self.has_index[id.index()] = tail > 0;
        if place != Place::of_plain_file(place.nid(), tail > 0) {
            self.places.insert(id, place);
        }
        self.order.push(id);
        Ok(())
    }

    /// Where an inode goes so that its tail does not cross a block; `None` when it cannot be inline.
    fn inode_position(&self, head: usize, tail: usize) -> Option<usize> {
        let fits = |at: &usize| (at + head) % BLOCK + tail <= BLOCK;
        [self.inodes_end, self.inodes_end.next_multiple_of(BLOCK)].into_iter().find(fits)
    }

    fn metadata_blocks(&self) -> usize {
        self.inodes_end.div_ceil(BLOCK) + self.blocks
    }

    /// All that the image's own block addresses reach.
    fn image_blocks(&self) -> usize {
        match self.device {
            // nydusd refuses an image that has blocks and no device.
            DevicePlace::Blobs(0) => 0,
            DevicePlace::External | DevicePlace::Blobs(_) => self.metadata_blocks(),
            DevicePlace::Behind => {
                self.metadata_blocks() + self.numbers.gap_blocks + self.device_blocks as usize
            }
        }
    }

    pub(super) fn image_bytes(&self) -> Result<usize, WriteError> {
        let bytes = self.metadata_blocks() * BLOCK;
        match u32::try_from(self.image_blocks() + self.numbers.first_block as usize) {
            Ok(_) => Ok(bytes),
            Err(_) => Err(WriteError::TooLarge(bytes as u64)),
        }
    }

    fn get(&self, id: NodeId) -> Place {
        let nid = self.nids[id.index()];
        assert!(nid != 0, "every node in the order has a place");
        self.places.get(&id).copied().unwrap_or_else(|| Place::of_plain_file(nid, self.has_index[id.index()]))
    }

    fn block_address(&self, place: &Place) -> usize {
        self.inodes_end.div_ceil(BLOCK) + place.first_block
    }
}

/// The block after a file's last; `None` when the device cannot hold it.
fn device_end(offset: u64, size: u64) -> Option<u32> {
    let end = offset.checked_add(size)?.div_ceil(BLOCK as u64);
    (offset.is_multiple_of(BLOCK as u64) && end <= MAX_DEVICE_BLOCKS).then_some(end as u32)
}

/// A directory's entries in byte order, `.` and `..` among them: Linux searches by halving, and some names sort
/// before the dots.
fn dirents(tree: &Tree, id: NodeId, parent: NodeId) -> Vec<(&[u8], NodeId)> {
    let children = tree.children(id).expect("only directories have entries");
    let mut entries = Vec::with_capacity(children.len() + 2);
    entries.extend(children.iter().map(|(name, child)| (&**name, *child)));
    for (name, target) in [(b".".as_slice(), id), (b"..", parent)] {
        let at = entries.partition_point(|(other, _)| *other < name);
        entries.insert(at, (name, target));
    }
    entries
}

/// Splits entries into runs that fill one block each.
fn dirent_blocks<'e, 'n>(
    entries: &'e [(&'n [u8], NodeId)],
    device: DevicePlace,
) -> impl Iterator<Item = &'e [(&'n [u8], NodeId)]> {
    let mut rest = entries;
    std::iter::from_fn(move || {
        let mut used = 0;
        let fits = rest.iter().take_while(|(name, _)| {
            used += DIRENT_BYTES + name.len();
            used <= device.dirent_room()
        });
        let (block, after) = rest.split_at(fits.count());
        rest = after;
        (!block.is_empty()).then_some(block)
    })
}

fn block_bytes(block: &[(&[u8], NodeId)]) -> usize {
    block.iter().map(|(name, _)| DIRENT_BYTES + name.len()).sum()
}

/// A directory's `i_size`: full blocks, and what the last one uses.
fn directory_bytes(tree: &Tree, id: NodeId, device: DevicePlace) -> usize {
    let entries = dirents(tree, id, id);
    let (count, last) =
        dirent_blocks(&entries, device).fold((0, 0), |(n, _), block| (n + 1, block_bytes(block)));
    (count - 1) * BLOCK + last
}

fn write_super(image: &mut [u8], plan: &Plan, uuid: ImageUuid) {
    let blocks = plan.image_blocks() as u32;
    let root = plan.get(NodeId::ROOT).nid() as u16;
    let mut put = |at: usize, value: &[u8]| image[SUPER_OFFSET + at..][..value.len()].copy_from_slice(value);
    put(0, &MAGIC.to_le_bytes());
    put(12, &[BLOCK_BITS as u8]);
    put(14, &root.to_le_bytes());
    put(16, &(plan.order.len() as u64).to_le_bytes());
    put(36, &blocks.to_le_bytes());
    put(48, &uuid.0);
    let (compat, slots) = match plan.device {
        DevicePlace::External => {
            put(SUPER_BYTES + 64, &plan.device_blocks.to_le_bytes());
            (COMPAT_CHECKSUM, Some((1, SLOT_OFFSET)))
        }
        DevicePlace::Behind => (COMPAT_CHECKSUM, None),
        DevicePlace::Blobs(blobs) => (COMPAT_RAFS_V6, Some((u16::from(blobs), RAFS_SLOTS_OFFSET))),
    };
    put(8, &compat.to_le_bytes());
    if let Some((count, offset)) = slots {
        put(80, &INCOMPAT.to_le_bytes());
        put(86, &count.to_le_bytes());
        put(88, &((offset / SLOT_BYTES) as u16).to_le_bytes());
    }
}

fn write_node(tree: &Tree, plan: &Plan, id: NodeId, order: usize, image: &mut [u8]) {
    let (node, place) = (tree.node(id), &plan.get(id));
    let (type_bits, layout, size, union) = shape(node, plan, place);
    let inode = &mut image[place.inode..][..INODE_BYTES];
    let mut put = |at: usize, value: &[u8]| inode[at..at + value.len()].copy_from_slice(value);
    put(0, &(INODE_EXTENDED | layout << 1).to_le_bytes());
    put(2, &xattr::icount(place.xattr_bytes).to_le_bytes());
    put(4, &(type_bits | node.mode).to_le_bytes());
    put(8, &size.to_le_bytes());
    put(16, &union.to_le_bytes());
    put(20, &(order as u32 + 1).to_le_bytes());
    put(24, &node.uid.to_le_bytes());
    put(28, &node.gid.to_le_bytes());
    put(32, &node.mtime.0.to_le_bytes());
    put(40, &node.mtime.1.to_le_bytes());
    put(44, &node.nlink.to_le_bytes());
    let after_inode = place.inode + INODE_BYTES;
    xattr::encode(&node.xattrs, &mut image[after_inode..after_inode + place.xattr_bytes]);
    let tail = after_inode + place.xattr_bytes;
    match &node.kind {
        NodeKind::Directory { .. } => write_directory(tree, plan, id, image),
        NodeKind::Symlink(target) => {
            let at = if place.inline { tail } else { plan.block_address(place) * BLOCK };
            image[at..at + target.len()].copy_from_slice(target);
        }
        NodeKind::Regular { device_offset, size } if plan.device == DevicePlace::External => {
            write_chunk_indexes(*device_offset, *size, &mut image[place.chunk_indexes()..]);
        }
        _ => {}
    }
}

/// Type bits, layout, `i_size` and the union field of an inode.
fn shape(node: &Node, plan: &Plan, place: &Place) -> (u16, u16, u64, u32) {
    let address = plan.block_address(place) as u32 + plan.numbers.first_block;
    let in_image = |type_bits| {
        let layout =
            if place.inline && !place.content.is_multiple_of(BLOCK) { LAYOUT_INLINE } else { LAYOUT_PLAIN };
        (type_bits, layout, place.content as u64, address)
    };
    match &node.kind {
        NodeKind::Directory { .. } => in_image(TYPE_DIRECTORY),
        NodeKind::Symlink(_) => in_image(TYPE_SYMLINK),
        NodeKind::Regular { size: 0, .. } => (TYPE_REGULAR, LAYOUT_PLAIN, 0, 0),
        NodeKind::Regular { device_offset, size } if plan.device == DevicePlace::Behind => {
            let block =
                (plan.metadata_blocks() + plan.numbers.gap_blocks) as u64 + device_offset / BLOCK as u64;
            (TYPE_REGULAR, LAYOUT_PLAIN, *size, block as u32)
        }
        NodeKind::Regular { size, .. } => (
            TYPE_REGULAR,
            LAYOUT_CHUNKED,
            *size,
            CHUNK_INDEXES | (plan.device.chunk_bits(*size) - BLOCK_BITS),
        ),
        NodeKind::CharDevice(number) => (TYPE_CHAR, LAYOUT_PLAIN, 0, *number),
        NodeKind::BlockDevice(number) => (TYPE_BLOCK, LAYOUT_PLAIN, 0, *number),
        NodeKind::Fifo => (TYPE_FIFO, LAYOUT_PLAIN, 0, 0),
        NodeKind::Socket => (TYPE_SOCKET, LAYOUT_PLAIN, 0, 0),
    }
}

fn write_chunk_indexes(device_offset: u64, size: u64, out: &mut [u8]) {
    let blocks_per_chunk = 1u64 << (DevicePlace::External.chunk_bits(size) - BLOCK_BITS);
    let count = DevicePlace::External.chunk_count(size);
    for (n, index) in out.as_chunks_mut::<CHUNK_INDEX_BYTES>().0.iter_mut().take(count as usize).enumerate() {
        let block = (device_offset / BLOCK as u64 + n as u64 * blocks_per_chunk) as u32;
        index[2..4].copy_from_slice(&DEVICE_ID.to_le_bytes());
        index[4..].copy_from_slice(&block.to_le_bytes());
    }
}

fn write_directory(tree: &Tree, plan: &Plan, id: NodeId, image: &mut [u8]) {
    let place = &plan.get(id);
    let (tail, first) = (place.inode + INODE_BYTES + place.xattr_bytes, plan.block_address(place));
    let entries = dirents(tree, id, place.parent);
    for (n, block) in dirent_blocks(&entries, plan.device).enumerate() {
        let at = if n < place.blocks() { (first + n) * BLOCK } else { tail };
        write_dirents(tree, plan, block, &mut image[at..at + block_bytes(block)]);
    }
}

fn write_dirents(tree: &Tree, plan: &Plan, block: &[(&[u8], NodeId)], out: &mut [u8]) {
    let mut name_at = DIRENT_BYTES * block.len();
    for (n, (name, target)) in block.iter().enumerate() {
        let entry = &mut out[n * DIRENT_BYTES..][..DIRENT_BYTES];
        entry[..8].copy_from_slice(&plan.nid(*target).to_le_bytes());
        entry[8..10].copy_from_slice(&(name_at as u16).to_le_bytes());
        entry[10] = dirent_type(&tree.node(*target).kind);
        out[name_at..name_at + name.len()].copy_from_slice(name);
        name_at += name.len();
    }
}
