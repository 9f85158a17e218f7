use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use d7y_fuse::mounts::{MountError, bind_read_only, mount_empty};
use parking_lot::Mutex;

use crate::meta::SnapshotId;

/// Inside the FUSE mount: the directory of the blobs that containerd's content store links to.
pub const BLOBS: &str = "b";

/// The number of a mounted layer: the name of its device file, its mount point and its bootstrap, and its FUSE node
/// id. Never used for two different layers until the next boot, so that the kernel cannot take one layer for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MountId(pub u32);

impl std::fmt::Display for MountId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// The extension of a file while [`write_whole`] writes it.
const PARTIAL: &str = "partial";

/// Where the snapshotter keeps things.
///
/// | Path | Content |
/// |---|---|
/// | `<root>/snapshots.redb` | metadata |
/// | `<root>/rows` | each of its rows once more |
/// | `<root>/s/<snapshot id>/{fs,work}` | ordinary snapshots |
/// | `<root>/s/<snapshot id>/kept` | says that nobody knows whose the snapshot is, and that it is kept |
/// | `<root>/s/<snapshot id>/rwlayer.img` | the writable disk of a container in a virtual machine |
/// | `<root>/withheld/<image id>` | says that a private image's pull has not succeeded for the kubelet |
/// | `<root>/volumes/<hash>` | the version of a pod's model volume |
/// | `<root>/d/<mount id>` | metadata of merged disks |
/// | `<root>/b/<mount id>` | bootstraps of mounted layers |
/// | `<run>/fuse` | the FUSE mount |
/// | `<run>/driver` | the driver of new mounts |
/// | `<run>/empty` | an empty layer, on another file system than the snapshots |
/// | `<run>/requests` | what it was asked and has not answered, before Linux 6.9 |
/// | `<run>/l/<mount id>` | which layer that is |
/// | `<run>/m/<mount id>` | mounted layers (EROFS driver) |
/// | `<run>/m/s` | ordinary snapshots once more, read-only, where a container with a user namespace needs both |
/// | `<run>/m/t` | the FUSE driver's layers once more, for the same purpose |
/// | `<run>/d/<mount id>` | the layers and extents of a merged disk |
/// | `<run>/v/d/<mount id>` | merged disks that are mounted on the host |
/// | `<run>/g/<snapshot id>` | what a container in a virtual machine was given |
/// | `<run>/v/g/<snapshot id>` | overlays that are shared with virtual machines |
#[derive(Debug, Clone)]
pub struct Place {
    root: PathBuf,
    run: PathBuf,
}

impl Place {
    /// Makes the directories. Nobody but root may enter them: images hold programs with the set-uid bit, and files that
    /// are private inside a container and readable by a like-numbered user outside.
    pub fn create(root: &Path, run: &Path) -> io::Result<Self> {
        let place = Self { root: root.to_owned(), run: run.to_owned() };
        let of_layers =
            [place.rows(), place.snapshots(), place.bootstraps(), place.mount_points(), place.records()];
        for directory in of_layers.into_iter().chain([
            place.disk_records(),
            place.guest_records(),
            place.vm_mount_points(),
        ]) {
            std::fs::create_dir_all(&directory)?;
            std::fs::set_permissions(directory, std::fs::Permissions::from_mode(0o700))?;
        }
        std::fs::create_dir_all(place.empty())?;
        Ok(place)
    }

    /// Gives the empty layer a file system of its own, if the run directory shares that of the snapshots.
    pub fn separate_empty(&self) -> Result<(), MountError> {
        let device = |path: PathBuf| std::fs::metadata(path).map(|found| found.dev()).ok();
        if device(self.empty()) == device(self.snapshots()) { mount_empty(&self.empty()) } else { Ok(()) }
    }

    pub fn database(&self) -> PathBuf {
        self.root.join("snapshots.redb")
    }

    pub fn requests(&self) -> PathBuf {
        self.run.join("requests")
    }

    pub fn rows(&self) -> PathBuf {
        self.root.join("rows")
    }

    pub fn snapshots(&self) -> PathBuf {
        self.root.join("s")
    }

    pub fn snapshot(&self, id: SnapshotId) -> PathBuf {
        self.snapshots().join(id.to_string())
    }

    pub fn upper(&self, id: SnapshotId) -> PathBuf {
        self.snapshot(id).join("fs")
    }

    pub fn kept(&self, id: SnapshotId) -> PathBuf {
        self.snapshot(id).join("kept")
    }

    pub fn work(&self, id: SnapshotId) -> PathBuf {
        self.snapshot(id).join("work")
    }

    pub fn bootstraps(&self) -> PathBuf {
        self.root.join("b")
    }

    pub fn bootstrap(&self, id: MountId) -> PathBuf {
        self.bootstraps().join(id.to_string())
    }

    /// Exists only while the layer is being mounted.
    pub fn renumbered_bootstrap(&self, id: MountId) -> PathBuf {
        self.bootstrap(id).with_extension(PARTIAL)
    }

    /// Deletes all others: their mounts ended with the machine, and what was known of them went with the run directory.
    pub fn keep_bootstraps(&self, is_mounted: impl Fn(MountId) -> bool) {
        remove_partial_files(&self.bootstraps());
        let found = numbers_in(&self.bootstraps()).unwrap_or_default().into_iter().map(MountId);
        for id in found.filter(|id| !is_mounted(*id)) {
            let _ = std::fs::remove_file(self.bootstrap(id));
        }
    }

