use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

use d7y_fuse::{
    Attributes, BackgroundReads, DirectorySink, Entry, Errno, FileKind, Filesystem, NodeId, ReadReply,
    Timestamp,
};
use d7y_image::NodeKind;
use d7y_types::ByteRange;
use parking_lot::RwLock;

use crate::layers::aliases::Aliases;
use crate::layers::blob_files::BlobFiles;
use crate::layers::disk_file::DiskFile;
use crate::layers::reads::{Reader, Source};
use crate::layers::registry::{FIRST_ID, MountId};
use crate::layers::tree::{self, ServedTree};
use crate::place::BLOBS;

/// Inside the FUSE mount: the directory of layer devices, one file per mount id.
pub const DEVICES: &str = "d";
/// Inside the FUSE mount: the directory of layer trees, one directory per mount id.
pub const TREES: &str = "t";
/// Inside the FUSE mount: the directory of merged disks, one directory per id.
pub const DISKS: &str = "v";
/// Inside [`TREES`]: a link to an empty directory. containerd shortens and idmaps the paths of layers only if they have one directory.
pub const EMPTY_LAYER: &str = "e";
/// A merged disk in its directory. Kata's Go runtime accepts no other name.
pub const DISK_FILE: &str = "layer.erofs";

/// The extended attributes that a disk's file system supports.
const XATTR_PREFIXES: [&str; 4] = ["user.", "trusted.", "security.", "system.posix_acl_"];

/// The pages of a pending read count towards its container's memory limit, and cannot be reclaimed. With this many pending reads, either
/// the network or the serving threads are the limit, so read-ahead would only lock more pages.
const CONGESTED_FROM_READS: u16 = 16;

const DEVICES_NODE: NodeId = NodeId(2);
const TREES_NODE: NodeId = NodeId(3);
const DISKS_NODE: NodeId = NodeId(4);
const BLOBS_NODE: NodeId = NodeId(5);
const EMPTY_LAYER_NODE: NodeId = NodeId(6);
/// The upper halves of the node ids of a disk. No mount has these ids.
const DISK_DIRECTORY_NODES: u32 = 1;
const DISK_FILE_NODES: u32 = 2;

/// One mounted layer as the FUSE mount shows it.
pub struct LayerNode {
    pub(super) source: Arc<Source>,
    pub(super) device_bytes: u64,
    /// With the FUSE driver: the layer's files.
    pub(super) tree: Option<Arc<ServedTree>>,
}

/// The node's one FUSE file system.
///
/// | Path | Node id |
/// |---|---|
/// | `/`, `/d`, `/t`, `/v`, `/b`, `/t/e` | 1 to 6 |
/// | `/b/<digest>-<size>`: a blob | a hash of its name, with the top bit set |
/// | `/d/<id>`: the layer's device | the mount id |
/// | `/t/<id>/..`: the layer's files | mount id in the upper, node of the tree in the lower 32 bits |
/// | `/v/<id>`, `/v/<id>/layer.erofs`: a merged disk | 1 or 2 in the upper, its id in the lower 32 bits |
pub struct LayerFilesystem {
    aliases: Aliases,
    blobs: Arc<BlobFiles>,
    empty: PathBuf,
    reader: Arc<Reader>,
    layers: RwLock<HashMap<MountId, Arc<LayerNode>>>,
    disks: RwLock<HashMap<MountId, Arc<DiskFile>>>,
}

enum Place {
    Top(NodeId),
    Device(Arc<LayerNode>),
    Tree(MountId, Arc<Source>, Arc<ServedTree>, d7y_image::NodeId),
    DiskDirectory(u32),
    Disk(Arc<DiskFile>),
    /// With its size.
    Blob(u64),
    EmptyLayer,
}

impl Place {
    /// The directory that holds this directory.
    fn parent(&self) -> NodeId {
        match self {
            Self::Tree(id, _, tree, node) => {
                tree.parent(*node).map_or(TREES_NODE, |parent| node_id(id.0, parent.0))
            }
            Self::DiskDirectory(_) => DISKS_NODE,
            Self::Top(_) | Self::Device(_) | Self::Disk(_) | Self::Blob(_) | Self::EmptyLayer => NodeId::ROOT,
        }
    }
}

