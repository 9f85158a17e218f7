use std::ffi::OsStr;
use std::fs::File;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use d7y_fuse::{
    Attributes, DirectorySink, Entry, Errno, FileKind, Filesystem, FuseDevice, NodeId, Privileges, ReadReply,
    Session, Start, Timestamp, mounts,
};
use d7y_types::ByteRange;

const NAME: &str = "device";
const FILE: NodeId = NodeId(2);

/// A disk with one file and a bad sector in it: reads of that fail with EIO, as `pread(2)` of a real one.
pub struct RottenDisk {
    mount_point: PathBuf,
    _session: Session,
}

struct OneFile {
    content: File,
    bytes: u64,
    bad: ByteRange,
}

impl RottenDisk {
    /// Shows `file` once more, in the directory `mount_point`.
    pub fn mount(mount_point: PathBuf, file: &Path, bad: ByteRange) -> Self {
        std::fs::create_dir(&mount_point).unwrap();
        let content = File::open(file).unwrap();
        let bytes = content.metadata().unwrap().len();
        let device = FuseDevice::mount(&mount_point, Privileges::Restricted).unwrap();
        let filesystem = Arc::new(OneFile { content, bytes, bad });
        let threads = NonZeroUsize::new(2).unwrap();
        let session = Session::start(device, filesystem, Start::Fresh, threads).unwrap();
        mounts::set_read_ahead_kb(&mount_point, mounts::READ_AHEAD_KB).unwrap();
        Self { mount_point, _session: session }
    }

    pub fn file(&self) -> PathBuf {
        self.mount_point.join(NAME)
    }
}

impl Drop for RottenDisk {
    fn drop(&mut self) {
        let _ = crate::abort::abort_connection(&self.mount_point);
        let _ = mounts::unmount_lazy(&self.mount_point);
    }
}

impl Filesystem for OneFile {
    fn lookup(&self, _: NodeId, name: &OsStr) -> Result<Option<Entry>, Errno> {
        let found = (name == NAME).then(|| self.attributes(FILE));
        Ok(found.transpose()?.map(|attributes| Entry { node: FILE, attributes }))
    }

    fn attributes(&self, node: NodeId) -> Result<Attributes, Errno> {
        let (kind, permissions, size) = match node {
            FILE => (FileKind::Regular, 0o400, self.bytes),
            _ => (FileKind::Directory, 0o700, 0),
        };
        let modified = Timestamp::default();
        Ok(Attributes { kind, permissions, links: 1, uid: 0, gid: 0, rdev: 0, size, modified, changed: None })
    }

    fn read(&self, _: NodeId, range: ByteRange, reply: ReadReply) {
        let end = range.end().min(self.bytes);
        if range.offset < self.bad.end() && self.bad.offset < end {
            return reply.error(Errno::IO);
        }
        drop(reply.file(&self.content, ByteRange::new(range.offset, end - range.offset)));
    }

    fn read_directory(&self, _: NodeId, _: &mut DirectorySink<'_>) -> Result<(), Errno> {
        Ok(())
    }
}
