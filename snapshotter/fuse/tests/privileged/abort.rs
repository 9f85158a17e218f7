//! Ends a FUSE connection by force, so that no reader of a test hangs. The snapshotter's tests use this file too.

use std::io::{self, Write as _};
use std::path::Path;

use d7y_fuse::mounts::mount_points_below;
use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};

/// Fails every waiting and future request of a FUSE mount. Without fusectl it uses a forced unmount, which aborts first and may leave a
/// busy mount in place.
pub fn abort_connection(mount_point: &Path) -> io::Result<()> {
    let name = mount_point.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let path = mount_point.with_file_name(".").canonicalize()?.join(name);
    let mounts = mount_points_below(&path).map_err(io::Error::other)?;
    let topmost = mounts.into_iter().find(|mount| mount.path == path);
    let mount =
        topmost.filter(|mount| mount.file_system.starts_with("fuse")).ok_or(io::ErrorKind::InvalidInput)?;
    let control = format!("/sys/fs/fuse/connections/{}/abort", mount.device.1);
    let control = std::fs::OpenOptions::new().write(true).open(control);
    match control.and_then(|mut control| control.write_all(b"1")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => match umount2(&path, MntFlags::MNT_FORCE) {
            Ok(()) | Err(Errno::EBUSY) => Ok(()),
            Err(errno) => Err(errno.into()),
        },
        written => written,
    }
}
