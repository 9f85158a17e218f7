//! Idmapped mounts: whether files of layers can be given to the users of a user namespace without a copy of them.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::num::NonZeroUsize;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::sync::Arc;

use d7y_types::ByteRange;
use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};
use rustix::pipe::{PipeFlags, pipe_with};

use crate::erofs_image::FILE_NAME;
use crate::mounts::{MountError, OverlayUpper, bind_read_only, mount_overlay, unmount_lazy};
use crate::probe::mount_probe_image;
use crate::{
    Attributes, DirectorySink, Entry, Errno, Filesystem, FuseDevice, NodeId, Privileges, ReadReply, Session,
    Start, mount_table,
};

/// The owner that root's files get in the probe. Any user that is not root will do.
const OWNER: u32 = 1;
const PLAIN_FILE: &str = "plain";

/// What [`probe_id_mapped_mounts`] found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdMappedMounts {
    Work,
    /// Why, as a sentence.
    Refused(String),
}

/// Whether overlayfs stacks idmapped layers here, found out as containerd makes them for a container with a user
/// namespace: one recursive, idmapped clone of the directory that all layers lie in, below which EROFS mounts and plain
/// directories are, and an overlay on what is in it.
///
/// `layers` is a directory on the file system where bootstraps and plain layers are, `mounts` one where layers are
/// mounted; in both the probe makes and removes a subdirectory. Needs CAP_SYS_ADMIN. An error: the probe itself could not
/// be made.
pub fn probe_id_mapped_mounts(layers: &Path, mounts: &Path) -> io::Result<IdMappedMounts> {
    let probe = Probe { layers: &layers.join("id-map-layers"), mounts: &mounts.join("id-map-mounts") };
    let result = probe.remove().and_then(|()| probe.run());
    if let Err(error) = probe.remove() {
        tracing::warn!(%error, directory = %probe.mounts.display(), "failed to clean up after the test of idmapped mounts");
    }
    result
}

/// Whether the kernel makes idmapped mounts of the FUSE mount at `fuse`, and of the directories `others` (Linux 6.12).
///
/// The kernel decides that when a FUSE mount is made, so one that an earlier release has made is refused until the next boot. If nothing
/// is mounted at `fuse`, a mount in `scratch` stands in for it. An error means that the probe itself could not be made.
pub fn probe_id_mapped_fuse(fuse: &Path, scratch: &Path, others: &[&Path]) -> io::Result<IdMappedMounts> {
    let namespace = match user_namespace() {
        Ok(namespace) => namespace,
        Err(error) => return Ok(refused("user namespaces are unavailable", &error)),
    };
    let map = |path: &Path| {
        let tree = open_tree(CWD, path, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?;
        map_ids(tree.as_fd(), namespace.as_fd())
    };
    let mapped = match mount_table::find(fuse) {
        Ok(_) => map(fuse),
        Err(_) => {
            let device = FuseDevice::mount(scratch, Privileges::Restricted).map_err(io::Error::other)?;
            let session = Session::start(device, Arc::new(NoFiles), Start::Fresh, NonZeroUsize::MIN);
            let mapped = map(scratch);
            unmount_lazy(scratch).map_err(io::Error::other)?;
            session.map_err(io::Error::other)?;
            mapped
        }
    };
    if let Err(error) = mapped {
        let what = "idmapped mounts of FUSE need Linux 6.12, and a reboot after an upgrade from d7y 0.5.0";
        return Ok(refused(what, &error));
    }
    Ok(match others.iter().find_map(|path| Some((path, map(path).err()?))) {
        Some((path, error)) => {
            refused(&format!("{} does not support idmapped mounts", path.display()), &error)
        }
        None => IdMappedMounts::Work,
    })
}

struct NoFiles;

impl Filesystem for NoFiles {
    fn lookup(&self, _: NodeId, _: &OsStr) -> Result<Option<Entry>, Errno> {
        Ok(None)
    }

    fn attributes(&self, _: NodeId) -> Result<Attributes, Errno> {
        Err(Errno::NO_ENTRY)
    }

    fn read(&self, _: NodeId, _: ByteRange, reply: ReadReply) {
        reply.error(Errno::IS_A_DIRECTORY);
    }

    fn read_directory(&self, _: NodeId, _: &mut DirectorySink<'_>) -> Result<(), Errno> {
        Ok(())
    }
}

struct Probe<'a> {
    layers: &'a Path,
    mounts: &'a Path,
}

