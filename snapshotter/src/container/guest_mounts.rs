//! Chooses between the host's mounts and those for a virtual machine.

use std::sync::Arc;

use d7y_proto::snapshots::Mount;

use super::Containers;
use crate::error::{SnapshotError, blocking};
use crate::keys::is_container;
use crate::meta::{Kind, Snapshot};
use crate::snapshots::overlay::Stack;

impl Containers {
    /// The mounts of `chain[0]` in the form that its container's runtime needs.
    pub(super) async fn mounts_for_runtime(
        self: &Arc<Self>,
        chain: &[Arc<Snapshot>],
        stack: Stack,
        is_served: bool,
    ) -> Result<Vec<Mount>, SnapshotError> {
        let (row, is_lazy) = (Arc::clone(&chain[0]), chain.iter().any(|row| row.remote.is_some()));
        let runtimes = self.runtimes.as_ref().filter(|_| is_lazy || self.parts.config.vm.has_disks());
        let Some(runtimes) = runtimes.filter(|_| row.kind == Kind::Active && is_container(&row.name)) else {
            return Ok(stack.mounts());
        };
        let container = match runtimes.vm_container(&row.name).await {
            Ok(Some(container)) => container,
            // A guess could give a guest the wrong files. Only an unpacked image has mounts that suit every runtime.
            Err(error) if is_lazy => return Err(error.into()),
            Ok(None) | Err(_) => return Ok(stack.mounts()),
        };
        let this = Arc::clone(self);
        let mounts =
            blocking(move || Ok(this.parts.guests.mounts(container, &row, stack, is_served)?)).await?;
        if let Some(rootfs) = self.parts.guests.rootfs(chain[0].id) {
            self.parts.starts.attached(&chain[0].name, rootfs);
        }
        Ok(mounts)
    }
}
