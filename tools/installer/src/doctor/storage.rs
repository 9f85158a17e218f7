//! Whether there is room, and whether what lies there is ours.

use std::io;
use std::path::Path;

use d7y_chassis::ByteSize;
use d7y_command::table::amount;
use d7y_store::{RESERVE_BYTES, StoreError};

use super::check::{Check, Fix};
use super::frozen::WriteProbe;
use super::machine::Machine;
use super::settings::Settings;
use crate::disk::real_path;
use crate::installed::Data;

/// Below this a node soon fetches without keeping.
const LITTLE_BYTES: u64 = 4 * RESERVE_BYTES;
/// Share of inodes in per cent that should be free: a container's writable layer takes one per file.
const LITTLE_INODES_PERCENT: u64 = 2;

pub fn check(settings: &Settings, machine: &impl Machine) -> Vec<Check> {
    let directory = &settings.peer.store.directory;
    let mut checks = vec![layout(directory), writable(settings, machine)];
    let store = existing(directory);
    checks.push(room("disk.store", store, machine, free_space(store)));
    checks.extend(machine.space(store).map(|space| limit(settings, space.size_bytes)));
    if settings.mounts() {
        let snapshots = existing(&settings.snapshotter.root_directory);
        checks.push(room("disk.snapshots", snapshots, machine, Fix::run("crictl rmi --prune")));
    }
    checks
}

/// Fails if the disk of the store or of the snapshots takes no writes.
pub async fn frozen(settings: &Settings) -> Option<Check> {
    let snapshots = settings.mounts().then_some(&settings.snapshotter.root_directory);
    for directory in std::iter::once(&settings.peer.store.directory).chain(snapshots) {
        if let Some(problem) = WriteProbe::default().problem(directory).await {
            let fix = format!(
                "fsfreeze --unfreeze {} || dmesg | tail  # unless a backup is still running",
                mount_point(existing(directory))
            );
            let detail = format!("{problem}; the remaining checks were skipped");
            return Some(Check::failed("disk.frozen", detail, Fix::run(fix)));
        }
    }
    None
}

/// The advice for a full disk. The cache gives way by itself, so a lower `store.limit` would free nothing.
pub fn free_space(directory: &Path) -> Fix {
    Fix::run(format!(
        "du -xh -d 3 {} | sort -h | tail  # then delete what is not needed, or enlarge the disk",
        mount_point(existing(directory))
    ))
}

/// As a shell's expression.
fn mount_point(existing: &Path) -> String {
    format!("$(findmnt -nT {} -o TARGET)", existing.display())
}

/// Warns if containerd has a data disk and d7y fills the system's disk. A third disk is the user's choice.
pub fn beside(settings: &Settings, machine: &impl Machine, containerd: &Path) -> Option<Check> {
    let system = machine.device(Path::new("/var/lib"))?;
    if machine.device(containerd)? == system {
        return None;
    }
    let real = real_path(containerd);
    let (mut directories, mut lines, mut values) = (Vec::new(), Vec::new(), Vec::new());
    for (data, directory, file, section) in [
        (Data::Store, &settings.peer.store.directory, &settings.peer_file, "peer"),
        (Data::Snapshots, &settings.snapshotter.root_directory, &settings.snapshotter_file, "snapshotter"),
    ] {
        if machine.device(directory) == Some(system) {
            let (key, wanted) = (data.key().join("."), data.in_containerd(&real));
            directories.push(directory.display().to_string());
            lines.push(format!("`{key}: {}` in {}", wanted.display(), file.display()));
            values.push(format!("node.{section}.{key}={}", wanted.display()));
        }
    }
    let detail = format!(
        "containerd has its own disk at {}, but the system's disk holds {}, so pods may be evicted sooner",
        containerd.display(),
        directories.join(" and ")
    );
    let fix = format!(
        "set {}; d7y setup; reboot  # with the chart, set {} instead, and reboot",
        lines.join(" and "),
        values.join(",")
    );
    (!directories.is_empty()).then(|| Check::warning("disk.containerd", detail, Fix::run(fix)))
}

/// The directory, or the one that it will be made in.
fn existing(directory: &Path) -> &Path {
    directory.ancestors().find(|ancestor| ancestor.is_dir()).unwrap_or(Path::new("/"))
}

