//! One file for each volume that the kubelet has asked for and not removed. Like the mounts, they outlive the snapshotter but not a reboot.

use std::path::{Path, PathBuf};
use std::{fs, io};

use d7y_types::Sha256Digest;
use serde::{Deserialize, Serialize};

use crate::place::write_whole;

#[derive(Debug, Clone)]
pub struct Records(PathBuf);

#[derive(Debug, Clone, Serialize, Deserialize)]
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

    /// `NAMESPACE/NAME` of each pod with a volume. The kubelet cannot remove such a pod without the driver.
    pub fn pods(&self) -> Vec<String> {
        let mut pods: Vec<_> =
            self.all().iter().map(|it| format!("{}/{}", it.pod.namespace, it.pod.name)).collect();
        pods.sort();
        pods.dedup();
        pods
    }

    /// The latest first. It leaves out a volume whose directory the kubelet has removed by itself.
    pub(super) fn all(&self) -> Vec<Record> {
        let files = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let mut all: Vec<_> = files.filter_map(|file| read(&file.path())).collect();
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
