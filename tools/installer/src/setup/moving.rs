//! Moves the peer's store or the snapshotter's root to another directory.
//!
//! A [`Move`] copies the data, and deletes the original only after the daemon's configuration names the copy. The store is copied while
//! the peer runs, and then again in part while it is stopped. Running containers write to the snapshotter's root, so that one moves at
//! the next boot, in [`UNIT`].

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, Result, bail, ensure};
use d7y_fuse::mounts;
use walkdir::WalkDir;

use super::directories::{self, Data, Directories, Directory};
use super::files::{Content, Edit, Journal, count_overlays, remove_tree};
use super::paths::{UNIT_DIRECTORY, below};
use super::report::Report;
use super::{settings, space};

pub const UNIT: &str = "d7y-move.service";
/// Marks a copy until its move is finished. It is empty during the copy, and then names the original [`Directory`].
const MARKER: &str = ".d7y-moving";
/// Where fsck puts the files that it recovers. Each ext4 file system has this directory at its top.
const RECOVERED: &str = "lost+found";
/// A write through a memory mapping may not change a file's times, so files below this size are always copied again.
const SMALL_BYTES: u64 = 64 << 10;
/// File times come from a coarser clock than the system's.
const CLOCK_MARGIN_SECONDS: u64 = 2;

#[derive(Debug)]
pub struct Move {
    root: PathBuf,
    /// As the host's configuration names it. `from` and `to` include `root`.
    original: Directory,
    from: PathBuf,
    to: PathBuf,
    /// `to` existed before the move, as a prepared directory, link or mount point does.
    is_prepared: bool,
}

impl Move {
    /// Fails if the move could lose data or fill a disk.
    pub fn new(data: Data, root: &Path, from: &Directory, to: &Path) -> Result<Self> {
        let this = Self::unchecked(root, from.clone(), to);
        this.check(data).with_context(|| format!("cannot {this}"))?;
        Ok(this)
    }

    /// The move to the `current` directory, if a killed run has completed the copy but did not call [`Self::finish`].
    pub fn interrupted(root: &Path, current: &Path) -> Option<Self> {
        let marker = fs::read(below(root, current).join(MARKER)).ok()?;
        let mut this = Self::unchecked(root, serde_json::from_slice(&marker).ok()?, current);
        // The original may have been put to another use since.
        this.original.is_own &= has_data(&this.from);
        (!overlap(&this.from, &this.to)).then_some(this)
    }

    /// Whether finishing the move would delete `directory`, which includes the root.
    pub fn deletes(&self, directory: &Path) -> bool {
        self.original.is_own && resolve(directory).starts_with(resolve(&self.from))
    }

    /// Copies all data. `stop` is called before the last pass, and must end all writes to it.
    pub fn copy(&self, stop: impl FnOnce() -> Result<()>) -> Result<()> {
        let copied = || {
            self.discard()?;
            fs::create_dir_all(&self.to)?;
            File::create(self.to.join(MARKER))?;
            let began = SystemTime::UNIX_EPOCH.elapsed()?.as_secs().saturating_sub(CLOCK_MARGIN_SECONDS);
            // Files may vanish during this pass. Any other fault shows again in the last one.
            let _ = self.copy_missing();
            stop()?;
            remove_outdated(&self.from, &self.to, began.try_into()?)?;
            self.copy_missing()?;
            rustix::fs::syncfs(File::open(&self.to)?)?;
            let mut marker = File::create(self.to.join(MARKER))?;
            serde_json::to_writer(&mut marker, &self.original)?;
            anyhow::Ok(marker.sync_all()?)
        };
        copied().with_context(|| format!("cannot {self}"))
    }

    /// Removes an unfinished copy.
    pub fn discard(&self) -> Result<()> {
        if !is_copy(&self.to) {
            return Ok(());
        }
        directories::unmount_nested(&self.to)?;
        for entry in fs::read_dir(&self.to)? {
            let entry = entry?;
            match entry.file_name() {
                name if name == MARKER || name == RECOVERED => {}
                _ if entry.file_type()?.is_dir() => remove_tree(&entry.path())?,
                _ => fs::remove_file(entry.path())?,
            }
        }
        // The marker goes last, so that a run that is killed here can be repeated.
        fs::remove_file(self.to.join(MARKER))?;
        if self.is_prepared { Ok(()) } else { directories::remove(&self.to) }
    }

