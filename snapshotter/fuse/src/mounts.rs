//! Mounts around the FUSE session: EROFS from plain files, overlays, and looking after what is mounted.
//!
//! Everything goes through `mount(2)`: `mount(8)` would put loop devices under an EROFS image file, and then
//! `device=` does not work.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno as Os;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::chdir;
use parking_lot::Mutex;

pub use crate::id_mapped::{IdMappedMounts, probe_id_mapped_fuse, probe_id_mapped_mounts};
use crate::mount_table;
pub use crate::mount_table::MountPoint;
pub use crate::probe::{FileBackedErofs, probe_file_backed_erofs};

/// Read-ahead of mounts whose data is on this machine, in KiB: with it a sequential scan sends 1 MiB reads.
pub const READ_AHEAD_KB: u32 = 1024;

/// Read-ahead of mounts whose data may have to be fetched, in KiB; the kernel's own default. A page fault reads as much
/// around it as read-ahead allows, and what is read is fetched, here and on every node that follows the access trace.
/// Each waiting reader also locks up to twice this much of its container's memory.
pub const LAZY_READ_AHEAD_KB: u32 = 128;

/// The largest page size of the supported processors, which arm64 has.
const MAX_PAGE_BYTES: u64 = 64 << 10;

/// The kernel takes one page of mount options, a NUL included.
const MAX_OPTION_BYTES: usize = 4095;

/// EROFS: a bootstrap with the metadata, and the devices that its chunks point into.
#[derive(Debug, Clone, Copy)]
pub struct ErofsSource<'a> {
    /// A whole, local image file. The kernel trusts it: it must have been built or validated by this node.
    pub bootstrap: &'a Path,
    /// External devices 1, 2, ... in the order of the bootstrap's device table; plain files.
    pub devices: &'a [&'a Path],
    pub device_reads: DeviceReads,
    pub read_ahead_kb: u32,
}

/// How EROFS reads its devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeviceReads {
    /// Through their page cache: device read-ahead spans neighbouring files, which small files gain from.
    Buffered,
    /// Without it (`directio`): no page is cached twice, which large files gain from.
    Direct,
}

/// The writable part of an overlay.
#[derive(Debug, Clone, Copy)]
pub struct OverlayUpper<'a> {
    pub upper: &'a Path,
    pub work: &'a Path,
}

