//! A layer's files as the FUSE driver serves them.

use std::collections::HashMap;
use std::time::Duration;

use d7y_fuse::{Attributes, FileKind, Timestamp};
use d7y_image::{Node, NodeId, NodeKind, Tree};

use crate::layers::numbers::FuseNumbers;

/// A layer's tree with its inode numbers.
pub struct ServedTree {
    tree: Tree,
    numbers: FuseNumbers,
    /// The ctime of all files. In the mounts of earlier releases, it is the mtime.
    changed: Option<Timestamp>,
    /// The parent of each directory but the root.
    parents: HashMap<NodeId, NodeId>,
}

impl ServedTree {
    pub fn new(tree: Tree, numbers: FuseNumbers, arrived: Option<Duration>) -> Self {
        let (mut parents, mut open) = (HashMap::new(), vec![NodeId::ROOT]);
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

    pub fn attributes(&self, node: NodeId) -> Attributes {
        let node = self.node(node);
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
            changed: self.changed,
        }
    }

    pub fn inode_number(&self, node: NodeId) -> u64 {
        self.numbers.of(node)
    }

    pub fn parent(&self, directory: NodeId) -> Option<NodeId> {
        self.parents.get(&directory).copied()
    }
}

impl std::ops::Deref for ServedTree {
    type Target = Tree;

    fn deref(&self) -> &Tree {
        &self.tree
    }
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

/// The names of the regular files that hold bytes at these offsets of the device.
pub fn files_at(tree: &Tree, offsets: &[u64]) -> HashMap<u64, String> {
    let mut found = HashMap::new();
    for (directory, path) in directories(tree) {
        for (name, id) in tree.children(directory).into_iter().flatten() {
            let NodeKind::Regular { device_offset, size } = tree.node(*id).kind else { continue };
            for offset in
                offsets.iter().filter(|offset| (device_offset..device_offset + size).contains(*offset))
            {
                found.insert(*offset, String::from_utf8_lossy(&join(&path, name)).into_owned());
            }
        }
    }
    found
}

/// All directories with their paths, parents before children. The root's path is empty, and the others begin with a slash.
pub fn directories(tree: &Tree) -> impl Iterator<Item = (NodeId, Vec<u8>)> {
    let mut open = vec![(NodeId::ROOT, Vec::new())];
    std::iter::from_fn(move || {
        let (directory, path) = open.pop()?;
        let children = tree.children(directory).into_iter().flatten();
        let below = children.filter(|(_, child)| tree.node(**child).is_directory());
        open.extend(below.map(|(name, child)| (*child, join(&path, name))));
        Some((directory, path))
    })
}

fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    [directory, b"/", name].concat()
}
