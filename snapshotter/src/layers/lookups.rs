//! Looks up names in a starting container's root file system before the container does (`docs/adr/0054`).
//!
//! With the FUSE driver, each new overlay asks for an extended attribute of every file that it looks up, and the kernel caches none.
//! The container waits for each reply, and each request wakes an idle core. In a burst, the requests are much cheaper.
//! As in [`page_cache`](super::page_cache), a child process makes the calls.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use d7y_fuse::mounts::mount_points_below;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, ResolveFlags, openat2, statat};
use rustix::mount::{OpenTreeFlags, open_tree};

/// The name under which the snapshotter's program runs [`serve`].
pub const CHILD_NAME: &str = "d7y-lookups";
/// The wait for containerd's mount. A container may be created long before it is started.
const MOUNT_DEADLINE: Duration = Duration::from_secs(5);
/// The time limit of the lookups, and the names between two checks of it. The child keeps the overlay alive even if the container has exited.
const LONGEST: Duration = Duration::from_secs(1);
const CHECK_EVERY: usize = 256;
/// Each name takes kernel memory until the container ends or the kernel reclaims it.
const MAX_NAMES: usize = 32_768;

/// In the background, waits for the overlay that has `upper` and looks up the entries of these directories, which are relative to its root.
pub fn start(upper: PathBuf, directories: Vec<PathBuf>) {
    let report =
        |error: io::Error| tracing::info!(%error, "failed to look up a container's files in advance");
    let work = move || look_up(&upper, &directories).unwrap_or_else(report);
    std::thread::Builder::new().name("lookups".into()).spawn(work).map_or_else(report, drop);
}

fn look_up(upper: &Path, directories: &[PathBuf]) -> io::Result<()> {
    let Some(root) = wait_for_root(upper)? else { return Ok(()) };
    let list: Vec<&[u8]> =
        directories.iter().flat_map(|path| [b"./", path.as_os_str().as_bytes(), b"\0"]).collect();
    let mut command = Command::new("/proc/self/exe");
    let mut child = command.arg0(CHILD_NAME).arg(root).stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    // The status tells whether the child has failed.
    let _ = child.stdin.take().expect("it is piped").write_all(&list.concat());
    let status = child.wait()?;
    if !status.success() {
        return Err(io::Error::other(format!("{CHILD_NAME} ended with {status}")));
    }
    tracing::debug!(directories = directories.len(), "looked up a container's files in advance");
    Ok(())
}

/// containerd mounts a task's root at `…/rootfs`. Its other mounts of the snapshot are temporary.
fn wait_for_root(upper: &Path) -> io::Result<Option<PathBuf>> {
    let (table, deadline) = (File::open("/proc/self/mountinfo")?, Instant::now() + MOUNT_DEADLINE);
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        let mounts = mount_points_below(Path::new("/")).map_err(io::Error::other)?.into_iter();
        let mut roots = mounts.filter(|mount| mount.path.ends_with("rootfs"));
        if let Some(root) = roots.find(|mount| mount.stacked.iter().any(|directory| directory == upper)) {
            return Ok(Some(root.path));
        }
        let left = Timespec::try_from(left).map_err(io::Error::other)?;
        rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&table, PollFlags::PRI)], Some(&left)))?;
    }
    Ok(None)
}

/// The child's work.
pub fn serve(root: &Path, input: impl BufRead) -> io::Result<()> {
    let directories = input.split(0).collect::<io::Result<Vec<_>>>()?;
    // A copy of the mount shares its caches, has no mounts below it, and does not make containerd's unmount fail.
    let root = open_tree(CWD, root, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?;
    let deadline = Instant::now() + LONGEST;
    let mut turns = (1..=MAX_NAMES).take_while(|turn| turn % CHECK_EVERY != 0 || Instant::now() < deadline);
    for path in directories {
        // A higher layer or the container may have removed the directory.
        let Ok(directory) = open_directory(&root, OsStr::from_bytes(&path)) else { continue };
        for entry in Dir::read_from(&directory)?.map_while(Result::ok) {
            if turns.next().is_none() {
                return Ok(());
            }
            let _ = statat(&directory, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW);
        }
    }
    Ok(())
}

/// The container controls the tree, so no link is followed.
fn open_directory(root: &OwnedFd, path: &OsStr) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOATIME | OFlags::CLOEXEC;
    openat2(root, path, flags, Mode::empty(), ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use rustix::io::Errno;

    use super::*;

    #[test]
    fn no_directory_is_opened_through_a_link_or_outside_the_root() {
        let outside = tempfile::tempdir().unwrap();
        let root = outside.path().join("root");
        std::fs::create_dir_all(root.join("usr/lib")).unwrap();
        symlink("usr", root.join("inner")).unwrap();
        symlink(outside.path(), root.join("outer")).unwrap();
        let root = OwnedFd::from(File::open(root).unwrap());
        for (path, expected) in [
            ("./", None),
            ("./usr/lib", None),
            ("./inner/lib", Some(Errno::LOOP)),
            ("./outer", Some(Errno::LOOP)),
            ("./..", Some(Errno::XDEV)),
            ("/", Some(Errno::XDEV)),
        ] {
            assert_eq!(open_directory(&root, path.as_ref()).err(), expected, "{path}");
        }
    }
}