/// Why a mount operation failed.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("cannot mount {file_system} on {target}")]
    Mount { file_system: &'static str, target: PathBuf, source: io::Error },
    #[error("cannot write the EROFS image that is to be mounted")]
    Image(#[source] io::Error),
    #[error("cannot unmount {target}")]
    Unmount { target: PathBuf, source: io::Error },
    /// Mount options are separated by commas and colons and cannot quote them.
    #[error("{0:?} contains a character that mount options do not allow")]
    Unspeakable(PathBuf),
    #[error("the mount options have {0} bytes; the kernel's limit is {MAX_OPTION_BYTES}")]
    OptionsTooLong(usize),
    #[error("cannot read the mount table")]
    Table(#[source] io::Error),
    #[error("cannot set the read-ahead of {0}")]
    ReadAhead(PathBuf, #[source] io::Error),
}

/// Mounts an EROFS image from plain files, read-only.
pub fn mount_erofs(source: &ErofsSource<'_>, target: &Path) -> Result<(), MountError> {
    let mut options = Options::default();
    for device in source.devices {
        options.path("device", device, b",")?;
    }
    let buffered = options.0.clone();
    if source.device_reads == DeviceReads::Direct {
        options.flag("directio");
    }
    let options = options.finish()?;
    // A file-backed EROFS names its backing device info `erofs-N` with a rising number, and nothing leads from the mount to it.
    // So one mount is made at a time, and it has the highest number. That is usually the last one's plus one.
    static LAST_NUMBER: Mutex<u64> = Mutex::new(0);
    let mut number = LAST_NUMBER.lock();
    let exists = |number| Path::new(BACKING_DEVICES).join(erofs_name(number)).exists();
    let was_free = !exists(*number + 1);
    let with = |options: &OsStr| {
        mount(Some(source.bootstrap), target, Some("erofs"), MsFlags::MS_RDONLY, Some(options))
    };
    let mounted = match with(&options) {
        // The first kernels that mount EROFS from files do not know `directio`.
        Err(Os::EINVAL) if options != buffered => with(&buffered),
        mounted => mounted,
    };
    mounted.map_err(mount_error("erofs", target))?;
    // Another process may have mounted one meanwhile.
    let first = if was_free && exists(*number + 1) { *number + 1 } else { highest_erofs_number() };
    for new in (first..).take_while(|new| *new == first || exists(*new)) {
        *number = new;
        if let Err(error) = write_read_ahead(&erofs_name(new), source.read_ahead_kb) {
            tracing::warn!(%error, target = %target.display(), "failed to set the EROFS read-ahead; using the kernel's default");
        }
    }
    Ok(())
}

/// Extends a file with EROFS metadata by a hole, to the end of a page of any size. The kernel reads metadata in whole pages, and fails
/// a read that ends early.
pub fn pad_to_pages(file: &std::fs::File) -> io::Result<()> {
    file.set_len(file.metadata()?.len().next_multiple_of(MAX_PAGE_BYTES))
}

/// Makes a mounted EROFS read its devices with [`DeviceReads::Direct`] from now on. Fails on kernels that do not know `directio`.
pub fn switch_to_direct_reads(target: &Path) -> Result<(), MountError> {
    const NONE: Option<&str> = None;
    mount(NONE, target, NONE, MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, Some("directio"))
        .map_err(mount_error("erofs", target))
}

/// Stacks `lowers`, the topmost first; read-only without an upper.
pub fn mount_overlay(
    lowers: &[&Path],
    upper: Option<OverlayUpper<'_>>,
    target: &Path,
) -> Result<(), MountError> {
    let mut options = Options::default();
    options.paths("lowerdir", lowers)?;
    if let Some(OverlayUpper { upper, work }) = upper {
        options.path("upperdir", upper, b",:\\")?;
        options.path("workdir", work, b",:\\")?;
    }
    let options = options.finish()?;
    let flags = if upper.is_some() { MsFlags::empty() } else { MsFlags::MS_RDONLY };
    mount(Some("overlay"), target, Some("overlay"), flags, Some(options.as_os_str()))
        .map_err(mount_error("overlay", target))
}

/// Stacks `lowers`, the topmost first, so that all files have one device number and distinct inode numbers.
pub fn mount_overlay_with_xino(
    lowers: &[PathBuf],
    upper: OverlayUpper<'_>,
    target: &Path,
) -> Result<(), MountError> {
    let mount_from = |base: Option<&Path>| {
        let relative = |lower| base.and_then(|base| Path::strip_prefix(lower, base).ok()).unwrap_or(lower);
        let mut options = Options::default();
        options.paths("lowerdir", &lowers.iter().map(PathBuf::as_path).map(relative).collect::<Vec<_>>())?;
        options.path("upperdir", upper.upper, b",:\\")?;
        options.path("workdir", upper.work, b",:\\")?;
        options.flag("index=off,xino=on");
        mount(Some("overlay"), target, Some("overlay"), MsFlags::empty(), Some(options.finish()?.as_os_str()))
            .map_err(mount_error("overlay", target))
    };
    let mut parents = lowers.iter().take(1).flat_map(|first| first.ancestors().skip(1));
    let common = parents.find(|parent| lowers.iter().all(|lower| lower.starts_with(parent)));
    match (mount_from(None), common) {
        // Relative paths are shorter. The thread gets its own working directory, so that the process keeps its one.
        (Err(MountError::OptionsTooLong(_)), Some(common)) => std::thread::scope(|scope| {
            let mounting = scope.spawn(|| {
                let entered = unshare(CloneFlags::CLONE_FS).and_then(|()| chdir(common));
                entered.map_err(mount_error("overlay", target)).and_then(|()| mount_from(Some(common)))
            });
            mounting.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        }),
        (mounted, _) => mounted,
    }
}

/// Mounts an empty, read-only file system.
pub fn mount_empty(target: &Path) -> Result<(), MountError> {
    mount(Some("d7y"), target, Some("tmpfs"), MsFlags::MS_RDONLY, Some("size=4k,mode=700"))
        .map_err(mount_error("tmpfs", target))
}

/// Makes `source` visible at `target`, read-only.
pub fn bind_read_only(source: &Path, target: &Path) -> Result<(), MountError> {
    bind(source, target, MsFlags::empty())
}

/// The same for a mount of data, which keeps `nosuid` and `nodev`.
pub fn bind_data(source: &Path, target: &Path) -> Result<(), MountError> {
    bind(source, target, MsFlags::MS_NOSUID | MsFlags::MS_NODEV)
}

fn bind(source: &Path, target: &Path, flags: MsFlags) -> Result<(), MountError> {
    const NONE: Option<&str> = None;
    mount(Some(source), target, NONE, MsFlags::MS_BIND, NONE).map_err(mount_error("bind", target))?;
    let flags = flags | MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
    mount(NONE, target, NONE, flags, NONE).map_err(|errno| {
        if let Err(error) = unmount_lazy(target) {
            tracing::warn!(%error, "failed to remove a writable bind mount");
        }
        mount_error("bind", target)(errno)
    })
}

/// Unmounts the topmost mount at `target`; EBUSY while it is in use. Nothing mounted there is success.
pub fn unmount(target: &Path) -> Result<(), MountError> {
    unmount_with(target, MntFlags::empty())
}

/// Takes the mount out of the tree at once; it ends when its last user does. Nothing mounted there is success.
pub fn unmount_lazy(target: &Path) -> Result<(), MountError> {
    unmount_with(target, MntFlags::MNT_DETACH)
}

fn unmount_with(target: &Path, flags: MntFlags) -> Result<(), MountError> {
    match umount2(target, flags | MntFlags::UMOUNT_NOFOLLOW) {
        Ok(()) | Err(Os::EINVAL | Os::ENOENT) => Ok(()),
        Err(errno) => Err(MountError::Unmount { target: target.into(), source: errno.into() }),
    }
}

/// Sets the read-ahead of a mount whose file system keeps its own backing device info under its device number, as FUSE
/// and block devices do. (EROFS does not: [`mount_erofs`] has set it.)
pub fn set_read_ahead_kb(mount_point: &Path, kb: u32) -> Result<(), MountError> {
    let fail = |error| MountError::ReadAhead(mount_point.into(), error);
    let (major, minor) = mount_table::find(mount_point).map_err(fail)?.device;
    write_read_ahead(OsStr::new(&format!("{major}:{minor}")), kb).map_err(fail)
}

/// The mounts at and below a directory, the latest first: the order in which they can be unmounted.
pub fn mount_points_below(directory: &Path) -> Result<Vec<MountPoint>, MountError> {
    let directory = mount_table::resolve_parent(directory).map_err(MountError::Table)?;
    let mut mounts = mount_table::read().map_err(MountError::Table)?;
    mounts.retain(|mount| mount.path.starts_with(&directory));
    mounts.reverse();
    Ok(mounts)
}

/// The directories on which the overlays of this mount namespace stand.
#[derive(Debug, Default)]
pub struct Stacked(Vec<PathBuf>);

impl Stacked {
    pub fn read() -> Result<Self, MountError> {
        let mounts = mount_table::read().map_err(MountError::Table)?;
        Ok(Self(mounts.into_iter().flat_map(|mount| mount.stacked).collect()))
    }

    /// Whether an overlay stands on this directory or on one directly in it. containerd shortens long lists of layers to
    /// paths relative to a directory that the options do not name: any that may be meant counts. For a user namespace, it puts
    /// them below a temporary directory.
    pub fn has(&self, directory: &Path) -> bool {
        let is_of = |stacked: &Path| match stacked.is_absolute() {
            true => stacked == directory || stacked.parent() == Some(directory),
            false => {
                let within = stacked.parent().filter(|parent| !parent.as_os_str().is_empty());
                directory.ends_with(stacked) || within.is_some_and(|parent| directory.ends_with(parent))
            }
        };
        self.0.iter().any(|stacked| is_of(below_id_map(stacked).unwrap_or(stacked)))
    }
}

fn below_id_map(stacked: &Path) -> Option<&Path> {
    let is_clone =
        |it: &&Path| it.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"ovl-idmapped"));
    stacked.strip_prefix(stacked.ancestors().find(is_clone)?).ok()
}

fn mount_error(file_system: &'static str, target: &Path) -> impl FnOnce(Os) -> MountError {
    move |errno| MountError::Mount { file_system, target: target.into(), source: errno.into() }
}

const BACKING_DEVICES: &str = "/sys/class/bdi";

fn erofs_name(number: u64) -> OsString {
    format!("erofs-{number}").into()
}

fn highest_erofs_number() -> u64 {
    let entries = std::fs::read_dir(BACKING_DEVICES).into_iter().flatten().flatten();
    let numbers =
        entries.filter_map(|entry| entry.file_name().to_str()?.strip_prefix("erofs-")?.parse().ok());
    numbers.max().unwrap_or_default()
}

fn write_read_ahead(backing_device: &OsStr, kb: u32) -> io::Result<()> {
    std::fs::write(Path::new(BACKING_DEVICES).join(backing_device).join("read_ahead_kb"), kb.to_string())
}

/// Mount options in the one-string form of `mount(2)`.
#[derive(Default)]
struct Options(OsString);

impl Options {
    fn flag(&mut self, option: &str) {
        if !self.0.is_empty() {
            self.0.push(",");
        }
        self.0.push(option);
    }

    fn path(&mut self, key: &str, path: &Path, separators: &[u8]) -> Result<(), MountError> {
        self.flag(key);
        self.0.push("=");
        self.push_path(path, separators)
    }

    fn paths(&mut self, key: &str, paths: &[&Path]) -> Result<(), MountError> {
        self.flag(key);
        for (number, path) in paths.iter().enumerate() {
            self.0.push(if number == 0 { "=" } else { ":" });
            self.push_path(path, b",:\\")?;
        }
        Ok(())
    }

    fn push_path(&mut self, path: &Path, separators: &[u8]) -> Result<(), MountError> {
        if path.as_os_str().as_encoded_bytes().iter().any(|byte| separators.contains(byte)) {
            return Err(MountError::Unspeakable(path.into()));
        }
        self.0.push(path);
        Ok(())
    }

    fn finish(self) -> Result<OsString, MountError> {
        if self.0.len() > MAX_OPTION_BYTES {
            return Err(MountError::OptionsTooLong(self.0.len()));
        }
        Ok(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_overlay_stands_on_is_found_however_it_is_named() {
        let stacked = Stacked(
            ["/run/m/17", "/s/4/fs", "18", "5/fs", "/c/ovl-idmapped81/19"].map(PathBuf::from).to_vec(),
        );
        for (directory, has) in [
            ("/run/m/17", true),
            ("/run/m/18", true),
            ("/run/m/19", true),
            ("/run/m/1", false),
            ("/run/m/7", false),
            ("/s/4", true),
            ("/s/5", true),
            ("/s/17", false),
            ("/s", false),
        ] {
            assert_eq!(stacked.has(Path::new(directory)), has, "{directory}");
        }
    }

    #[test]
    fn options() {
        let mut options = Options::default();
        options.path("device", Path::new("/a b"), b",").unwrap();
        options.path("device", Path::new("/c:d"), b",").unwrap();
        options.flag("directio");
        assert_eq!(options.finish().unwrap(), "device=/a b,device=/c:d,directio");

        let refused = Options::default().path("device", Path::new("/a,b"), b",");
        assert!(matches!(refused, Err(MountError::Unspeakable(_))));
        let refused = Options::default().paths("lowerdir", &[Path::new("/a"), Path::new("/b:c")]);
        assert!(matches!(refused, Err(MountError::Unspeakable(_))));
        let long = Options("x".repeat(MAX_OPTION_BYTES + 1).into());
        assert!(matches!(long.finish(), Err(MountError::OptionsTooLong(_))));
    }
}