impl LayerFilesystem {
    pub(crate) fn new(place: &crate::place::Place, reader: Arc<Reader>, blobs: Arc<BlobFiles>) -> Self {
        Self {
            aliases: Aliases::new(place.fuse().join(TREES)),
            blobs,
            empty: place.empty(),
            reader,
            layers: RwLock::default(),
            disks: RwLock::default(),
        }
    }

    /// Shows a layer. What it shows under an id must never change.
    pub fn show(&self, id: MountId, node: LayerNode) {
        self.layers.write().insert(id, Arc::new(node));
    }

    /// Shows a merged disk. Disks and layers take their ids from one sequence.
    pub(super) fn show_disk(&self, id: MountId, disk: DiskFile) {
        self.disks.write().insert(id, Arc::new(disk));
    }

    pub fn hide(&self, id: MountId) {
        self.layers.write().remove(&id);
        self.disks.write().remove(&id);
    }

    fn disk(&self, id: u32) -> Result<Arc<DiskFile>, Errno> {
        self.disks.read().get(&MountId(id)).cloned().ok_or(Errno::STALE)
    }

    fn layer(&self, id: u32) -> Result<Arc<LayerNode>, Errno> {
        self.layers.read().get(&MountId(id)).cloned().ok_or(Errno::STALE)
    }

    fn place(&self, node: NodeId) -> Result<Place, Errno> {
        let (high, low) = ((node.0 >> 32) as u32, node.0 as u32);
        match high {
            _ if node == EMPTY_LAYER_NODE => Ok(Place::EmptyLayer),
            _ if BlobFiles::is_blob(node) => self.blobs.size(node).map(Place::Blob),
            0 if low < FIRST_ID => Ok(Place::Top(node)),
            0 => self.layer(low).map(Place::Device),
            DISK_DIRECTORY_NODES => self.disk(low).map(|_| Place::DiskDirectory(low)),
            DISK_FILE_NODES => self.disk(low).map(Place::Disk),
            id => {
                let layer = self.layer(id)?;
                let tree = layer.tree.clone().filter(|tree| (low as usize) < tree.node_count());
                let tree = tree.ok_or(Errno::STALE)?;
                Ok(Place::Tree(MountId(id), Arc::clone(&layer.source), tree, d7y_image::NodeId(low)))
            }
        }
    }

    fn is_file_of_tree(&self, node: NodeId) -> bool {
        matches!(self.place(node), Ok(Place::Tree(_, _, tree, node)) if !tree.node(node).is_directory())
    }

    /// A layer or disk that a top directory lists.
    fn listed(&self, directory: NodeId, name: &OsStr) -> Result<NodeId, Errno> {
        let alias = name.to_str().and_then(Aliases::parse);
        if let Some(node) = alias.filter(|node| directory == TREES_NODE && self.is_file_of_tree(*node)) {
            return Ok(node);
        }
        let id = name.to_str().and_then(|name| name.parse().ok()).ok_or(Errno::NO_ENTRY)?;
        match (directory, self.layer(id)) {
            (DEVICES_NODE, Ok(_)) => Ok(node_id(0, id)),
            (TREES_NODE, Ok(layer)) if layer.tree.is_some() => Ok(node_id(id, 0)),
            (DISKS_NODE, _) if self.disk(id).is_ok() => Ok(node_id(DISK_DIRECTORY_NODES, id)),
            _ => Err(Errno::NO_ENTRY),
        }
    }