fn layout(directory: &Path) -> Check {
    const NAME: &str = "store.layout";
    let shown = directory.display();
    let error = match d7y_store::stored_format(directory) {
        Ok(true) => return Check::ok(NAME, format!("{shown} has a supported format")),
        Ok(false) => return Check::ok(NAME, format!("{shown} will be created at the peer's first start")),
        Err(error) => error,
    };
    if matches!(&error, StoreError::Io { source, .. } if source.kind() == io::ErrorKind::PermissionDenied) {
        return Check::warning(NAME, format!("not checked: only root can read {shown}"), Fix::sudo());
    }
    let fix = Fix::run(format!("systemctl stop d7y-peer; mv {shown} {shown}.old; systemctl start d7y-peer"));
    Check::failed(NAME, format!("{:#}", anyhow::Error::from(error)), fix)
}

/// Tried, as the peer will: the mode says nothing of a disk that has become read-only.
fn writable(settings: &Settings, machine: &impl Machine) -> Check {
    const NAME: &str = "store.writable";
    let directory = &settings.peer.store.directory;
    let shown = directory.display();
    let nearest = directory.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(Path::new("/"));
    let Err(error) = tempfile::Builder::new().prefix(".d7y-doctor-").tempdir_in(nearest) else {
        return Check::ok(NAME, format!("{} is writable", nearest.display()));
    };
    let detail = format!("{shown}: {error}");
    let lacks_inodes = machine.space(nearest).is_ok_and(|space| space.inodes > 0 && space.inodes_free == 0);
    match error.kind() {
        io::ErrorKind::PermissionDenied => Check::warning(NAME, detail, Fix::sudo()),
        io::ErrorKind::ReadOnlyFilesystem => {
            let fix = format!("mount -o remount,rw {}", mount_point(nearest));
            Check::failed(NAME, detail, Fix::run(fix))
        }
        io::ErrorKind::StorageFull if lacks_inodes => {
            let largest = format!("du -x --inodes -d 3 {} | sort -n | tail", mount_point(nearest));
            let fix = Fix::run(format!("{largest}  # then delete what is not needed"));
            Check::failed(NAME, format!("{shown}: its disk has no free inodes"), fix)
        }
        io::ErrorKind::StorageFull => Check::failed(NAME, detail, free_space(nearest)),
        _ => {
            let fix = settings.set_peer("store.directory: DIRECTORY THAT THE PEER CAN WRITE IN");
            Check::failed(NAME, detail, fix)
        }
    }
}

fn room(name: &'static str, existing: &Path, machine: &impl Machine, more: Fix) -> Check {
    let shown = existing.display();
    let space = match machine.space(existing) {
        Ok(space) => space,
        Err(error) => {
            let fix = Fix::run(format!("findmnt -T {shown}; dmesg | tail"));
            return Check::failed(name, format!("{shown}: {error}"), fix);
        }
    };
    let detail = format!("{} free at {shown}", amount(space.free_bytes));
    if space.free_bytes < RESERVE_BYTES {
        return Check::failed(name, format!("{detail}: reads continue, but nothing is cached"), more);
    }
    if space.free_bytes < LITTLE_BYTES {
        return Check::warning(name, detail, more);
    }
    if space.inodes > 0
        && space.inodes_free.saturating_mul(100) < space.inodes.saturating_mul(LITTLE_INODES_PERCENT)
    {
        let detail = format!("{} inodes free at {shown}", space.inodes_free);
        return Check::warning(name, detail, Fix::run("crictl rmi --prune"));
    }
    Check::ok(name, detail)
}

/// A limit that the disk cannot hold is never reached: then the full disk evicts, and hits its neighbours too.
fn limit(settings: &Settings, size_bytes: u64) -> Check {
    const NAME: &str = "store.limit";
    let limit_bytes = settings.peer.store.limit_on(size_bytes);
    let detail = format!(
        "store.limit is {}, and the file system's size is {}",
        amount(limit_bytes),
        amount(size_bytes)
    );
    if limit_bytes <= size_bytes {
        return Check::ok(NAME, detail);
    }
    // Half of what holds now: the peer evicts down to it as soon as it hears of it.
    let half_bytes = size_bytes / 2;
    let half = match half_bytes >> 30 {
        0 => ByteSize::mib((half_bytes >> 20).max(1)),
        gib => ByteSize::gib(gib),
    };
    let fix = Fix::set(format!("store.limit: {half}"), &settings.peer_file, "systemctl reload d7y-peer");
    Check::warning(NAME, detail, fix)
}
