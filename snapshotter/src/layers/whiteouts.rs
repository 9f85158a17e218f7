//! Whiteouts that hide nothing.
//!
//! overlayfs lists a whiteout of a directory that no layer below has, or that is opaque, and says of the name that it does
//! not exist: `ls -la`, `cp -a` and `du` fail. A view of one layer shows it as a device. In the image specification such a
//! whiteout is as good as none (layer.md, "Whiteouts").

use std::ffi::OsStr;
use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use d7y_image::{NodeId, Tree};
use rustix::fs::{CWD, FileType, Mode, XattrFlags, lgetxattr, lsetxattr, mknodat};
use rustix::io::Errno;

use crate::layers::tree::directories;

/// The directory hides what the layers below it have there.
const OPAQUE: &str = "trusted.overlay.opaque";
const OPAQUE_VALUE: u8 = b'y';
/// The directory has another name in the layers below.
const REDIRECT: &str = "trusted.overlay.redirect";

/// Takes out of a layer what would hide nothing in the layers below; true when there was any.
///
/// `lowers` are the unpacked or mounted layers below, the nearest first, down to one whose root is opaque.
pub fn drop_idle_whiteouts(tree: &mut Tree, lowers: &[PathBuf]) -> io::Result<bool> {
    let is_whiteout = |id: NodeId| tree.node(id).is_whiteout();
    if !(0..tree.node_count()).any(|n| is_whiteout(NodeId(n as u32))) {
        return Ok(false);
    }
    let mut idle = Vec::new();
    for (directory, path) in directories(tree) {
        let children = tree.children(directory).into_iter().flatten();
        let whiteouts: Vec<_> = children.filter(|(_, child)| is_whiteout(**child)).collect();
        if !whiteouts.is_empty()
            && let Some(below) = merged_below(tree, &path, lowers)?
        {
            for (name, _) in whiteouts {
                if !shows(&below, name)? {
                    idle.push((directory, name.to_vec()));
                }
            }
        }
    }
    for (directory, name) in &idle {
        tree.remove(*directory, name);
    }
    Ok(!idle.is_empty())
}

/// The directories of the layers below that overlayfs merges into the one at this path, the nearest first. None where
/// that cannot be told without going after renamed directories, which only containers leave.
fn merged_below(tree: &Tree, path: &[u8], lowers: &[PathBuf]) -> io::Result<Option<Vec<PathBuf>>> {
    let (mut at, mut merged) = (NodeId::ROOT, lowers.to_vec());
    for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
        at = tree.child(at, name).expect("the path is of this tree");
        if tree.node(at).is_opaque() {
            return Ok(Some(Vec::new()));
        }
        let mut next = Vec::new();
        for directory in merged {
            let path = directory.join(OsStr::from_bytes(name));
            match look(&path)? {
                None => continue,
                Some(found) if found.is_dir() => {}
                Some(_) => break,
            }
            if first_byte(&path, REDIRECT)?.is_some() {
                return Ok(None);
            }
            let is_last = first_byte(&path, OPAQUE)? == Some(OPAQUE_VALUE);
            next.push(path);
            if is_last {
                break;
            }
        }
        merged = next;
    }
    Ok(Some(merged))
}

/// Whether merged directories have something under a name.
fn shows(merged: &[PathBuf], name: &[u8]) -> io::Result<bool> {
    for directory in merged {
        if let Some(found) = look(&directory.join(OsStr::from_bytes(name)))? {
            return Ok(!(found.file_type().is_char_device() && found.rdev() == 0));
        }
    }
    Ok(false)
}

fn look(path: &Path) -> io::Result<Option<Metadata>> {
    match std::fs::symlink_metadata(path) {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The first byte of an attribute that has any.
fn first_byte(path: &Path, name: &str) -> io::Result<Option<u8>> {
    let mut value = [0u8; 256];
    match lgetxattr(path, name, &mut value[..]) {
        Ok(bytes) => Ok((bytes > 0).then_some(value[0])),
        Err(Errno::RANGE) => Ok(Some(0)),
        Err(Errno::NODATA | Errno::OPNOTSUPP | Errno::NOSYS) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Makes the directory `top` hide all files of the directories `below`. overlayfs ignores an opaque root, so each name needs its own mark.
pub fn hide_below(top: &Path, below: &[PathBuf]) -> io::Result<()> {
    for directory in below {
        for entry in std::fs::read_dir(directory)? {
            let path = top.join(entry?.file_name());
            match path.symlink_metadata() {
                Ok(own) if own.is_dir() => lsetxattr(&path, OPAQUE, &[OPAQUE_VALUE], XattrFlags::empty())?,
                Ok(_) => {}
                Err(_) => mknodat(CWD, &path, FileType::CharacterDevice, Mode::empty(), 0)?,
            }
        }
    }
    Ok(())
}
