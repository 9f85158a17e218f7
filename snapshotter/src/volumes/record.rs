//! One file for each volume that the kubelet has asked for and not removed. Like the mounts, they outlive the snapshotter but not a reboot.
//! A second file, the pin, has the pod's version and outlives that too.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use d7y_fuse::mounts;
use d7y_types::Sha256Digest;
use d7y_types::volume::DRIVER;
use d7y_volume::Version;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::place::{unless_missing, write_whole};

#[derive(Debug, Clone)]
pub struct Records(PathBuf);

pub(super) struct Pins(PathBuf);

#[derive(Serialize, Deserialize)]
struct Pin {
    target: PathBuf,
    version: Version,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    pub target: PathBuf,
    pub pod: PodName,
    /// Without a login or a query.
    pub source: String,
    /// A hash of the attributes and the credentials. Only volumes with the same one may share a mount.
    pub identity: String,
    /// These three are in milliseconds since 1970.
    pub asked_ms: u64,
    pub mounted_ms: Option<u64>,
    /// Set once the pod may start.
    pub published_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodName {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl Records {
    pub fn new(run_directory: &Path) -> Self {
        Self(run_directory.join("volumes"))
    }

    /// Each pod with a volume, as `NAMESPACE/NAME` or by its UID. The kubelet cannot remove such a pod without the driver.
    /// After a reboot, only the kubelet's own files show a volume that it has not asked for again.
    pub fn pods(&self, kubelet_directories: &[PathBuf]) -> Vec<String> {
        let mut pods: BTreeMap<_, _> = self
            .all()
            .into_iter()
            .map(|it| (it.pod.uid, format!("{}/{}", it.pod.namespace, it.pod.name)))
            .collect();
        for pod in kubelet_directories.iter().flat_map(|top| entries(&top.join("pods"))) {
            if entries(&pod.path().join("volumes/kubernetes.io~csi")).any(|volume| is_ours(&volume.path())) {
                let uid = pod.file_name().to_string_lossy().into_owned();
                pods.entry(uid.clone()).or_insert(uid);
            }
        }
        pods.into_values().collect()
    }

    /// The latest first. It leaves out a volume whose directory the kubelet has removed by itself.
    pub(super) fn all(&self) -> Vec<Record> {
        let mut all: Vec<Record> = entries(&self.0).filter_map(|file| read(&file.path())).collect();
        all.retain(|record| record.target.parent().is_some_and(Path::exists));
        all.sort_by_key(|record| std::cmp::Reverse(record.asked_ms));
        all
    }

    pub(super) fn of(&self, target: &Path) -> Option<Record> {
        read(&self.path(target))
    }

    pub(super) fn save(&self, record: &Record) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        write_whole(&self.path(&record.target), &serde_json::to_vec(record)?)
    }

    pub(super) fn remove(&self, target: &Path) -> io::Result<()> {
        fs::remove_file(self.path(target)).or_else(unless_missing)
    }

    fn path(&self, target: &Path) -> PathBuf {
        self.0.join(file_name(target))
    }
}

impl Record {
    /// The volume's name in its pod.
    pub fn name(&self) -> String {
        self.target.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy().into_owned()
    }

    /// The kubelet's binds of a `subPath` that still lead to an earlier mount of the volume.
    /// A bind keeps its file system's device number in use, so a new mount always has another one.
    pub fn stale_sub_paths(&self) -> Vec<PathBuf> {
        let directory = pod_directory(&self.target).map(|pod| pod.join("volume-subpaths").join(self.name()));
        let Some(directory) = directory.filter(|it| it.exists()) else { return Vec::new() };
        let Some(current) = devices_below(&self.target).into_values().next() else { return Vec::new() };
        let binds = devices_below(&directory).into_iter();
        binds.filter(|(_, device)| *device != current).map(|(path, _)| path).collect()
    }
}

impl Pins {
    pub fn new(root_directory: &Path) -> Self {
        Self(root_directory.join("volumes"))
    }

    pub fn of(&self, target: &Path) -> Option<Version> {
        read::<Pin>(&self.0.join(file_name(target))).map(|pin| pin.version)
    }

    /// The pod does not wait for the disk, which its download keeps busy.
    pub fn save(&self, target: &Path, version: Version) -> io::Result<()> {
        let (directory, path) = (self.0.clone(), self.0.join(file_name(target)));
        fs::create_dir_all(&directory)?;
        write_whole(&path, &serde_json::to_vec(&Pin { target: target.to_owned(), version })?)?;
        tokio::task::spawn_blocking(move || {
            [path, directory].iter().try_for_each(|it| fs::File::open(it)?.sync_all())
        });
        Ok(())
    }

    /// A failing disk must not keep a pod. The file is then removed as an orphan.
    pub fn remove(&self, target: &Path) {
        let _ = fs::remove_file(self.0.join(file_name(target)));
    }

    /// Removes the pins of pods that have gone without a call to the driver.
    pub fn remove_orphans(&self) {
        // The kubelet's disk may not be mounted yet.
        let has_gone = |pin: Pin| {
            pod_directory(&pin.target)
                .is_some_and(|pod| !pod.exists() && pod.parent().is_some_and(Path::exists))
        };
        for path in entries(&self.0).map(|file| file.path()).filter(|path| read(path).is_some_and(has_gone)) {
            let _ = fs::remove_file(path);
        }
    }
}

/// A target is `pods/UID/volumes/kubernetes.io~csi/NAME/mount`.
fn pod_directory(target: &Path) -> Option<&Path> {
    target.ancestors().nth(4)
}

/// The device of the topmost mount at each mount point in the directory, beginning with the directory itself.
fn devices_below(directory: &Path) -> BTreeMap<PathBuf, (u32, u32)> {
    let mut devices = BTreeMap::new();
    // The latest mount comes first.
    for mount in mounts::mount_points_below(directory).unwrap_or_default() {
        devices.entry(mount.path).or_insert(mount.device);
    }
    devices
}

fn file_name(target: &Path) -> String {
    Sha256Digest::of_fields([target.display().to_string()]).to_hex()
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok().filter(|_| path.extension().is_none())?).ok()
}

fn entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// True for the kubelet's directory of a volume of this driver.
fn is_ours(volume: &Path) -> bool {
    let data = fs::read(volume.join("vol_data.json")).unwrap_or_default();
    serde_json::from_slice::<serde_json::Value>(&data).is_ok_and(|data| data["driverName"] == DRIVER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pins_go_with_their_pods() {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir_all(top.path().join("pods/kept")).unwrap();
        let pins = Pins::new(top.path());
        let targets = ["pods/kept", "pods/gone", "unmounted/pod"]
            .map(|pod| top.path().join(pod).join("volumes/csi/model/mount"));
        targets.iter().for_each(|target| pins.save(target, Version::default()).unwrap());
        pins.remove_orphans();
        assert_eq!(targets.map(|target| pins.of(&target).is_some()), [true, false, true]);
    }

    #[test]
    fn volumes_are_known_after_a_reboot() {
        let top = tempfile::tempdir().unwrap();
        for (pod, driver) in [("one", DRIVER), ("two", "ebs.csi.aws.com")] {
            let volume = top.path().join(format!("pods/{pod}/volumes/kubernetes.io~csi/model"));
            fs::create_dir_all(&volume).unwrap();
            fs::write(volume.join("vol_data.json"), format!(r#"{{"driverName":"{driver}"}}"#)).unwrap();
        }
        assert_eq!(Records::new(&top.path().join("run")).pods(&[top.path().to_owned()]), ["one"]);
    }
}
