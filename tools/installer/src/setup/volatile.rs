//! Brings d7y back on a host that loses /etc at each boot, as Container-Optimized OS does.
//!
//! Such a host boots without d7y, and its lazily pulled images cannot start until `d7y setup` has run again. So /etc/d7y has a copy in
//! /var, and the node agent's image is kept in overlayfs too. The agent then starts by itself, and runs `d7y setup --resume`.

use std::fs;
use std::io;
use std::path::Path;

use anyhow::{Context, Result};

use super::files::remove_tree;
use super::paths::UNIT_DIRECTORY;
use crate::containerd::loses_etc;

const SETTINGS: &str = "etc/d7y";
/// Relative to the root directory. It exists only on hosts that need it.
pub const SAVED_SETTINGS: &str = "var/lib/d7y/etc";

pub fn save(root: &Path) -> Result<()> {
    if !loses_etc(root) {
        return Ok(());
    }
    copy(&root.join(SETTINGS), &root.join(SAVED_SETTINGS))
        .with_context(|| format!("cannot save /{SETTINGS} in /{SAVED_SETTINGS} for the next boot"))
}

/// Restores the settings if a boot has removed them. Returns whether the units are still missing after such a boot.
pub fn restore(root: &Path) -> Result<bool> {
    if !root.join(SAVED_SETTINGS).exists() {
        return Ok(false);
    }
    if !root.join(SETTINGS).exists() {
        copy(&root.join(SAVED_SETTINGS), &root.join(SETTINGS))
            .with_context(|| format!("cannot restore /{SETTINGS} from /{SAVED_SETTINGS}"))?;
    }
    Ok(!root.join(UNIT_DIRECTORY).join("d7y-peer.service").exists())
}

/// After this, a boot leaves d7y off.
pub fn forget(root: &Path) -> Result<()> {
    remove_tree(&root.join(SAVED_SETTINGS))
}

/// Replaces `to` in one step.
fn copy(from: &Path, to: &Path) -> Result<()> {
    let new = to.with_extension("new");
    remove_tree(&new)?;
    copy_tree(from, &new)?;
    let flags =
        if to.exists() { rustix::fs::RenameFlags::EXCHANGE } else { rustix::fs::RenameFlags::empty() };
    rustix::fs::renameat_with(rustix::fs::CWD, &new, rustix::fs::CWD, to, flags)?;
    remove_tree(&new)
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
        fs::set_permissions(to, fs::metadata(from)?.permissions())?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_tree(&from.join(&name), &to.join(&name))?;
        }
    } else {
        fs::copy(from, to)?;
    }
    fs::File::open(to)?.sync_all()
}