    /// Makes the installed configuration name the original again. A rollback does not, if the user has edited that file.
    pub fn keep_original(&self, data: Data) -> Result<()> {
        let installed = settings::installed_directory(&self.root, data);
        if installed.unwrap_or_else(|| data.default_path()) == self.original.path {
            return Ok(());
        }
        let edit = settings::with_directory(&self.root, data, &self.original.path)?;
        let (old, mut journal) = (fs::read_to_string(&edit.path)?, Journal::default());
        // The rewritten file loses its comments.
        if old.contains('#') {
            journal.apply(&Edit::new(edit.path.with_extension("yaml.old"), Content::Secret(old)))?;
        }
        journal.apply(&edit)
    }

    /// Call when the daemon uses the copy. An original that cannot be deleted is only reported.
    pub fn finish(&self, report: &mut Report) {
        let (_, from) = (fs::remove_file(self.to.join(MARKER)), &self.from);
        if !self.original.is_own || nested_mount(from).is_some() {
            report.warn(format_args!("{} is no longer used and is kept; delete it manually", from.display()));
        } else if let Err(error) = directories::remove(from) {
            report.warn(format_args!("{error:#}; it is no longer used, so delete it manually"));
        }
    }

    fn unchecked(root: &Path, original: Directory, to: &Path) -> Self {
        let (from, to) = (below(root, &original.path), below(root, to));
        Self { root: root.to_owned(), original, from, is_prepared: to.exists(), to }
    }

    fn check(&self, data: Data) -> Result<()> {
        let (from, to) = (&self.from, &self.to);
        ensure!(!overlap(from, to), "one directory contains the other");
        if let Some(nested) = nested_mount(from) {
            bail!("{} is a mount or a subvolume, which cannot be moved; remove it first", nested.display());
        }
        ensure!(is_free(to), "the new directory is not empty; choose an empty one");
        ensure!(
            data != Data::Store || !from.join("erofs").exists(),
            "containerd's erofs snapshotter refers to the files in erofs/ by their paths; \
             remove its images, turn off erofsCache and delete that subdirectory first"
        );
        space::ensure_free(to, walk(from).map(|(_, found)| found.blocks() * 512).sum())
    }

    /// cp keeps holes, hard links, whiteouts and overlayfs's extended attributes.
    fn copy_missing(&self) -> Result<()> {
        let mut cp = Command::new("cp");
        cp.args(["--archive", "--update", "--one-file-system", "--reflink=auto", "--preserve=xattr"]);
        let output = cp.arg(self.from.join(".")).arg(&self.to).output().context("cannot run cp")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}", errors.lines().next().unwrap_or("cp failed"));
        Ok(())
    }
}

impl fmt::Display for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "move {} to {}", self.from.display(), self.to.display())
    }
}

/// The files of [`UNIT`], which exist only while a move is pending. `before` is the unit that runs containerd.
pub fn unit_edits(root: &Path, program: &Path, before: &str, paths: Option<[&Path; 2]>) -> [Edit; 2] {
    let content = |text: Option<String>| text.map_or(Content::Absent, Content::Text);
    let unit = paths.map(|[from, to]| {
        format!(
            "[Unit]\nDescription=Moves the data of d7y-snapshotter before containers start\nRequiresMountsFor=\"{}\" \"{}\"\n\
             Before=d7y-snapshotter.service {before}.service\n\n[Service]\nType=oneshot\nExecStart={} setup --finish-move\n",
            from.display(),
            to.display(),
            program.display()
        )
    });
    let wanted = paths.map(|_| format!("# Written by d7y setup.\n[Unit]\nWants={UNIT}\n"));
    let units = root.join(UNIT_DIRECTORY);
    [
        Edit::new(units.join(UNIT), content(unit)),
        Edit::new(units.join("multi-user.target.d/d7y-move.conf"), content(wanted)),
    ]
}

