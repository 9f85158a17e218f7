//! Chooses the directories of the peer's store and of the snapshotter, and tells systemd about them.
//!
//! A first setup follows containerd's disk, which is the one that was sized for images. Later runs keep each directory unless the
//! configuration names another one. [`Directories`] records where the data is, so that a change is known to be a [`Move`].

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use anyhow::{Result, ensure};
use d7y_fuse::mounts;
use serde::{Deserialize, Serialize};

use super::files::{Content, Edit};
use super::moving::{self, Move};
use super::paths::{UNIT_DIRECTORY, below};
use crate::containerd::mounts::allows_programs;
pub use crate::installed::Data;
use crate::installed::HOME;

const RECORD: &str = "var/lib/d7y/directories.json";

/// The directories that are not the default ones.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Directories {
    store: Option<Directory>,
    snapshots: Option<Directory>,
    /// Where the snapshots move at the next boot.
    pub snapshots_after_boot: Option<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Directory {
    pub path: PathBuf,
    /// False if it existed before setup chose it. Such a directory may hold other files, and is never deleted.
    pub is_own: bool,
}

impl Data {
    /// The directory in containerd's root, if the default one is on a mount that does not suit images.
    pub fn following(self, root: &Path, containerd: &Path) -> Option<PathBuf> {
        let nearest = |path: &Path| path.ancestors().find_map(|ancestor| fs::canonicalize(ancestor).ok());
        let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
        let (system, theirs) = (nearest(&root.join("var/lib"))?, fs::canonicalize(containerd).ok()?);
        let ours = nearest(&below(root, &self.default_path()))?;
        // A disk that was mounted for d7y is used.
        let is_prepared = device(&ours) != device(&system);
        let is_apart =
            device(&ours) != device(&theirs) || (!allows_programs(&ours) && allows_programs(&theirs));
        let theirs = theirs.strip_prefix(root).map_or(theirs.clone(), |inner| Path::new("/").join(inner));
        (is_apart && !is_prepared).then(|| self.in_containerd(&theirs))
    }

    /// The drop-in that makes the daemon wait for the directory's disk, and lets it write there.
    pub(super) fn drop_in(self, root: &Path, directory: &Path) -> Edit {
        let path = root.join(UNIT_DIRECTORY).join(format!("{}.service.d/d7y.conf", self.daemon()));
        let shown = directory.display();
        let mut text = format!(
            "# Written by d7y setup, removed by d7y uninstall.\n[Unit]\nRequiresMountsFor=\"{shown}\"\n"
        );
        // The snapshotter must not get a mount namespace. The directory is gone when a cloud has replaced a local disk.
        // Without the dash, systemd then refuses to start mkdir too.
        if self == Self::Store {
            text.push_str(&format!(
                "\n[Service]\nExecStartPre=+/bin/mkdir -p -m 700 \"{shown}\"\nReadWritePaths=\"-{shown}\"\n"
            ));
        }
        let content = if directory == self.default_path() { Content::Absent } else { Content::Text(text) };
        Edit::new(path, content).read_by(self.daemon())
    }
}

impl Directories {
    /// Without a readable record, the daemons' configuration files and the default paths still lead to the data.
    pub fn load(root: &Path) -> Self {
        let bytes = fs::read(root.join(RECORD)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    pub fn recorded(&self, data: Data) -> Option<&Directory> {
        match data {
            Data::Store => self.store.as_ref(),
            Data::Snapshots => self.snapshots.as_ref(),
        }
    }

    /// The directory that holds the data now. `configured` is from the installed configuration file.
    pub fn current(&self, data: Data, root: &Path, configured: Option<&Path>) -> Option<Directory> {
        let default = data.default_path();
        let is_copy = |path: &Path| moving::is_copy(&below(root, path));
        let mut unrecorded = [configured.unwrap_or(&default), &default];
        // The daemons ignore the record, so the default directory is in use if the user has deleted the key.
        let in_use = (unrecorded[0] == default && !is_copy(&default)).then_some(default.as_path());
        // The user may have named the new store in the file, and its copy may have been interrupted.
        unrecorded.sort_by_key(|path| data == Data::Store && is_copy(path));
        let directory = |path: &Path| Directory { is_own: is_below_home(path), path: path.to_owned() };
        let known = in_use.map(directory).into_iter().chain(self.recorded(data).cloned());
        let mut candidates = known.chain(unrecorded.map(directory));
        candidates.find(|directory| moving::has_data(&below(root, &directory.path)))
    }

    /// Records that the data is in `path` from now on.
    pub fn set(&mut self, data: Data, root: &Path, path: &Path) {
        let known = self.recorded(data).filter(|known| known.path == path).map(|known| known.is_own);
        let is_missing = || below(root, path).try_exists().is_ok_and(|exists| !exists);
        let is_new = || !climbs(path) && !Path::new(HOME).starts_with(path) && is_missing();
        let is_own = known.unwrap_or_else(|| is_below_home(path) || is_new());
        let directory = (path != data.default_path()).then(|| Directory { path: path.to_owned(), is_own });
        match data {
            Data::Store => self.store = directory,
            Data::Snapshots => self.snapshots = directory,
        }
    }

    pub fn edit(&self, root: &Path) -> Result<Edit> {
        let content = match *self == Self::default() {
            true => Content::Absent,
            false => Content::Text(serde_json::to_string_pretty(self)? + "\n"),
        };
        Ok(Edit::new(root.join(RECORD), content))
    }
}

/// Checks the `wanted` directory, and returns the move that leads there from the `current` one.
pub fn move_to(data: Data, root: &Path, current: Option<Directory>, wanted: &Path) -> Result<Option<Move>> {
    let is_plain =
        |text: &str| !text.contains(|letter: char| letter.is_control() || "\"'\\$%".contains(letter));
    ensure!(
        wanted.is_absolute() && wanted.parent().is_some() && wanted.to_str().is_some_and(is_plain),
        "{} must be an absolute path below /, without quotes, backslashes, $ or %",
        data.key().join(".")
    );
    let real = |path: &Path| fs::canonicalize(below(root, path)).ok();
    let current = current.filter(|current| real(&current.path) != real(wanted));
    ensure!(current.is_none() || !climbs(wanted), "{} must not contain ..", data.key().join("."));
    current.map(|from| Move::new(data, root, &from, wanted)).transpose()
}

/// Also removes the parent that setup has made in containerd's root.
pub fn remove(directory: &Path) -> Result<()> {
    super::files::remove_tree(directory)?;
    // It fails while the other daemon's directory is there.
    let _ = directory.parent().filter(|parent| parent.ends_with("d7y")).map(fs::remove_dir);
    Ok(())
}

/// Unmounts all below the directory, so that its removal empties no other file system. A mount on the directory itself stays.
pub fn unmount_nested(directory: &Path) -> Result<()> {
    let Ok(real) = fs::canonicalize(directory) else { return Ok(()) };
    for mount in mounts::mount_points_below(&real)?.into_iter().filter(|mount| mount.path != real) {
        mounts::unmount_lazy(&mount.path)?;
    }
    Ok(())
}

fn is_below_home(path: &Path) -> bool {
    !climbs(path) && path.parent().is_some_and(|parent| parent.starts_with(HOME))
}

/// Such a path can seem missing, or below [`HOME`], and still lead to a directory with other files.
fn climbs(path: &Path) -> bool {
    path.components().any(|part| part == Component::ParentDir)
}
