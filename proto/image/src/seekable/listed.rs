//! An entry of a tar as tables of contents list it: with the fields of Go's `tar.Header`.

use serde::Deserialize;

use crate::tar::{Entry, EntryKind, MAX_PATH_BYTES};
use crate::tree::MODE_MASK;

pub(super) struct Listed<'a> {
    pub name: &'a [u8],
    pub kind: Kind,
    pub size: u64,
    pub link_name: &'a [u8],
    pub mode: u32,
    /// User and group.
    pub owner: [u32; 2],
    /// Major and minor.
    pub device: [u32; 2],
    /// RFC 3339.
    pub time: Option<&'a str>,
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

#[derive(Deserialize, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    Dir,
    Reg,
    Symlink,
    Hardlink,
    Char,
    Block,
    Fifo,
    /// A further part of the file before.
    Chunk,
}

impl Listed<'_> {
    /// As the tar has it.
    pub fn entry(self) -> Option<Entry> {
        if self.name.len().max(self.link_name.len()) > MAX_PATH_BYTES {
            return None;
        }
        let ([major, minor], link) = (self.device, self.link_name.into());
        let device =
            (major < 1 << 12 && minor < 1 << 20).then_some(minor & 0xff | major << 8 | (minor & !0xff) << 12);
        let kind = match self.kind {
            Kind::Dir => EntryKind::Directory,
            Kind::Reg => EntryKind::Regular { size: self.size },
            Kind::Symlink => EntryKind::Symlink(link),
            Kind::Hardlink => EntryKind::HardLink(link),
            Kind::Char => EntryKind::CharDevice(device?),
            Kind::Block => EntryKind::BlockDevice(device?),
            Kind::Fifo => EntryKind::Fifo,
            Kind::Chunk => return None,
        };
        let time = self.time.map(chrono::DateTime::parse_from_rfc3339).transpose().ok()?;
        // A leap second has more nanoseconds than a second.
        let mtime =
            time.map_or((0, 0), |time| (time.timestamp(), time.timestamp_subsec_nanos() % 1_000_000_000));
        let [uid, gid] = self.owner.map(|id| if id == u32::MAX { 0 } else { id });
        let mode = self.mode as u16 & MODE_MASK;
        Some(Entry { path: self.name.into(), kind, mode, uid, gid, mtime, xattrs: self.xattrs })
    }
}
