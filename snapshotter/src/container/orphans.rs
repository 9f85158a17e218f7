//! Kills the containers whose layers were served by a FUSE connection that has ended.
//!
//! Such a container can never read its missing files again, yet its pod stays Ready. After the kill, the kubelet or a restart policy
//! starts it on new mounts. Containers on complete, directly mounted layers are left running. Containers in virtual machines are found by
//! their records, because the host's mount table does not show them.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use containerd_client::services::v1::KillRequest;
use containerd_client::services::v1::tasks_client::TasksClient;
use d7y_chassis::Tasks;
use d7y_fuse::mounts::{self, MountPoint};
use tonic::Code;

use crate::layers::{Backing, Registry};
use crate::meta::SnapshotId;
use crate::place::{Place, is_mount_point, numbers_in};
use crate::resolve::{containerd, in_namespace};
use crate::vm::GuestRecord;

/// containerd may be restarting too, so the kill is tried this often, with [`RETRY_PAUSE`] in between.
const ATTEMPTS: u32 = 600;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const KILL_DEADLINE: Duration = Duration::from_secs(10);

enum Lost {
    Mount(MountPoint),
    /// With the path of its deleted record, which reappears when the container is started again.
    Guest(GuestRecord, PathBuf),
}

impl Lost {
    /// The namespace and id of the container, unless it has been restarted on new mounts meanwhile.
    fn task(&self, mounts: &[MountPoint]) -> Option<(&str, &str)> {
        match self {
            Self::Mount(mount) => task_at(&mount.path).filter(|_| mounts.contains(mount)),
            Self::Guest(guest, record) => {
                (!record.exists()).then_some((&*guest.namespace, &*guest.container))
            }
        }
    }
}

/// Must be called before the records of the lost mounts are forgotten.
pub fn kill_containers(tasks: &Tasks, socket: Option<PathBuf>, place: &Place, registry: &Registry) {
    let served = registry.records().into_iter().filter(|(_, record)| record.key.backing == Backing::Served);
    let served: HashSet<String> = served.map(|(id, _)| id.to_string()).collect();
    let mut lost = all_mounts();
    lost.retain(|mount| is_lost(mount, &place.snapshots(), &served));
    for mount in &lost {
        tracing::error!(path = %mount.path.display(), "a mount's files are no longer readable, because the FUSE connection ended");
    }
    let mut lost: Vec<_> = lost.into_iter().map(Lost::Mount).collect();
    for (id, guest) in forget_guests(place) {
        if guest.is_served {
            tracing::error!(
                container = guest.container,
                "a virtual machine's files are no longer readable, because the FUSE connection ended"
            );
            lost.push(Lost::Guest(guest, place.guest_record(id)));
        }
    }
    spawn_kills(tasks, socket, lost);
}

/// Kills the guests whose merged disk could not be served again after a restart. Their records must be deleted already.
pub fn kill_guests(
    tasks: &Tasks,
    socket: Option<PathBuf>,
    place: &Place,
    guests: Vec<(SnapshotId, GuestRecord)>,
) {
    let mut lost = Vec::new();
    for (id, guest) in guests {
        tracing::error!(container = guest.container, "a virtual machine's image disk no longer exists");
        lost.push(Lost::Guest(guest, place.guest_record(id)));
    }
    spawn_kills(tasks, socket, lost);
}

fn spawn_kills(tasks: &Tasks, socket: Option<PathBuf>, lost: Vec<Lost>) {
    let Some(socket) = socket.filter(|_| !lost.is_empty()) else { return };
    tasks.background("lost containers", kill_all(socket, lost));
}

/// Unmounts the overlays of guests, and deletes and returns their records. An overlay on complete layers stays, with its record: its
/// guest still uses it, and the next `Mounts` would put a second overlay on the same upper directory.
fn forget_guests(place: &Place) -> Vec<(SnapshotId, GuestRecord)> {
    let (kept, forgotten): (Vec<_>, Vec<_>) =
        GuestRecord::read_all(place).into_iter().partition(|(id, guest)| {
            !guest.is_served && is_mount_point(&place.guest_mount_point(*id)).unwrap_or(false)
        });
    let kept: HashSet<SnapshotId> = kept.into_iter().map(|(id, _)| id).collect();
    let mounted = numbers_in(&place.guest_mount_points()).unwrap_or_default().into_iter().map(SnapshotId);
    for id in mounted.filter(|id| !kept.contains(id)) {
        if let Err(error) = mounts::unmount_lazy(&place.guest_mount_point(id)) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(snapshot = %id, error, "failed to unmount a virtual machine's root file system that is no longer readable");
        }
    }
    for (id, _) in &forgotten {
        GuestRecord::delete(place, *id);
    }
    forgotten
}

async fn kill_all(socket: PathBuf, mut lost: Vec<Lost>) {
    let client = TasksClient::new(containerd(socket));
    for _ in 0..ATTEMPTS {
        let (mut failed, mounts) = (Vec::new(), all_mounts());
        for container in lost {
            let Some((namespace, id)) = container.task(&mounts) else { continue };
            let kill = KillRequest { container_id: id.into(), exec_id: String::new(), signal: 9, all: true };
            let Ok(request) = in_namespace(namespace, kill) else { continue };
            match tokio::time::timeout(KILL_DEADLINE, client.clone().kill(request)).await {
                Ok(Ok(_)) => {
                    tracing::warn!(
                        namespace,
                        container = id,
                        "killed a container whose image files are no longer readable"
                    )
                }
                Ok(Err(status)) if status.code() == Code::NotFound => {}
                _ => failed.push(container),
            }
        }
        if failed.is_empty() {
            return;
        }
        lost = failed;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    tracing::error!(
        count = lost.len(),
        "failed to kill containers whose image files are no longer readable; restart them"
    );
}

fn all_mounts() -> Vec<MountPoint> {
    mounts::mount_points_below(Path::new("/")).unwrap_or_default()
}

/// Layers are compared by their last component, because containerd shortens or remaps the directories above them.
fn is_lost(mount: &MountPoint, snapshots: &Path, served: &HashSet<String>) -> bool {
    let is_served = |layer: &PathBuf| {
        layer.file_name().and_then(|name| name.to_str()).is_some_and(|name| served.contains(name))
    };
    mount.stacked.iter().any(|directory| directory.starts_with(snapshots))
        && mount.stacked.iter().any(is_served)
}

/// containerd mounts a task's root at `…/NAMESPACE/ID/rootfs`.
fn task_at(path: &Path) -> Option<(&str, &str)> {
    let mut names = path.iter().rev().map(|name| name.to_str());
    let (last, id, namespace) = (names.next()??, names.next()??, names.next()??);
    (last == "rootfs").then_some((namespace, id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_overlays_on_served_layers_are_lost() {
        let served = HashSet::from(["17".to_owned()]);
        for (stacked, expected) in [
            (&["/run/m/17", "/run/m/18", "/root/s/3/fs"][..], true),
            (&["17", "18", "/root/s/3/fs"], true),
            (&["/run/m/18", "/root/s/17/fs", "/root/s/3/fs"], false),
            (&["/other/17", "/other/3/fs"], false),
        ] {
            let mount = MountPoint {
                path: "/task/k8s.io/c1/rootfs".into(),
                device: (0, 1),
                file_system: "overlay".into(),
                source: "overlay".into(),
                stacked: stacked.iter().map(PathBuf::from).collect(),
            };
            assert_eq!(is_lost(&mount, Path::new("/root/s"), &served), expected, "{stacked:?}");
            assert_eq!(task_at(&mount.path), Some(("k8s.io", "c1")));
        }
    }
}
