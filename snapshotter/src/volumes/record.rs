//! One file for each volume that the kubelet has asked for and not removed. Like the mounts, they outlive the snapshotter but not a reboot.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use d7y_types::Sha256Digest;
use d7y_types::volume::DRIVER;
use serde::{Deserialize, Serialize};

use crate::place::write_whole;

#[derive(Debug, Clone)]
pub struct Records(PathBuf);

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
        let mut all: Vec<_> = entries(&self.0).filter_map(|file| read(&file.path())).collect();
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
        self.0.join(Sha256Digest::of_fields([target.display().to_string()]).to_hex())
    }
}

pub(super) fn unless_missing(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}

fn read(path: &Path) -> Option<Record> {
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