    fn list_top(&self, node: NodeId) -> Vec<(String, NodeId, FileKind)> {
        if node == NodeId::ROOT {
            let entry = |name: &str, node| (name.into(), node, FileKind::Directory);
            return vec![entry(DEVICES, DEVICES_NODE), entry(TREES, TREES_NODE), entry(DISKS, DISKS_NODE)];
        }
        let kind = if node == DEVICES_NODE { FileKind::Regular } else { FileKind::Directory };
        let mut ids: Vec<_> = self.layers.read().keys().copied().collect();
        ids.extend(self.disks.read().keys());
        ids.sort_unstable();
        let found = ids.into_iter().filter_map(|id| {
            let name = id.to_string();
            let node = self.listed(node, OsStr::new(&name)).ok()?;
            Some((name, node, kind))
        });
        found.collect()
    }
}

impl Filesystem for LayerFilesystem {
    fn lookup(&self, parent: NodeId, name: &OsStr) -> Result<Option<Entry>, Errno> {
        let node = match self.place(parent)? {
            // The kernel names a file `/` in itself if it knows only the file's handle. An error would make overlayfs fail with ESTALE.
            _ if name == "." || name == "/" => parent,
            place if name == ".." => place.parent(),
            Place::Top(NodeId::ROOT) => match name.to_str() {
                Some(DEVICES) => DEVICES_NODE,
                Some(TREES) => TREES_NODE,
                Some(DISKS) => DISKS_NODE,
                Some(BLOBS) => BLOBS_NODE,
                _ => return Err(Errno::NO_ENTRY),
            },
            Place::Top(BLOBS_NODE) => self.blobs.look_up(name)?,
            Place::Top(TREES_NODE) if name == EMPTY_LAYER => EMPTY_LAYER_NODE,
            Place::Top(directory) => self.listed(directory, name)?,
            Place::DiskDirectory(id) if name == DISK_FILE => node_id(DISK_FILE_NODES, id),
            Place::DiskDirectory(_) => return Ok(None),
            Place::Device(_) | Place::Disk(_) | Place::Blob(_) | Place::EmptyLayer => {
                return Err(Errno::NOT_A_DIRECTORY);
            }
            Place::Tree(id, _, tree, directory) => {
                tree.children(directory).ok_or(Errno::NOT_A_DIRECTORY)?;
                let Some(child) = tree.child(directory, name.as_bytes()) else { return Ok(None) };
                node_id(id.0, child.0)
            }
        };
        self.attributes(node).map(|attributes| Some(Entry { node, attributes }))
    }

    fn attributes(&self, node: NodeId) -> Result<Attributes, Errno> {
        match self.place(node)? {
            // Root alone may enter, as with every place of layers.
            Place::Top(_) | Place::DiskDirectory(_) => Ok(plain(FileKind::Directory, 0o700, 0)),
            Place::Blob(bytes) => Ok(plain(FileKind::Regular, 0o400, bytes)),
            Place::EmptyLayer => Ok(plain(FileKind::Symlink, 0o777, self.empty.as_os_str().len() as u64)),
            Place::Disk(disk) => Ok(plain(FileKind::Regular, 0o400, disk.bytes())),
            Place::Device(layer) => Ok(plain(FileKind::Regular, 0o400, layer.device_bytes)),
            Place::Tree(_, _, tree, node) => Ok(tree.attributes(node)),
        }
    }

    fn inode_number(&self, node: NodeId) -> u64 {
        match self.place(node) {
            Ok(Place::Tree(_, _, tree, node)) => tree.inode_number(node),
            _ => node.0,
        }
    }

    fn is_looked_up_each_time(&self, node: NodeId) -> bool {
        BlobFiles::is_blob(node)
    }

    fn resolves_handles(&self) -> bool {
        true
    }

    fn open_handle(&self, node: NodeId, answer: Box<dyn FnOnce() + Send>) {
        if self.is_file_of_tree(node) { self.aliases.look_up(node, answer) } else { answer() }
    }

