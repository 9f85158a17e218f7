//! Changes to files, and a journal that takes them back.

use std::fmt;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use d7y_fuse::mounts;

use super::report::Report;
use crate::containerd::file_to_replace;

const TEXT_MODE: u32 = 0o644;
const SECRET_MODE: u32 = 0o600;
const PROGRAM_MODE: u32 = 0o755;
const DIRECTORY_MODE: u32 = 0o755;

/// The wanted state of one file.
#[derive(Debug)]
pub struct Edit {
    pub path: PathBuf,
    pub content: Content,
    /// The service that must be restarted after a change.
    pub service: Option<String>,
}

#[derive(Debug)]
pub enum Content {
    /// An existing file keeps its mode.
    Text(String),
    /// Text that other users must not be able to read.
    Secret(String),
    /// A copy of this program.
    Program(PathBuf),
    /// A symbolic link to this path.
    Link(PathBuf),
    Absent,
}

impl Edit {
    pub fn new(path: impl Into<PathBuf>, content: Content) -> Self {
        Self { path: path.into(), content, service: None }
    }

    pub fn read_by(self, service: &str) -> Self {
        Self { service: Some(service.to_owned()), ..self }
    }

    /// Drops the edits that would change nothing.
    pub fn needed(edits: Vec<Self>) -> Result<Vec<Self>> {
        let mut needed = Vec::new();
        for edit in edits {
            if edit.is_needed()? {
                edit.target()?;
                needed.push(edit);
            }
        }
        Ok(needed)
    }

    /// The file that the edit replaces or removes.
    fn target(&self) -> Result<PathBuf> {
        match self.content {
            Content::Absent | Content::Link(_) => Ok(self.path.clone()),
            // This replaces a link to a program that was deleted.
            Content::Program(_) if !self.path.exists() => Ok(self.path.clone()),
            _ => file_to_replace(&self.path),
        }
    }

    fn is_needed(&self) -> Result<bool> {
        let has =
            |text: &str| Ok::<_, anyhow::Error>(digest(&self.path)? == Some(blake3::hash(text.as_bytes())));
        Ok(match &self.content {
            Content::Text(text) => !has(text)?,
            Content::Secret(text) => !has(text)? || mode(&self.path).is_some_and(|mode| mode & 0o004 != 0),
            Content::Program(source) if *source == self.path && source.exists() => false,
            Content::Program(source) => {
                let missing =
                    || format!("{} is missing; put it in the same directory as d7y", source.display());
                Some(digest(source)?.with_context(missing)?) != digest(&self.path)?
            }
            Content::Link(target) => fs::read_link(&self.path).ok().as_ref() != Some(target),
            Content::Absent => fs::symlink_metadata(&self.path).is_ok(),
        })
    }
}

impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match self.content {
            Content::Text(_) | Content::Secret(_) => "write",
            Content::Program(_) => "install",
            Content::Link(_) => "link",
            Content::Absent => "remove",
        };
        write!(f, "{verb} {}", self.path.display())
    }
}

/// Holds each replaced file open, so that it can be restored and a killed process leaves no copies behind.
#[derive(Default)]
pub struct Journal {
    files: Vec<(PathBuf, Old)>,
    directories: Vec<PathBuf>,
}

/// What a path held before an edit.
enum Old {
    Absent,
    File(File),
    /// The target of a link that the edit removed or replaced.
    Link(PathBuf),
}

impl Journal {
    pub fn apply(&mut self, edit: &Edit) -> Result<()> {
        self.write(edit, &edit.target()?).with_context(|| format!("cannot {edit}"))
    }

    /// Reports each edit before it is applied.
    pub fn apply_all(&mut self, edits: &[Edit], report: &mut Report) -> Result<()> {
        edits.iter().inspect(|edit| report.change(edit)).try_for_each(|edit| self.apply(edit))
    }

