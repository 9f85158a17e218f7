//! The mounts of containers in virtual machines, in the three forms of [`Rootfs`]. All methods block.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;

use d7y_fuse::mounts::{self, OverlayUpper};
use d7y_proto::snapshots::Mount;
use parking_lot::Mutex;

use crate::config::Rootfs;
use crate::error::VmError;
use crate::layers::{Disk, DiskError, Disks, MountId};
use crate::meta::{Snapshot, SnapshotId};
use crate::metrics::{FallbackReason, Metrics};
use crate::place::{Place, is_mount_point};
use crate::snapshots::overlay::{Access, Stack, bind};
use crate::vm::record::GuestRecord;
use crate::vm::runtimes::VmContainer;
use crate::vm::writable;

/// The containers that have been given mounts for a virtual machine.
pub struct Guests {
    place: Place,
    disks: Arc<Disks>,
    metrics: Metrics,
    writable_bytes: u64,
    attached: Mutex<HashMap<SnapshotId, Arc<Guest>>>,
}

struct Guest {
    rootfs: Rootfs,
    /// Set for both disk forms.
    disk: Option<Arc<Disk>>,
    /// The lock is held while the container's overlay or writable disk is made, and while it is released.
    is_released: Mutex<bool>,
}

impl Guests {
    /// Takes over the records of the previous snapshotter. Also returns the guests whose disk is gone, which must be killed.
    pub fn adopt(
        place: Place,
        disks: Arc<Disks>,
        metrics: Metrics,
        writable_bytes: u64,
    ) -> (Self, Vec<(SnapshotId, GuestRecord)>) {
        let (mut attached, mut without_disk) = (HashMap::new(), Vec::new());
        for (id, record) in GuestRecord::read_all(&place) {
            let disk = record.disk.and_then(|disk| disks.get(MountId(disk)));
            if disk.is_some() == record.disk.is_some() {
                attached
                    .insert(id, Arc::new(Guest { rootfs: record.rootfs, disk, is_released: false.into() }));
            } else {
                GuestRecord::delete(&place, id);
                without_disk.push((id, record));
            }
        }
        (Self { place, disks, metrics, writable_bytes, attached: Mutex::new(attached) }, without_disk)
    }

    /// Translates the host's `stack` of an active snapshot. `is_served` tells whether one of its layers is read through FUSE.
    pub fn mounts(
        &self,
        container: VmContainer,
        row: &Snapshot,
        stack: Stack,
        is_served: bool,
    ) -> Result<Vec<Mount>, VmError> {
        let is_lazy = stack.is_lazy;
        if is_lazy && stack.id_maps.is_some() {
            return Err(VmError::UserNamespace);
        }
        let known = self.attached.lock().get(&row.id).cloned();
        // Another form would hide what the container has written.
        if let Some(earlier) = self.disk_form(row.id).filter(|earlier| *earlier != container.rootfs) {
            return Err(VmError::Changed(earlier));
        }
        let guest = known.map_or_else(|| self.attach(container, row, &stack, is_served), Ok)?;
        let is_released = guest.is_released.lock();
        match (&guest.disk, guest.rootfs) {
            _ if *is_released => Err(VmError::Removed),
            (Some(disk), Rootfs::Disk) => self.disk_mounts(disk, row),
            // A Go runtime before 3.23 does not recognize the disk, and shares this overlay by virtio-fs.
            (Some(disk), _) => {
                Ok(Stack { lowers: vec![self.disks.mount(disk)?], ends_empty: false, ..stack }.mounts())
            }
            (None, _) if is_lazy => self.shared_mounts(row.id, &stack),
            // Unpacked layers are on one file system, so their inode numbers are distinct already.
            (None, _) => Ok(stack.mounts()),
        }
    }

    /// The form that a snapshot's container has been given.
    pub fn rootfs(&self, id: SnapshotId) -> Option<Rootfs> {
        self.attached.lock().get(&id).map(|guest| guest.rootfs)
    }

    /// Refuses a snapshot whose changes the host cannot see.
    pub fn check_commit(&self, id: SnapshotId) -> Result<(), VmError> {
        self.disk_form(id).map_or(Ok(()), |_| Err(VmError::Commit))
    }

    /// Unmounts a snapshot's overlay and releases its merged disk.
    pub fn release(&self, id: SnapshotId) {
        let Some(guest) = self.attached.lock().get(&id).cloned() else { return };
        let mut is_released = guest.is_released.lock();
        if let Err(error) = mounts::unmount_lazy(&self.place.guest_mount_point(id)) {
            let error = &error as &dyn std::error::Error;
            return tracing::warn!(snapshot = %id, error, "failed to unmount a virtual machine's root file system; retrying later");
        }
        *is_released = true;
        GuestRecord::delete(&self.place, id);
        self.attached.lock().remove(&id);
    }

    /// Releases the containers whose snapshots are no longer `active`. A snapshot that is marked as kept may still be in use.
    pub fn sweep(&self, active: impl FnOnce() -> HashSet<SnapshotId>) {
        // A row is older than its guest, so the guests must be listed first.
        let attached: Vec<_> = self.attached.lock().keys().copied().collect();
        if attached.is_empty() {
            return;
        }
        let active = active();
        let is_gone = |id: &SnapshotId| !active.contains(id) && !self.place.kept(*id).exists();
        attached.into_iter().filter(is_gone).for_each(|id| self.release(id));
    }