    /// Never there: a mount of it fails, and nobody takes an empty directory for a root file system.
    pub fn not_mounted(&self, id: SnapshotId) -> PathBuf {
        self.run.join("not-mounted").join(id.to_string())
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn run(&self) -> &Path {
        &self.run
    }

    pub fn fuse(&self) -> PathBuf {
        self.run.join("fuse")
    }

    pub fn empty(&self) -> PathBuf {
        self.run.join("empty")
    }

    pub fn records(&self) -> PathBuf {
        self.run.join("l")
    }

    pub fn mount_points(&self) -> PathBuf {
        self.run.join("m")
    }

    pub fn mount_point(&self, id: MountId) -> PathBuf {
        self.mount_points().join(id.to_string())
    }

    pub fn writable_disk(&self, id: SnapshotId) -> PathBuf {
        self.snapshot(id).join("rwlayer.img")
    }

    /// Made by the first merge, so that the first start after an upgrade needs no free space in the root directory.
    pub fn disk_heads(&self) -> PathBuf {
        self.root.join("d")
    }

    pub fn disk_head(&self, id: MountId) -> PathBuf {
        self.disk_heads().join(id.to_string())
    }

    pub fn disk_records(&self) -> PathBuf {
        self.run.join("d")
    }

    pub fn disk_record(&self, id: MountId) -> PathBuf {
        self.disk_records().join(id.to_string())
    }

    /// Apart from the layers: containerd idmaps every mount below their directory, and fails if one is an overlay.
    pub fn vm_mount_points(&self) -> PathBuf {
        self.run.join("v")
    }

    pub fn disk_mount_points(&self) -> PathBuf {
        self.vm_mount_points().join("d")
    }

    pub fn disk_mount_point(&self, id: MountId) -> PathBuf {
        self.disk_mount_points().join(id.to_string())
    }

    pub fn guest_records(&self) -> PathBuf {
        self.run.join("g")
    }

    pub fn guest_record(&self, id: SnapshotId) -> PathBuf {
        self.guest_records().join(id.to_string())
    }

    pub fn guest_mount_points(&self) -> PathBuf {
        self.vm_mount_points().join("g")
    }

    pub fn guest_mount_point(&self, id: SnapshotId) -> PathBuf {
        self.guest_mount_points().join(id.to_string())
    }

    /// Makes all layers of an idmapped snapshot lie below one directory: containerd clones the one that all have in common,
    /// with the mounts in it, and takes `/` for none.
    ///
    /// If only some layers are in `directory`, it is bound below the mount points under its own name.
    pub fn below_one_directory(
        &self,
        directory: &Path,
        lowers: Vec<PathBuf>,
    ) -> Result<Vec<PathBuf>, MountError> {
        let is_inside = |lower: &PathBuf| lower.starts_with(directory);
        if lowers.iter().all(is_inside) || !lowers.iter().any(is_inside) {
            return Ok(lowers);
        }
        let shown = self.mount_points().join(directory.file_name().unwrap_or_default());
        show(directory, &shown)?;
        let below =
            |lower: &PathBuf| lower.strip_prefix(directory).map_or(lower.clone(), |rest| shown.join(rest));
        Ok(lowers.iter().map(below).collect())
    }
}

/// The entries of a directory whose names are numbers.
pub fn numbers_in<N: FromStr>(directory: &Path) -> io::Result<Vec<N>> {
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        numbers.extend(entry?.file_name().to_str().and_then(|name| name.parse().ok()));
    }
    Ok(numbers)
}

/// Whether another file system than its parent's is mounted on a directory.
pub fn is_mount_point(directory: &Path) -> io::Result<bool> {
    Ok(std::fs::metadata(directory)?.dev() != std::fs::metadata(directory.join(".."))?.dev())
}

/// A crash leaves the whole file or none.
pub fn write_whole(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let partial = path.with_extension(PARTIAL);
    std::fs::write(&partial, bytes).and_then(|()| std::fs::rename(&partial, path)).inspect_err(|_| {
        let _ = std::fs::remove_file(&partial);
    })
}

/// For the error of a removal, which succeeds if there is nothing to remove.
pub fn unless_missing(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}

/// Deletes the files that a killed [`write_whole`] left in a directory. No write may be in progress there.
pub fn remove_partial_files(directory: &Path) {
    let paths = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    for path in paths.filter(|path| path.extension().is_some_and(|extension| extension == PARTIAL)) {
        let _ = std::fs::remove_file(path);
    }
}

/// Mounts the directory there, unless it is.
fn show(directory: &Path, target: &Path) -> Result<(), MountError> {
    static SHOWING: Mutex<()> = Mutex::new(());
    let _one_at_a_time = SHOWING.lock();
    let identity = |path: &Path| std::fs::metadata(path).map(|found| (found.dev(), found.ino()));
    let failed = |source| MountError::Mount { file_system: "bind", target: target.into(), source };
    std::fs::create_dir_all(target).map_err(failed)?;
    match identity(directory).map_err(failed)? == identity(target).map_err(failed)? {
        true => Ok(()),
        false => bind_read_only(directory, target),
    }
}
