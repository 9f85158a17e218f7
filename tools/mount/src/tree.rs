//! The directories of a mount. Node ids follow from the plan alone, and so are the same in every server: even for files, odd for directories.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::sync::Arc;

use anyhow::{Result, ensure};
use d7y_command::table::amount;
use d7y_fuse::{
    Attributes, DirectorySink, Entry, Errno, FileKind, Filesystem, NodeId, OpenReply, ReadReply, Timestamp,
};
use d7y_sources::Problem;
use d7y_types::ByteRange;
use d7y_volume::{PROGRESS_ATTRIBUTE, Reason};

use super::files::{Files, node_of};
use d7y_sources::found::Found;

const MAX_NAME_BYTES: usize = 255;

pub struct Tree {
    directories: Vec<Directory>,
    sizes: Vec<u64>,
    modes: Vec<u16>,
}

struct Directory {
    parent: NodeId,
    /// Sorted.
    entries: Vec<(OsString, NodeId)>,
}

pub struct Served {
    pub tree: Tree,
    pub files: Arc<Files>,
    /// The time of all files, in seconds since 1970: model servers load again what is newer.
    pub mounted: i64,
    /// The only user who may read.
    pub owner: Option<u32>,
}

fn kind(node: NodeId) -> FileKind {
    if node.0 % 2 == 1 { FileKind::Directory } else { FileKind::Regular }
}

/// Among the files, or among the directories.
fn number(node: NodeId) -> usize {
    (node.0.wrapping_sub(1) / 2) as usize
}

impl Tree {
    /// Of files that are sorted by path.
    pub fn new(files: &[Found]) -> Result<Self> {
        let mut directories = vec![Directory { parent: NodeId::ROOT, entries: Vec::new() }];
        for (file, Found { path, version, .. }) in files.iter().enumerate() {
            let is_name =
                |name: &OsStr| name.len() <= MAX_NAME_BYTES && !name.as_encoded_bytes().contains(&0);
            ensure!(
                path.iter().all(is_name) && version.bytes < Some(1 << 44),
                Problem::new(
                    Reason::Selection,
                    format!("{path:?} has an invalid name or is too large to mount"),
                    "--exclude it"
                )
            );
            let mut parent = NodeId::ROOT;
            for name in path.parent().into_iter().flatten() {
                let new = NodeId(directories.len() as u64 * 2 + 1);
                let entries = &mut directories[number(parent)].entries;
                if let Some((_, known)) = entries.last().filter(|(last, _)| last == name) {
                    ensure!(
                        kind(*known) == FileKind::Directory,
                        Problem::new(
                            Reason::Selection,
                            format!("{name:?} is both a file and the directory of {path:?}"),
                            &format!("leave out {path:?} with --exclude")
                        )
                    );
                    parent = *known;
                } else {
                    entries.push((name.to_owned(), new));
                    directories
                        .push(Directory { parent: std::mem::replace(&mut parent, new), entries: Vec::new() });
                }
            }
            directories[number(parent)]
                .entries
                .extend(path.file_name().map(|name| (name.to_owned(), node_of(file))));
        }
        Ok(Self {
            directories,
            modes: files.iter().map(|file| if file.is_executable { 0o755 } else { 0o644 }).collect(),
            sizes: files.iter().map(|file| file.version.bytes.unwrap_or_default()).collect(),
        })
    }

    fn directory(&self, node: NodeId) -> Result<&Directory, Errno> {
        self.directories
            .get(number(node))
            .filter(|_| kind(node) == FileKind::Directory)
            .ok_or(Errno::NOT_A_DIRECTORY)
    }

    fn size(&self, node: NodeId) -> Option<u64> {
        self.sizes.get(number(node)).copied().filter(|_| kind(node) == FileKind::Regular)
    }

    pub fn bytes(&self) -> u64 {
        self.sizes.iter().copied().fold(0, u64::saturating_add)
    }
}

impl fmt::Display for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.sizes.len() == 1 { "" } else { "s" };
        write!(f, "{} file{plural}, {}", self.sizes.len(), amount(self.bytes()))
    }
}

impl Filesystem for Served {
    fn lookup(&self, parent: NodeId, name: &OsStr) -> Result<Option<Entry>, Errno> {
        let entries = &self.tree.directory(parent)?.entries;
        let node =
            entries.binary_search_by(|(known, _)| known.as_os_str().cmp(name)).ok().map(|at| entries[at].1);
        node.map(|node| Ok(Entry { node, attributes: self.attributes(node)? })).transpose()
    }

    fn attributes(&self, node: NodeId) -> Result<Attributes, Errno> {
        // Copies keep the mode, and are to be changed and removed.
        let (permissions, size) =
            self.tree.size(node).map_or((0o755, 0), |size| (self.tree.modes[number(node)], size));
        let (permissions, uid) = self.owner.map_or((permissions, 0), |owner| (permissions & 0o700, owner));
        let modified = Timestamp { seconds: self.mounted, nanoseconds: 0 };
        Ok(Attributes {
            kind: kind(node),
            permissions,
            links: 1,
            uid,
            gid: 0,
            rdev: 0,
            size,
            modified,
            changed: None,
        })
    }

    fn passes_through(&self) -> bool {
        true
    }

    fn open(&self, node: NodeId, reply: OpenReply) {
        // The kernel opens only regular files this way.
        self.files.open(number(node), reply);
    }

    fn released(&self, node: NodeId) {
        self.files.released(number(node));
    }

    fn read(&self, node: NodeId, range: ByteRange, reply: ReadReply) {
        match self.tree.size(node).map(|size| range.length.min(size.saturating_sub(range.offset))) {
            None => reply.error(Errno::IS_A_DIRECTORY),
            Some(0) => reply.data(&[]),
            Some(length) => self.files.read(number(node), ByteRange::new(range.offset, length), reply),
        }
    }

    fn read_directory(&self, node: NodeId, sink: &mut DirectorySink<'_>) -> Result<(), Errno> {
        let Directory { parent, entries } = self.tree.directory(node)?;
        sink.fill(*parent, entries, |(name, node)| (name.as_os_str(), *node, kind(*node)));
        Ok(())
    }

    fn get_xattr(&self, node: NodeId, name: &OsStr) -> Result<Vec<u8>, Errno> {
        match self.files.is_volume() {
            false => Err(Errno::NO_SYSTEM_CALL),
            true if node != NodeId::ROOT || name != PROGRESS_ATTRIBUTE => Err(Errno::NO_DATA),
            true => serde_json::to_vec(&self.files.progress()).map_err(|_| Errno::IO),
        }
    }
}
