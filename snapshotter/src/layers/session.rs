use std::io;
use std::num::NonZeroUsize;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use d7y_fuse::mounts::{self, IdMappedMounts, MountPoint};
use d7y_fuse::{Filesystem, FuseDevice, Privileges, Session, Start};
use d7y_peer_client::LocalClient;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::config::DriverChoice;
use crate::layers::driver::Driver;
use crate::place::Place;

/// The name under which the FUSE descriptor is parked with the peer, and kept by the service manager.
pub const FUSE_DESCRIPTOR: &str = "fuse";
/// How long a start waits for the peer to hand over the descriptor of a mount that is there. A peer that does not
/// run has no descriptor: then the mount is dead.
const HAND_OVER_DEADLINE: Duration = Duration::from_secs(10);
/// Serving threads: a hit costs one `pread`, misses occupy none.
const MAX_THREADS: usize = 4;
const DEVICES_FILE_SYSTEM: &str = "fuse.d7y-devices";
const TREE_FILE_SYSTEM: &str = "fuse.d7y-tree";

/// The FUSE mount's connection: one that outlived an earlier snapshotter, or none yet.
pub struct Connection {
    live: Option<FuseDevice>,
    driver: Driver,
}

impl Connection {
    /// Takes the live connection, from the service manager (`inherited`) or else from the peer; clears away a dead one
    /// and everything that stood on it. Until then nobody serves the mount: only the mount table may be looked at, never
    /// its directory.
    pub async fn find(
        inherited: Vec<(String, OwnedFd)>,
        peer: &LocalClient,
        place: &Place,
        choice: DriverChoice,
    ) -> Result<Self> {
        let fuse = place.fuse();
        let mut found = mounts::mount_points_below(&fuse)?.into_iter();
        if let Some(mount) = found.find(|mount| mount.file_system.starts_with("fuse"))
            && [DEVICES_FILE_SYSTEM, TREE_FILE_SYSTEM].contains(&mount.file_system.as_str())
            && let Some(device) = take(inherited, peer, &mount).await
        {
            tracing::info!("taking over the mounts of the previous snapshotter");
            let driver = Driver::choose(choice, place, true).await?;
            return Ok(Self { live: Some(device), driver });
        }
        clear(place)?;
        std::fs::create_dir_all(&fuse).context("cannot make the FUSE mount's directory")?;
        Ok(Self { live: None, driver: Driver::choose(choice, place, false).await? })
    }

    /// The driver of new mounts.
    pub fn driver(&self) -> Driver {
        self.driver
    }

    pub fn is_live(&self) -> bool {
        self.live.is_some()
    }

    /// Serves the connection, mounting it first when there is none.
    pub fn serve(self, place: &Place, filesystem: Arc<dyn Filesystem>) -> Result<Session> {
        let privileges = match self.driver {
            Driver::Erofs => Privileges::Restricted,
            Driver::Fuse => Privileges::Container,
        };
        let (device, start) = match self.live {
            Some(device) => (device, Start::Attached),
            None => (FuseDevice::mount(&place.fuse(), privileges)?, Start::Fresh),
        };
        let threads = std::thread::available_parallelism().map_or(2, NonZeroUsize::get).clamp(2, MAX_THREADS);
        let threads = NonZeroUsize::new(threads).unwrap_or(NonZeroUsize::MIN);
        let session = Session::start(device.with_ledger(place.requests()), filesystem, start, threads)?;
        if let Err(error) = mounts::set_read_ahead_kb(&place.fuse(), mounts::LAZY_READ_AHEAD_KB) {
            tracing::warn!(%error, "failed to set the read-ahead; containers may fetch more data than they need");
        }
        Ok(session)
    }
}

/// Closes a file of the FUSE mount while it is served. The answer to the first FLUSH, "no such call", ends all
/// flushing on the connection. Otherwise every close while no snapshotter runs would wait for the next one: that of a
/// process that is killed unkillably, that of a fork before exec with a lock held that `ps` needs.
pub(super) fn switch_flush_off(served: &Path) -> io::Result<()> {
    std::fs::File::open(served).map(drop)
}

/// The service manager has it at once; only when it has none the peer, which may be starting too, is waited for.
async fn take(
    inherited: Vec<(String, OwnedFd)>,
    peer: &LocalClient,
    mount: &MountPoint,
) -> Option<FuseDevice> {
    let usable = |descriptor: &OwnedFd| is_connected(descriptor) && may_serve(descriptor, mount);
    let named = inherited.into_iter().filter(|(name, _)| name == FUSE_DESCRIPTOR);
    let kept = named.map(|(_, descriptor)| descriptor).find(usable);
    let descriptor = match kept {
        Some(descriptor) => Some(descriptor),
        None => take_from_peer(peer).await.filter(usable),
    };
    let device = descriptor.and_then(|descriptor| FuseDevice::from_fd(descriptor).ok());
    if device.is_none() {
        tracing::warn!("found no live FUSE descriptor; containers on the existing mounts lose their files");
    }
    device
}

async fn take_from_peer(peer: &LocalClient) -> Option<OwnedFd> {
    peer.take_descriptor(FUSE_DESCRIPTOR, HAND_OVER_DEADLINE).await.unwrap_or_else(|error| {
        let error = &error as &dyn std::error::Error;
        tracing::warn!(error, "failed to get the FUSE descriptor that d7y-peer holds to keep mounts alive");
        None
    })
}

/// Whether the descriptor may be of this mount: newer kernels tell a connection's number, the mount's minor one.
fn may_serve(descriptor: &OwnedFd, mount: &MountPoint) -> bool {
    let info = format!("/proc/self/fdinfo/{}", descriptor.as_raw_fd());
    let info = std::fs::read_to_string(info).unwrap_or_default();
    let number = info.lines().find_map(|line| line.strip_prefix("fuse_connection:"));
    number.is_none_or(|number| number.trim().parse() == Ok(mount.device.1))
}

/// An ended connection polls as an error (`fuse_dev_poll`).
fn is_connected(descriptor: &OwnedFd) -> bool {
    let mut polled = [PollFd::new(descriptor, PollFlags::IN)];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut polled, Some(&now)).is_ok() && !polled[0].revents().contains(PollFlags::ERR)
}

/// Leaves the overlays of guests to `container::orphans::kill_containers`, because those on complete layers still work.
fn clear(place: &Place) -> Result<()> {
    for directory in [place.disk_mount_points(), place.mount_points(), place.fuse()] {
        for mount in mounts::mount_points_below(&directory)? {
            tracing::info!(path = %mount.path.display(), "unmounting a leftover mount of the previous snapshotter");
            mounts::unmount_lazy(&mount.path)?;
        }
    }
    Ok(())
}

/// Whether containers with user namespaces can stand on layers of this driver. The FUSE mount must be served.
pub async fn id_mapped_mounts(driver: Driver, place: &Place) -> IdMappedMounts {
    let place = place.clone();
    let probe = move || match driver {
        Driver::Erofs => mounts::probe_id_mapped_mounts(place.root(), place.run()),
        Driver::Fuse => {
            mounts::probe_id_mapped_fuse(&place.fuse(), &place.fuse(), &[place.root(), place.run()])
        }
    };
    let probed = tokio::task::spawn_blocking(probe).await;
    match probed.unwrap_or_else(|error| Err(io::Error::other(error))) {
        Ok(found) => found,
        // On a full disk nothing can be tried, and the answer would stand until the next start.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => IdMappedMounts::Work,
        Err(error) => IdMappedMounts::Refused(format!("failed to test idmapped mounts: {error}")),
    }
}
