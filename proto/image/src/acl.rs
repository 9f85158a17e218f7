//! Gives a layer's files the POSIX ACLs that they get when containerd unpacks the layer.
//!
//! A new file inherits its directory's default ACL. containerd then sets the tar's attributes, and last the mode, which
//! changes three entries of the access ACL.

use std::collections::HashMap;

use crate::bootstrap::WriteError;
use crate::tree::{Node, NodeId, NodeKind, Tree};

const ACCESS: &[u8] = b"system.posix_acl_access";
const DEFAULT: &[u8] = b"system.posix_acl_default";
/// `linux/posix_acl_xattr.h`: a version, then each entry's tag, permissions and id.
const HEADER: [u8; 4] = 2u32.to_le_bytes();
const ENTRY_BYTES: usize = 8;
const OWNER: u8 = 0x01;
const GROUP: u8 = 0x04;
const MASK: u8 = 0x10;
const OTHER: u8 = 0x20;
/// Bounds the memory that one large default ACL above many files can take.
const MAX_INHERITED_BYTES: usize = 64 << 20;

impl Tree {
    /// Applies default ACLs to everything below their directories, and each mode to its access ACL.
    ///
    /// # Errors
    /// The ACLs are too large, or the result depends on which of a file's names came first in the tar, which a tree does not record.
    pub fn apply_acls(&mut self) -> Result<(), WriteError> {
        let has_acl = |node: &Node| node.xattr(ACCESS).or(node.xattr(DEFAULT)).is_some();
        if !self.nodes.iter().any(has_acl) {
            return Ok(());
        }
        let (mut open, mut seen, mut inherited) = (vec![(NodeId::ROOT, NodeId::ROOT)], HashMap::new(), 0);
        while let Some((parent, id)) = open.pop() {
            let default = self.node(parent).xattr(DEFAULT).map(<[u8]>::to_vec);
            if let Some(inherited_from) = seen.get(&id) {
                let differs = |first: NodeId| self.node(first).xattr(DEFAULT) != default.as_deref();
                if Option::is_some_and(*inherited_from, differs) {
                    let why = "it has hard links in directories with different default ACLs";
                    return Err(WriteError::Xattrs { node: id.0, why });
                }
                continue;
            }
            let inherits =
                self.node(id).xattr(ACCESS).is_none() && !matches!(self.node(id).kind, NodeKind::Symlink(_));
            seen.insert(id, inherits.then_some(parent));
            inherited += default.as_ref().map_or(0, Vec::len);
            if inherited > MAX_INHERITED_BYTES {
                return Err(WriteError::Xattrs {
                    node: id.0,
                    why: "a layer may inherit at most 64 MiB of ACLs",
                });
            }
            apply(self.node_mut(id), default.as_deref());
            open.extend(self.children(id).into_iter().flatten().rev().map(|(_, child)| (id, *child)));
        }
        Ok(())
    }
}

fn apply(node: &mut Node, default: Option<&[u8]>) {
    if matches!(node.kind, NodeKind::Symlink(_)) || node.is_whiteout() {
        return;
    }
    if let Some(default) = default.filter(|_| node.is_directory() && node.xattr(DEFAULT).is_none()) {
        node.set_xattr(DEFAULT, default);
    }
    let Some(mut access) = node.xattr(ACCESS).or(default).map(<[u8]>::to_vec) else { return };
    if !access.starts_with(&HEADER) {
        return;
    }
    let (entries, _) = access[HEADER.len()..].as_chunks_mut::<ENTRY_BYTES>();
    let has_mask = entries.iter().any(|entry| entry[0] == MASK);
    for entry in entries {
        let shift = match entry[0] {
            OWNER => 6,
            MASK => 3,
            OTHER => 0,
            GROUP if !has_mask => 3,
            _ => continue,
        };
        entry[2] = (node.mode >> shift & 7) as u8;
    }
    // An ACL without a mask says no more than the mode, and file systems do not store it.
    match has_mask {
        true => node.set_xattr(ACCESS, &access),
        false => node.xattrs.retain(|(name, _)| name != ACCESS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::tests::tree;

    const USER: u8 = 0x02;

    fn acl(entries: &[(u8, u8)]) -> Vec<u8> {
        let entries = entries.iter().flat_map(|&(tag, permissions)| [tag, 0, permissions, 0, 9, 0, 0, 0]);
        HEADER.into_iter().chain(entries).collect()
    }

    fn with_user(owner: u8, mask: u8, other: u8) -> Vec<u8> {
        acl(&[(OWNER, owner), (USER, 7), (GROUP, 5), (MASK, mask), (OTHER, other)])
    }

    #[test]
    fn acls_follow_the_directory_and_the_mode() {
        let mut tree = tree("d/ d/f=640 d/sub/=711 d/sub/g=604 -d/gone own=644 plain=600 none");
        let minimal = acl(&[(OWNER, 7), (GROUP, 5), (OTHER, 5)]);
        for (path, name, value) in [
            ("d", DEFAULT, with_user(7, 7, 5)),
            ("own", ACCESS, with_user(7, 7, 5)),
            ("plain", ACCESS, minimal),
        ] {
            let id = tree.lookup(path.as_bytes()).unwrap();
            tree.node_mut(id).set_xattr(name, &value);
        }
        tree.apply_acls().unwrap();
        for (path, access, default) in [
            ("d", None, Some(with_user(7, 7, 5))),
            ("d/f", Some(with_user(6, 4, 0)), None),
            ("d/sub", Some(with_user(7, 1, 1)), Some(with_user(7, 7, 5))),
            ("d/sub/g", Some(with_user(6, 0, 4)), None),
            ("d/gone", None, None),
            ("own", Some(with_user(6, 4, 4)), None),
            ("plain", None, None),
            ("none", None, None),
        ] {
            let node = tree.node(tree.lookup(path.as_bytes()).unwrap());
            assert_eq!(
                (node.xattr(ACCESS), node.xattr(DEFAULT)),
                (access.as_deref(), default.as_deref()),
                "{path}"
            );
        }
    }
}