    fn read(&self, node: NodeId, range: ByteRange, reply: ReadReply) {
        let (source, start, bytes) = match self.place(node) {
            Ok(Place::Device(layer)) => (Arc::clone(&layer.source), 0, layer.device_bytes),
            Ok(Place::Tree(_, source, tree, node)) => match tree.node(node).kind {
                NodeKind::Regular { device_offset, size } => (source, device_offset, size),
                NodeKind::Directory { .. } => return reply.error(Errno::IS_A_DIRECTORY),
                _ => return reply.error(Errno::INVALID),
            },
            Ok(Place::Disk(disk)) => return disk.read(&self.reader, range, reply),
            Ok(Place::Blob(_)) => return self.blobs.read(node, range, reply),
            Ok(Place::EmptyLayer) => return reply.error(Errno::INVALID),
            Ok(Place::Top(_) | Place::DiskDirectory(_)) => return reply.error(Errno::IS_A_DIRECTORY),
            Err(errno) => return reply.error(errno),
        };
        let length = range.length.min(bytes.saturating_sub(range.offset));
        if length == 0 {
            return reply.data(&[]);
        }
        self.reader.read(&source, start, ByteRange::new(start + range.offset, length), reply);
    }

    /// All images share the connection, so reads that wait for one image must not use up the limit.
    fn background_reads(&self) -> BackgroundReads {
        BackgroundReads { most: u16::MAX, congested_from: CONGESTED_FROM_READS }
    }

    fn read_directory(&self, node: NodeId, sink: &mut DirectorySink<'_>) -> Result<(), Errno> {
        let place = self.place(node)?;
        let parent = place.parent();
        match place {
            Place::Top(directory) => {
                sink.fill(parent, &self.list_top(directory), |(name, node, kind)| {
                    (OsStr::new(name), *node, *kind)
                });
            }
            Place::DiskDirectory(id) => {
                let file = node_id(DISK_FILE_NODES, id);
                sink.fill(parent, [DISK_FILE], |name| (OsStr::new(name), file, FileKind::Regular));
            }
            Place::Device(_) | Place::Disk(_) | Place::Blob(_) | Place::EmptyLayer => {
                return Err(Errno::NOT_A_DIRECTORY);
            }
            Place::Tree(id, _, tree, directory) => {
                sink.fill(
                    parent,
                    tree.children(directory).ok_or(Errno::NOT_A_DIRECTORY)?,
                    |(name, child)| {
                        (OsStr::from_bytes(name), node_id(id.0, child.0), tree::kind(tree.node(*child)))
                    },
                );
            }
        }
        Ok(())
    }

    fn read_link(&self, node: NodeId) -> Result<Vec<u8>, Errno> {
        match self.place(node)? {
            Place::Tree(_, _, tree, node) => match &tree.node(node).kind {
                NodeKind::Symlink(target) => Ok(target.clone()),
                _ => Err(Errno::INVALID),
            },
            Place::EmptyLayer => Ok(self.empty.as_os_str().as_bytes().to_vec()),
            _ => Err(Errno::INVALID),
        }
    }

    fn get_xattr(&self, node: NodeId, name: &OsStr) -> Result<Vec<u8>, Errno> {
        match self.place(node)? {
            Place::Tree(_, _, tree, node) => {
                let is_known =
                    XATTR_PREFIXES.iter().any(|prefix| name.as_bytes().starts_with(prefix.as_bytes()));
                let absent = if is_known { Errno::NO_DATA } else { Errno::NOT_SUPPORTED };
                tree.node(node).xattr(name.as_bytes()).map(<[u8]>::to_vec).ok_or(absent)
            }
            _ => Err(Errno::NO_DATA),
        }
    }

    fn list_xattr(&self, node: NodeId) -> Result<Vec<u8>, Errno> {
        let Place::Tree(_, _, tree, node) = self.place(node)? else { return Ok(Vec::new()) };
        Ok(tree.node(node).xattrs.iter().flat_map(|(name, _)| name.iter().copied().chain([0])).collect())
    }
}

fn node_id(high: u32, low: u32) -> NodeId {
    NodeId(u64::from(high) << 32 | u64::from(low))
}

fn plain(kind: FileKind, permissions: u16, size: u64) -> Attributes {
    let links = if kind == FileKind::Directory { 2 } else { 1 };
    let modified = Timestamp::default();
    Attributes { kind, permissions, links, uid: 0, gid: 0, rdev: 0, size, modified, changed: None }
}
