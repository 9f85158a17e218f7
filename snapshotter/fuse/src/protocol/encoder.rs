//! The fields of FUSE replies.

use super::{PAGE_BYTES, VALID_SECONDS};
use crate::filesystem::{Attributes, Entry, NodeId};

/// Writes fixed-size structures; the callers' arrays have the sizes of the ABI.
pub(super) struct Encoder<'a> {
    out: &'a mut [u8],
    at: usize,
}

impl<'a> Encoder<'a> {
    pub fn new(out: &'a mut [u8]) -> Self {
        Self { out, at: 0 }
    }

    pub fn bytes<const N: usize>(mut self, bytes: [u8; N]) -> Self {
        self.out[self.at..][..N].copy_from_slice(&bytes);
        self.at += N;
        self
    }

    pub fn u16(self, value: u16) -> Self {
        self.bytes(value.to_ne_bytes())
    }

    pub fn u32(self, value: u32) -> Self {
        self.bytes(value.to_ne_bytes())
    }

    pub fn i32(self, value: i32) -> Self {
        self.bytes(value.to_ne_bytes())
    }

    pub fn u64(self, value: u64) -> Self {
        self.bytes(value.to_ne_bytes())
    }

    pub fn entry(self, entry: &Entry) -> Self {
        self.u64(entry.node.0)
            .u64(0) // generation: node ids are never reused for something else
            .u64(VALID_SECONDS)
            .u64(VALID_SECONDS)
            .u64(0) // nanoseconds of both
            .attributes(entry.node, &entry.attributes)
    }

    /// `fuse_attr`. The inode number is the node id.
    pub fn attributes(self, node: NodeId, attributes: &Attributes) -> Self {
        let modified = attributes.modified;
        self.u64(node.0)
            .u64(attributes.size)
            .u64(attributes.size.div_ceil(512))
            .u64(modified.seconds as u64)
            .u64(modified.seconds as u64)
            .u64(modified.seconds as u64)
            .u32(modified.nanoseconds)
            .u32(modified.nanoseconds)
            .u32(modified.nanoseconds)
            .u32(attributes.kind.mode_bits() | u32::from(attributes.permissions & 0o7777))
            .u32(attributes.links)
            .u32(attributes.uid)
            .u32(attributes.gid)
            .u32(attributes.rdev)
            .u32(PAGE_BYTES)
            .u32(0)
    }

    /// `fuse_statx`. All four times are the modification time.
    pub fn extended_status(self, node: NodeId, attributes: &Attributes) -> Self {
        let &Attributes { modified, rdev, size, .. } = attributes;
        let counts = self
            .u32(libc::STATX_BASIC_STATS | libc::STATX_BTIME)
            .u32(PAGE_BYTES)
            .u64(0) // attributes
            .u32(attributes.links)
            .u32(attributes.uid)
            .u32(attributes.gid)
            .u16(attributes.kind.mode_bits() as u16 | attributes.permissions & 0o7777)
            .u16(0)
            .u64(node.0)
            .u64(size)
            .u64(size.div_ceil(512))
            .u64(0); // the mask of the attributes
        let times =
            (0..4).fold(counts, |out, _| out.u64(modified.seconds as u64).u32(modified.nanoseconds).u32(0));
        times.u32(rdev >> 8 & 0xfff).u32(rdev & 0xff | rdev >> 12 & !0xff)
    }
}
