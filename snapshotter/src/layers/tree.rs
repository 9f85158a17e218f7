//! A layer's files as the FUSE driver serves them.

use std::collections::HashMap;
use std::time::Duration;

use d7y_fuse::{Attributes, Errno, FileKind, NodeId, Timestamp};
use d7y_image::{Node, NodeKind, Tree};
use d7y_types::ByteRange;

use crate::layers::numbers::FuseNumbers;
use crate::layers::registry::MountId;

/// A layer's tree with its inode numbers.
pub struct ServedTree {
    tree: Tree,
    numbers: FuseNumbers,
    /// The ctime of all files. In the mounts of earlier releases, it is the mtime.
    changed: Option<Timestamp>,
    /// The parent of each directory but the root.
    parents: HashMap<d7y_image::NodeId, d7y_image::NodeId>,
}

impl ServedTree {
    pub fn new(tree: Tree, numbers: FuseNumbers, arrived: Option<Duration>) -> Self {
        let (mut parents, mut open) = (HashMap::new(), vec![d7y_image::NodeId::ROOT]);
        while let Some(directory) = open.pop() {
            for child in tree.children(directory).into_iter().flat_map(|children| children.values()) {
                if tree.node(*child).is_directory() {
                    parents.insert(*child, directory);
                    open.push(*child);
                }
            }
        }
        let changed = arrived
            .map(|time| Timestamp { seconds: time.as_secs() as i64, nanoseconds: time.subsec_nanos() });
        Self { tree, numbers, changed, parents }
    }

    pub fn attributes(&self, node: d7y_image::NodeId) -> Attributes {
        attributes(self.node(node), self.changed)
    }

    pub fn inode_number(&self, node: d7y_image::NodeId) -> u64 {
        self.numbers.of(node)
    }

    pub fn parent(&self, directory: d7y_image::NodeId) -> Option<d7y_image::NodeId> {
        self.parents.get(&directory).copied()
    }
}

impl std::ops::Deref for ServedTree {
    type Target = Tree;

    fn deref(&self) -> &Tree {
        &self.tree
    }
}

pub fn node_id(id: MountId, node: d7y_image::NodeId) -> NodeId {
    NodeId(u64::from(id.0) << 32 | u64::from(node.0))
}

pub fn kind(node: &Node) -> FileKind {
    match node.kind {
        NodeKind::Directory { .. } => FileKind::Directory,
        NodeKind::Regular { .. } => FileKind::Regular,
        NodeKind::Symlink(_) => FileKind::Symlink,
        NodeKind::CharDevice(_) => FileKind::CharacterDevice,
        NodeKind::BlockDevice(_) => FileKind::BlockDevice,
        NodeKind::Fifo => FileKind::Fifo,
        NodeKind::Socket => FileKind::Socket,
    }
}

fn attributes(node: &Node, changed: Option<Timestamp>) -> Attributes {
    let (rdev, size) = match &node.kind {
        NodeKind::Regular { size, .. } => (0, *size),
        NodeKind::Symlink(target) => (0, target.len() as u64),
        NodeKind::CharDevice(number) | NodeKind::BlockDevice(number) => (*number, 0),
        NodeKind::Directory { .. } | NodeKind::Fifo | NodeKind::Socket => (0, 0),
    };
    let (seconds, nanoseconds) = node.mtime;
    Attributes {
        kind: kind(node),
        permissions: node.mode,
        links: node.nlink,
        uid: node.uid,
        gid: node.gid,
        rdev,
        size,
        modified: Timestamp { seconds, nanoseconds },
        changed,
    }
}

/// Where a file's content lies in the layer's device.
pub fn content(node: &Node) -> Result<ByteRange, Errno> {
    match node.kind {
        NodeKind::Regular { device_offset, size } => Ok(ByteRange::new(device_offset, size)),
        NodeKind::Directory { .. } => Err(Errno::IS_A_DIRECTORY),
        _ => Err(Errno::INVALID),
    }
}

pub fn link_target(node: &Node) -> Result<Vec<u8>, Errno> {
    match &node.kind {
        NodeKind::Symlink(target) => Ok(target.clone()),
        _ => Err(Errno::INVALID),
    }
}

/// The names of the regular files that hold bytes at these offsets of the device.
pub fn files_at(tree: &Tree, offsets: &[u64]) -> HashMap<u64, String> {
    let (mut found, mut directories) = (HashMap::new(), vec![(d7y_image::NodeId::ROOT, Vec::new())]);
    while let Some((directory, path)) = directories.pop() {
        for (name, id) in tree.children(directory).into_iter().flatten() {
            let path: Vec<u8> = [path.as_slice(), b"/", name].concat();
            match tree.node(*id).kind {
                NodeKind::Directory { .. } => directories.push((*id, path)),
                NodeKind::Regular { device_offset, size } => {
                    let inside = |offset: &&u64| (device_offset..device_offset + size).contains(*offset);
                    for offset in offsets.iter().filter(inside) {
                        found.insert(*offset, String::from_utf8_lossy(&path).into_owned());
                    }
                }
                _ => {}
            }
        }
    }
    found
}
