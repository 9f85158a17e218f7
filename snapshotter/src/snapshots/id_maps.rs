//! Snapshots whose files have other owners than the image gives them: those of containers with a user namespace.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::error::SnapshotError;
use crate::meta::Labels;

const UID_MAPPING: &str = "containerd.io/snapshot/uidmapping";
const GID_MAPPING: &str = "containerd.io/snapshot/gidmapping";
/// The container's user and group that the root directory belongs to.
const ROOT: u32 = 0;

/// containerd's labels of a snapshot whose mount is to be idmapped: lists of
/// `CONTAINER:HOST:SIZE`. Whoever mounts the answer makes idmapped mounts of the layers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdMaps {
    uids: String,
    gids: String,
    /// On the host: the owner of the writable directory, which is not idmapped.
    root: (u32, u32),
}

impl IdMaps {
    /// Nothing where the snapshot has no such labels.
    pub fn from_labels(labels: &Labels) -> Result<Option<Self>, SnapshotError> {
        let (uids, gids) = match (labels.get(UID_MAPPING), labels.get(GID_MAPPING)) {
            (None, None) => return Ok(None),
            (uids, gids) => (uids.cloned().unwrap_or_default(), gids.cloned().unwrap_or_default()),
        };
        let root = host_id(&uids, ROOT).zip(host_id(&gids, ROOT));
        match root {
            Some(root) => Ok(Some(Self { uids, gids, root })),
            None => Err(SnapshotError::IdMaps { uids, gids }),
        }
    }

    /// As containerd's own overlayfs snapshotter writes them.
    pub fn options(&self) -> [String; 2] {
        [format!("uidmap={}", self.uids), format!("gidmap={}", self.gids)]
    }

    /// Whether a directory's files have the host's owners already: it is the copy that containerd makes, as a layer of its own,
    /// for snapshotters without idmapped mounts. The labels come all the same.
    pub fn are_in(&self, copy: &Path) -> bool {
        std::fs::metadata(copy).is_ok_and(|found| (found.uid(), found.gid()) == self.root)
    }

    pub fn give_root(&self, directory: &Path) -> std::io::Result<()> {
        std::os::unix::fs::chown(directory, Some(self.root.0), Some(self.root.1))
    }
}

/// None when the text is malformed anywhere, or does not map the id.
fn host_id(mappings: &str, id: u32) -> Option<u32> {
    let mut found = None;
    for mapping in mappings.split(',') {
        let mut numbers = mapping.split(':').map(|number| number.parse::<u32>().ok());
        let (Some(inside), Some(host), Some(size), None) =
            (numbers.next()?, numbers.next()?, numbers.next()?, numbers.next())
        else {
            return None;
        };
        let last = size.checked_sub(1)?;
        inside.checked_add(last)?;
        host.checked_add(last)?;
        if let Some(offset) = id.checked_sub(inside).filter(|offset| *offset <= last) {
            found = Some(host + offset);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_become_options_or_are_refused() {
        let table = [
            (Some("0:100000:65536"), Some("0:200000:65536"), Ok(Some((100_000, 200_000)))),
            (Some("5:7:1,0:1000:5"), Some("0:0:4294967295"), Ok(Some((1000, 0)))),
            (None, None, Ok(None)),
            (Some("0:1:1"), None, Err(())),
            (None, Some("0:1:1"), Err(())),
            (Some("1:1:1"), Some("0:1:1"), Err(())),
            (Some("0:1:0"), Some("0:1:1"), Err(())),
            (Some("0:4294967295:2"), Some("0:1:1"), Err(())),
            (Some("0:1:1,x"), Some("0:1:1"), Err(())),
            (Some("0:1:1:1"), Some("0:1:1"), Err(())),
            (Some("0:1:1,lowerdir=/"), Some("0:1:1"), Err(())),
        ];
        for (uids, gids, expected) in table {
            let labels = [(UID_MAPPING, uids), (GID_MAPPING, gids)];
            let labels = labels.into_iter().filter_map(|(key, value)| Some((key.into(), value?.into())));
            let found = IdMaps::from_labels(&labels.collect());
            let root = found.as_ref().map(|maps| maps.as_ref().map(|maps| maps.root)).map_err(|_| ());
            assert_eq!(root, expected, "{uids:?} {gids:?}");
        }
    }
}