    fn write(&mut self, edit: &Edit, target: &Path) -> io::Result<()> {
        let path = &edit.path;
        let old = match fs::read_link(target) {
            Ok(link) => Old::Link(link),
            Err(_) => missing_as_none(File::open(path))?.map_or(Old::Absent, Old::File),
        };
        self.files.push((path.clone(), old));
        match &edit.content {
            Content::Text(text) => self.put(target, text.as_bytes(), mode(path).unwrap_or(TEXT_MODE)),
            Content::Secret(text) => self.put(target, text.as_bytes(), SECRET_MODE),
            Content::Program(source) => self.put(target, File::open(source)?, PROGRAM_MODE),
            Content::Link(link) => {
                missing_as_none(fs::remove_file(path))?;
                self.make_parent(path)?;
                std::os::unix::fs::symlink(link, path)
            }
            Content::Absent => {
                missing_as_none(fs::remove_file(path))?;
                let is_of_unit = |name: &str| name.ends_with(".service.d") || name.ends_with(".target.d");
                let drop_ins = path.parent().filter(|parent| is_of_unit(&parent.to_string_lossy()));
                // It fails if other drop-ins are there.
                let _ = drop_ins.map(fs::remove_dir);
                Ok(())
            }
        }
    }

    /// Excludes a file from the rollback.
    pub fn keep(&mut self, path: &Path) {
        self.files.retain(|(changed, _)| changed != path);
    }

    /// Restores as much as it can, and returns the first error.
    pub fn roll_back(&mut self) -> Result<()> {
        let mut outcome = Ok(());
        while let Some((path, old)) = self.files.pop() {
            let target = fs::canonicalize(&path).unwrap_or_else(|_| path.clone());
            let restored = match old {
                Old::File(old) => {
                    old.metadata().and_then(|meta| self.put(&target, &old, meta.mode() & 0o7777))
                }
                Old::Absent => missing_as_none(fs::remove_file(&path)).map(drop),
                Old::Link(link) => missing_as_none(fs::remove_file(&path))
                    .and_then(|_| self.make_parent(&path))
                    .and_then(|_| std::os::unix::fs::symlink(link, &path)),
            };
            outcome = outcome.and(restored.with_context(|| format!("cannot restore {}", path.display())));
        }
        while let Some(directory) = self.directories.pop() {
            let _ = fs::remove_dir(directory);
        }
        outcome
    }

    fn make_parent<'a>(&mut self, path: &'a Path) -> io::Result<&'a Path> {
        let directory = path.parent().ok_or(ErrorKind::InvalidInput)?;
        let missing: Vec<_> = directory.ancestors().take_while(|ancestor| !ancestor.exists()).collect();
        for missing in missing.into_iter().rev() {
            fs::create_dir(missing)?;
            fs::set_permissions(missing, Permissions::from_mode(DIRECTORY_MODE))?;
            self.directories.push(missing.to_owned());
        }
        Ok(directory)
    }

    /// Replaces the file in one step, so that a running program keeps its old one.
    fn put(&mut self, path: &Path, mut content: impl Read, mode: u32) -> io::Result<()> {
        let directory = self.make_parent(path)?;
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        io::copy(&mut content, file.as_file_mut())?;
        file.as_file().set_permissions(Permissions::from_mode(mode))?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        File::open(directory)?.sync_all()
    }
}

/// None if the file does not exist.
pub fn digest(path: &Path) -> Result<Option<blake3::Hash>> {
    let hashed = File::open(path).and_then(|file| Ok(blake3::Hasher::new().update_reader(file)?.finalize()));
    missing_as_none(hashed).with_context(|| format!("cannot read {}", path.display()))
}

/// Removes a directory and its content. Mount points in it are emptied and stay.
pub fn remove_tree(path: &Path) -> Result<()> {
    match missing_as_none(fs::remove_dir_all(path)) {
        Err(error) if error.kind() == ErrorKind::ResourceBusy => fs::read_dir(path)?.try_for_each(|entry| {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                remove_tree(&entry.path())
            } else {
                Ok(fs::remove_file(entry.path())?)
            }
        }),
        removed => removed.map(drop).with_context(|| format!("cannot remove {}", path.display())),
    }
}

/// Includes a mount on the directory itself.
pub fn unmount_below(directory: &Path) -> Result<()> {
    if directory.parent().is_some_and(Path::exists) {
        for mount in mounts::mount_points_below(directory)? {
            mounts::unmount_lazy(&mount.path)?;
        }
    }
    Ok(())
}

/// Counts the overlay mounts that use a directory below `root`. Each running container has one.
pub fn count_overlays(root: &Path) -> Result<usize> {
    let mut overlays = mounts::mount_points_below(Path::new("/"))?;
    overlays.retain(|mount| mount.stacked.iter().any(|directory| directory.starts_with(root)));
    Ok(overlays.len())
}

fn mode(path: &Path) -> Option<u32> {
    fs::metadata(path).ok().map(|meta| meta.mode() & 0o7777)
}

fn missing_as_none<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