/// Moves the snapshotter's root, if that is pending and nothing uses it. After a failure the old directory stays in use.
pub fn finish_pending(root: &Path, report: &mut Report, is_running: impl Fn() -> bool) -> Result<()> {
    let (data, mut record) = (Data::Snapshots, Directories::load(root));
    let Some(to) = record.snapshots_after_boot.take() else { return Ok(()) };
    let configured = settings::installed_directory(root, data);
    let Some(from) = record.current(data, root, configured.as_deref()) else { return Ok(()) };
    if from.path == to || count_overlays(&below(root, &from.path))? > 0 || is_running() {
        return Ok(());
    }
    let (step, mut journal) = (Move::new(data, root, &from, &to)?, Journal::default());
    report.change(&step);
    record.set(data, root, &to);
    // After a power failure between these files, the next boot copies again or finds the record complete.
    let mut edits =
        vec![data.drop_in(root, &to), settings::with_directory(root, data, &to)?, record.edit(root)?];
    edits.extend(unit_edits(root, root, "", None));
    let done = step.copy(|| Ok(())).and_then(|()| edits.iter().try_for_each(|edit| journal.apply(edit)));
    match done {
        Ok(()) => step.finish(report),
        Err(_) => report.rolled_back = journal.roll_back().and_then(|()| step.discard()).is_ok(),
    }
    done
}

/// Both daemons write this file at their first start.
pub fn has_data(directory: &Path) -> bool {
    directory.join("format").exists()
}

/// Whether the directory is the target of a move that is not finished.
pub fn is_copy(directory: &Path) -> bool {
    directory.join(MARKER).exists()
}

/// Whether one directory contains the other, also through links.
pub fn overlap(one: &Path, other: &Path) -> bool {
    let contains = |one: &Path, other: &Path| one.starts_with(other) || other.starts_with(one);
    contains(one, other) || contains(&resolve(one), &resolve(other))
}

/// Follows the links in the part of the path that exists.
fn resolve(path: &Path) -> PathBuf {
    let resolved = |known: &Path| Some(fs::canonicalize(known).ok()?.join(path.strip_prefix(known).ok()?));
    path.ancestors().find_map(resolved).unwrap_or_else(|| path.to_owned())
}

/// A mount or subvolume below the directory. The copy would skip it, and the removal of the original would empty it.
fn nested_mount(directory: &Path) -> Option<PathBuf> {
    let real = fs::canonicalize(directory).ok()?;
    // Only the mount table shows a bind mount, and only the device number shows a subvolume.
    let listed = mounts::mount_points_below(&real).unwrap_or_default();
    let listed = listed.into_iter().map(|mount| mount.path).find(|path| *path != real);
    listed.or_else(|| on_other_device(&real, fs::metadata(&real).ok()?.dev()))
}

/// A directory below `directory` that is not on `device`.
pub fn on_other_device(directory: &Path, device: u64) -> Option<PathBuf> {
    walk(directory).find(|(_, found)| found.is_dir() && found.dev() != device).map(|(path, _)| path)
}

/// Whether the directory is missing, empty, or an unfinished copy.
fn is_free(directory: &Path) -> bool {
    let is_unused = |entry: fs::DirEntry| {
        entry.file_name() == RECOVERED
            && fs::read_dir(entry.path()).is_ok_and(|mut files| files.next().is_none())
    };
    match fs::read_dir(directory) {
        Ok(entries) => is_copy(directory) || entries.flatten().all(is_unused),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Removes from `copy` all that may differ in `original`. `began` is in seconds since 1970.
fn remove_outdated(original: &Path, copy: &Path, began: i64) -> io::Result<()> {
    let (top, mut pending) = (copy, vec![(original.to_owned(), copy.to_owned())]);
    while let Some((original, copy)) = pending.pop() {
        let is_top = copy == top;
        for entry in fs::read_dir(copy)? {
            let entry = entry?;
            let (ours, source) = (entry.metadata()?, original.join(entry.file_name()));
            let theirs = fs::symlink_metadata(&source).ok();
            let is_current = |theirs: &fs::Metadata| {
                theirs.ctime() < began && theirs.len() == ours.len() && theirs.len() >= SMALL_BYTES
            };
            match theirs {
                _ if entry.file_name() == MARKER => {}
                None if is_top && entry.file_name() == RECOVERED => {}
                Some(theirs) if ours.is_dir() && theirs.is_dir() => pending.push((source, entry.path())),
                _ if ours.is_dir() => fs::remove_dir_all(entry.path())?,
                Some(theirs) if is_current(&theirs) && theirs.modified()? == ours.modified()? => {}
                _ => fs::remove_file(entry.path())?,
            }
        }
    }
    Ok(())
}

/// All readable entries below the directory. Links are not followed.
fn walk(directory: &Path) -> impl Iterator<Item = (PathBuf, fs::Metadata)> {
    let entries = WalkDir::new(directory).min_depth(1).into_iter().flatten();
    entries
        .filter_map(|entry| fs::symlink_metadata(entry.path()).ok().map(|found| (entry.into_path(), found)))
}