impl Probe<'_> {
    fn run(&self) -> io::Result<IdMappedMounts> {
        let (erofs, plain) = (self.mounts.join("lowers/erofs"), self.mounts.join("lowers/plain"));
        let [source, upper, work] = ["plain", "upper", "work"].map(|name| self.layers.join(name));
        let [mapped, merged] = ["mapped", "merged"].map(|name| self.mounts.join(name));
        for directory in [&erofs, &plain, &source, &upper, &work, &mapped, &merged] {
            fs::create_dir_all(directory)?;
        }
        fs::write(source.join(PLAIN_FILE), "")?;
        chown(&upper, Some(OWNER), Some(OWNER))?;
        match mount_probe_image(self.layers, &erofs) {
            Ok(()) => {}
            Err(MountError::Image(error)) => return Err(error),
            Err(error) => return Ok(refused("this kernel does not mount EROFS from plain files", &error)),
        }
        bind_read_only(&source, &plain).map_err(io::Error::other)?;
        let namespace = match user_namespace() {
            Ok(namespace) => namespace,
            Err(error) => return Ok(refused("user namespaces are unavailable", &error)),
        };
        if let Err(error) = mount_id_mapped(&self.mounts.join("lowers"), &mapped, namespace.as_fd()) {
            let what = "this kernel does not support idmapped mounts of EROFS or of this file system";
            return Ok(refused(what, &error));
        }
        let lowers = [mapped.join("erofs"), mapped.join("plain")];
        let writable = OverlayUpper { upper: &upper, work: &work };
        match mount_overlay(&[&lowers[0], &lowers[1]], Some(writable), &merged) {
            Ok(()) => found(&merged),
            Err(MountError::Mount { source, .. }) => {
                Ok(refused("overlayfs does not support idmapped layers", &source))
            }
            Err(error) => Err(io::Error::other(error)),
        }
    }

    fn remove(&self) -> io::Result<()> {
        for name in ["merged", "mapped", "lowers/plain", "lowers/erofs"] {
            unmount_lazy(&self.mounts.join(name)).map_err(io::Error::other)?;
        }
        for directory in [self.mounts, self.layers] {
            match fs::remove_dir_all(directory) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}

fn found(merged: &Path) -> io::Result<IdMappedMounts> {
    for name in [FILE_NAME, PLAIN_FILE] {
        let owner = fs::metadata(merged.join(name))?;
        if (owner.uid(), owner.gid()) != (OWNER, OWNER) {
            return Ok(IdMappedMounts::Refused(
                "overlayfs does not preserve the owners of idmapped mounts".into(),
            ));
        }
    }
    Ok(IdMappedMounts::Work)
}

fn refused(what: &str, error: &dyn std::fmt::Display) -> IdMappedMounts {
    IdMappedMounts::Refused(format!("{what}: {error}"))
}

/// Clones the tree of mounts at `source` to `target`, its files owned as `namespace` maps them.
fn mount_id_mapped(source: &Path, target: &Path, namespace: BorrowedFd<'_>) -> io::Result<()> {
    let flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    let tree = open_tree(CWD, source, flags)?;
    map_ids(tree.as_fd(), namespace)?;
    Ok(move_mount(tree, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
}

#[allow(unsafe_code, reason = "no crate wraps mount_setattr")]
fn map_ids(tree: BorrowedFd<'_>, namespace: BorrowedFd<'_>) -> io::Result<()> {
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_IDMAP | libc::MOUNT_ATTR_RDONLY,
        attr_clr: 0,
        propagation: libc::MS_PRIVATE,
        userns_fd: namespace.as_raw_fd() as u64,
    };
    let bytes = size_of_val(&attributes);
    // SAFETY: the path is a C string, and `attributes` is read for as many bytes as are said to be there; both, and the
    // two descriptors, live until the call has returned. The kernel writes nothing.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | libc::AT_RECURSIVE,
            &raw const attributes,
            bytes,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// A user namespace whose root is [`OWNER`]. It needs a process in it until it is open, and only a process of one thread may
/// enter a new one.
fn user_namespace() -> io::Result<OwnedFd> {
    let (entered, says_entered) = pipe_with(PipeFlags::CLOEXEC)?;
    let (goes_on, lets_go) = pipe_with(PipeFlags::CLOEXEC)?;
    let child = fork_into_user_namespace([&goes_on, &lets_go], &says_entered)?;
    drop(says_entered);
    let opened = (|| {
        File::from(entered).read_exact(&mut [0])?;
        let process = Path::new("/proc").join(child.to_string());
        for map in ["uid_map", "gid_map"] {
            fs::write(process.join(map), format!("0 {OWNER} 1"))?;
        }
        Ok(File::open(process.join("ns/user"))?.into())
    })();
    drop(lets_go);
    let _ = nix::sys::wait::waitpid(child, None);
    opened
}

/// The child enters a user namespace, says so, and ends when `hold` does: at the latest with this process.
#[allow(unsafe_code, reason = "neither std nor nix forks without exec in safe code")]
fn fork_into_user_namespace(hold: [&OwnedFd; 2], says_entered: &OwnedFd) -> io::Result<nix::unistd::Pid> {
    let [goes_on, lets_go] = hold;
    // SAFETY: after a fork of a process of many threads the child may only call what is safe in signal handlers: it makes
    // plain system calls on descriptors that are open, touches no lock and no heap, and never returns from the block.
    unsafe {
        match libc::fork() {
            -1 => Err(io::Error::last_os_error()),
            0 => {
                libc::close(lets_go.as_raw_fd());
                if libc::unshare(libc::CLONE_NEWUSER) == 0 {
                    libc::write(says_entered.as_raw_fd(), c"y".as_ptr().cast(), 1);
                    libc::close(says_entered.as_raw_fd());
                    let mut byte = 0_u8;
                    libc::read(goes_on.as_raw_fd(), (&raw mut byte).cast(), 1);
                }
                libc::_exit(0)
            }
            child => Ok(nix::unistd::Pid::from_raw(child)),
        }
    }
}
