use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, open};
use nix::mount::MsFlags;
use nix::sys::stat::Mode;

/// One connection to the kernel's FUSE: an open `/dev/fuse`, bound to a mount.
#[derive(Debug)]
pub struct FuseDevice {
    pub(crate) fd: OwnedFd,
    pub(crate) ledger: Option<PathBuf>,
    pub(crate) resends: bool,
}

/// What the mount is for; it decides what the mount lets through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Privileges {
    /// Plain files for root alone: no set-user-id, devices, execution or other users. For layer devices, which only
    /// the kernel's EROFS reads, as root. An overlay that root has mounted on top has none of these limits.
    Restricted,
    /// A root file system for containers: everything an image may hold, for all users, guarded by its permissions.
    Container,
    /// Plain files for all users: no set-user-id, no devices.
    Files,
}

impl FuseDevice {
    /// Opens `/dev/fuse` and mounts it read-only on the directory `target`. Requests wait in the kernel until a
    /// [`crate::Session`] serves the device; dropping the device (and all its duplicates) fails them.
    pub fn mount(target: &Path, privileges: Privileges) -> Result<Self, DeviceError> {
        let flags = OFlag::O_RDWR | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK;
        let fd = open("/dev/fuse", flags, Mode::empty()).map_err(|errno| DeviceError::Open(errno.into()))?;
        let (kind, flags, data) = privileges.arguments(&fd);
        nix::mount::mount(Some("d7y"), target, Some(kind), flags, Some(data.as_str()))
            .map_err(|errno| DeviceError::Mount { target: target.into(), source: errno.into() })?;
        Ok(Self { fd, ledger: None, resends: true })
    }

    /// Takes over a connection whose descriptor was parked elsewhere.
    pub fn from_fd(fd: OwnedFd) -> Result<Self, DeviceError> {
        // The serving threads wait in epoll, never in `read`, so that they can be stopped without losing a request.
        rustix::io::ioctl_fionbio(&fd, true).map_err(|errno| DeviceError::Open(errno.into()))?;
        Ok(Self { fd, ledger: None, resends: true })
    }

    /// Where what has not been answered is written down, on kernels that do not send it again (before 6.9): the next server of the
    /// connection is to name the same file.
    #[must_use]
    pub fn with_ledger(self, file: PathBuf) -> Self {
        Self { ledger: Some(file), ..self }
    }

    /// Goes without what Linux 6.9 has brought, as on an older one: for tests.
    #[doc(hidden)]
    #[must_use]
    pub fn without_resend(self) -> Self {
        Self { resends: false, ..self }
    }

    /// Another descriptor of the same connection, to be parked where it outlives this process.
    pub fn duplicate(&self) -> io::Result<OwnedFd> {
        self.fd.try_clone()
    }
}

/// Why a FUSE device is not to be had.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error("cannot open /dev/fuse")]
    Open(#[source] io::Error),
    #[error("cannot mount FUSE on {target}")]
    Mount { target: PathBuf, source: io::Error },
}

impl Privileges {
    fn arguments(self, fd: &OwnedFd) -> (&'static str, MsFlags, String) {
        let owner = format!("fd={},rootmode=40000,user_id=0,group_id=0,default_permissions", fd.as_raw_fd());
        let read_only = MsFlags::MS_RDONLY | MsFlags::MS_NOATIME;
        match self {
            Self::Restricted => {
                let restricted = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
                ("fuse.d7y-devices", read_only | restricted, owner)
            }
            Self::Files => {
                ("fuse.d7y", read_only | MsFlags::MS_NOSUID | MsFlags::MS_NODEV, owner + ",allow_other")
            }
            Self::Container => ("fuse.d7y-tree", read_only, owner + ",allow_other"),
        }
    }
}