    /// The disk form that a snapshot has been started with. The writable disk shows it after a reboot too.
    fn disk_form(&self, id: SnapshotId) -> Option<Rootfs> {
        let recorded = self.rootfs(id).filter(|rootfs| *rootfs != Rootfs::Share);
        recorded.or_else(|| self.place.writable_disk(id).exists().then_some(Rootfs::Disk))
    }

    /// Decides a container's form, once.
    fn attach(
        &self,
        container: VmContainer,
        row: &Snapshot,
        stack: &Stack,
        is_served: bool,
    ) -> Result<Arc<Guest>, VmError> {
        let disk = match container.rootfs {
            Rootfs::Share => None,
            wanted => match self.merged_disk(wanted, row.id, stack) {
                Ok(disk) => Some(disk),
                Err((_, Some(error))) if self.disk_form(row.id).is_some() => return Err(error.into()),
                Err((reason, error)) => {
                    let error = error.as_ref().map(|error| error as &dyn std::error::Error);
                    tracing::warn!(
                        container = container.id,
                        ?reason,
                        error,
                        "cannot give a virtual machine its image as a disk; using virtio-fs instead"
                    );
                    self.metrics.fell_back(reason);
                    None
                }
            },
        };
        let rootfs = if disk.is_some() { container.rootfs } else { Rootfs::Share };
        let mut attached = self.attached.lock();
        if let Some(concurrent) = attached.get(&row.id) {
            return Ok(Arc::clone(concurrent));
        }
        let record = GuestRecord {
            namespace: container.namespace,
            container: container.id,
            rootfs,
            disk: disk.as_ref().map(|disk| disk.id().0),
            is_served: is_served || disk.is_some(),
        };
        record.write(&self.place, row.id)?;
        self.metrics.attached(rootfs);
        let guest = Arc::new(Guest { rootfs, disk, is_released: false.into() });
        attached.insert(row.id, Arc::clone(&guest));
        Ok(guest)
    }

    fn merged_disk(
        &self,
        wanted: Rootfs,
        id: SnapshotId,
        stack: &Stack,
    ) -> Result<Arc<Disk>, (FallbackReason, Option<DiskError>)> {
        let is_written = fs::read_dir(self.place.upper(id)).is_ok_and(|mut entries| entries.next().is_some());
        if is_written && self.disk_form(id).is_none() {
            return Err((FallbackReason::Written, None));
        }
        let failed = |error| {
            let reason = match error {
                DiskError::Unpacked => FallbackReason::Unpacked,
                DiskError::TooLarge(_) => FallbackReason::TooLarge,
                DiskError::Mount(_) => FallbackReason::HostMount,
                DiskError::Bootstrap(_) | DiskError::File(_) | DiskError::Registry(_) => {
                    FallbackReason::Failed
                }
            };
            (reason, Some(error))
        };
        let disk = self.disks.merged(stack.layers()).map_err(failed)?;
        if wanted == Rootfs::LayerDisk {
            self.disks.mount(&disk).map_err(failed)?;
        }
        Ok(disk)
    }

    /// virtio-fs passes inode numbers on but shows a single device number, so the overlay needs `xino`. It is returned as a bind mount,
    /// because Kata's Go runtime rejects an overlay with EROFS lower directories.
    fn shared_mounts(&self, id: SnapshotId, stack: &Stack) -> Result<Vec<Mount>, VmError> {
        let target = self.place.guest_mount_point(id);
        fs::create_dir_all(&target).map_err(VmError::file(&target))?;
        if !is_mount_point(&target).map_err(VmError::file(&target))? {
            let (upper, work) = (self.place.upper(id), self.place.work(id));
            mounts::mount_overlay_with_xino(
                &stack.lowers,
                OverlayUpper { upper: &upper, work: &work },
                &target,
            )?;
        }
        Ok(vec![bind(&target, Access::ReadWrite)])
    }

    /// runtime-rs attaches the first two mounts as disks. Its agent builds the overlay, and only needs to see that one is requested.
    fn disk_mounts(&self, disk: &Disk, row: &Snapshot) -> Result<Vec<Mount>, VmError> {
        let writable = self.place.writable_disk(row.id);
        if !writable.exists()
            && let bytes @ 1.. = writable::size(&row.labels, self.writable_bytes)?
        {
            writable::create(&writable, bytes)?;
        }
        let mount = |kind: &str, source: &Path, options: &[&str]| Mount {
            r#type: kind.into(),
            source: source.to_string_lossy().into_owned(),
            target: String::new(),
            options: options.iter().map(|option| (*option).into()).collect(),
        };
        let image = mount("erofs", &self.disks.path(disk), &["ro"]);
        let overlay = |options| mount("overlay", Path::new("overlay"), options);
        Ok(match writable.exists() {
            // Without the option `loop`, containerd cannot mount the guest's ext4 on the host, for `nerdctl commit` or any other client.
            true => vec![
                mount("ext4", &writable, &["rw"]),
                image,
                overlay(&[
                    "lowerdir={{ mount 1 }}",
                    "upperdir={{ mount 0 }}/upper",
                    "workdir={{ mount 0 }}/work",
                ]),
            ],
            false => vec![image, overlay(&["lowerdir={{ mount 0 }}"])],
        })
    }
}
