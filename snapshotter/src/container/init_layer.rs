//! Docker's init layer, which lies between an image and each of its containers (`docs/adr/0005`).
//!
//! Docker mounts what Prepare returns, replaces `/etc/hosts` and a few other paths with empty mount points, and commits the result.
//! Prepare must not wait for the image, so an image that is not ready is left out of those mounts. The directories that Docker then
//! creates, such as `/etc`, get the image's attributes when the image is mounted below them.

use std::path::PathBuf;
use std::sync::Arc;

use d7y_proto::snapshots::Mount;

use super::Containers;
use crate::error::{SnapshotError, blocking};
use crate::keys::is_docker_init;
use crate::layers::{Backing, inherit_on_disk};
use crate::meta::{Kind, NewSnapshot, Snapshot};

impl Containers {
    pub async fn create_init_layer(self: &Arc<Self>, new: NewSnapshot) -> Result<Vec<Mount>, SnapshotError> {
        let (chain, within) =
            (self.parts.store.parents(&new.parent)?, self.waits.prepare.min(self.waits.start));
        let mounted = match self.mount_proven(&new.name, &chain, within).await {
            Err(error) if error.is_of_time() => self.mount_chain(&[], Backing::Direct, within).await?,
            mounting => mounting?,
        };
        self.parts.snapshots.create_on(mounted, Kind::Active, new).await
    }
}

/// Does nothing unless the topmost of `chain` is an init layer. `lowers` are the chain's directories.
pub(super) async fn inherit(chain: &[Arc<Snapshot>], lowers: &[PathBuf]) -> Result<(), SnapshotError> {
    let is_init = chain.first().is_some_and(|row| is_docker_init(&row.name));
    let Some((init, image)) = lowers.split_first().filter(|_| is_init) else { return Ok(()) };
    let (init, image) = (init.clone(), image.to_vec());
    blocking(move || inherit_on_disk(&init, &image).map_err(SnapshotError::file(&init))).await
}
