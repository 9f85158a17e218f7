//! Turns the lazy layers of an image with 32-bit programs into ordinary snapshots (`docs/adr/0056`).
//!
//! Without large-file support, such programs cannot use the 64-bit inode numbers of an overlay with lazy layers. Each layer is copied from
//! its own mount, so a complete image needs no registry, and an incomplete one no second download.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Instant;

use d7y_proto::local::Reason;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::process::Command;

use super::Containers;
use crate::error::{SnapshotError, UnpackError, blocking};
use crate::keys::{image_volume, is_buildkit_view, is_unpacking};
use crate::layers::{Mounted, hide_below};
use crate::meta::{Snapshot, visible};
use crate::resolve::namespace_of;

const WHY: &str = "the image has 32-bit programs, which need 32-bit inode numbers";

impl Containers {
    /// Returns the chain's new mount if its layers were copied, and `mounted` otherwise.
    pub(super) async fn copy_if_32_bit(
        self: &Arc<Self>,
        key: &str,
        chain: &[Arc<Snapshot>],
        mounted: Mounted,
        deadline: Instant,
    ) -> Result<Mounted, SnapshotError> {
        let runs_programs = !is_unpacking(key) && !is_buildkit_view(key) && image_volume(key).is_none();
        if !runs_programs || !needs_copy(chain, &mounted) {
            return Ok(mounted);
        }
        let copy_key = format!("{}/0/extract-copy", namespace_of(key).unwrap_or_default());
        for row in chain.iter().rev() {
            let copy = Arc::clone(self).copy(copy_key.clone(), row.name.clone());
            self.join_unpacking(row, (Reason::NotTaken, WHY.to_owned()), copy, deadline).await?;
        }
        self.mount_all(key, self.parts.store.chain(&chain[0].name)?, deadline).await
    }

    /// By its `key`, the mount verifies the layer's diff ID first, because the copy stays for all images that have its chain ID.
    fn copy(self: Arc<Self>, key: String, name: String) -> BoxFuture<'static, Result<(), UnpackError>> {
        async move {
            let chain = self.parts.store.chain(&name).map_err(SnapshotError::from)?;
            let mounted = self.mount_proven(&key, &chain, self.waits.start).await?;
            let row = self.parts.store.get(&name).map_err(SnapshotError::from)?;
            if row.remote.is_some() {
                self.empty_directory(&row, &Mounted::default()).await?;
                copy_tree(&mounted.lowers()[0], &self.parts.place.upper(row.id)).await?;
                // Only the mount of a lazy layer leaves out the layers below its opaque root.
                if let (1, [_, below @ ..]) = (mounted.lowers().len(), &chain[..]) {
                    let below: Vec<_> = below.iter().map(|row| self.parts.place.upper(row.id)).collect();
                    let top = self.parts.place.upper(row.id);
                    blocking(move || hide_below(&top, &below).map_err(SnapshotError::file(&top))).await?;
                }
                self.is_unpacked(&row).await?;
            }
            Ok(())
        }
        .boxed()
    }
}

fn needs_copy(chain: &[Arc<Snapshot>], mounted: &Mounted) -> bool {
    let mut lazy = visible(chain).iter().filter_map(|row| row.remote.as_ref()).peekable();
    let is_32_bit = lazy.peek().is_some_and(|top| top.is_32_bit || mounted.has_32_bit_loader());
    // The snapshots of other formats do not hold one layer each.
    is_32_bit && lazy.all(|remote| remote.layer.format.unpacks())
}

/// Without the last flag, cp ignores a failure to set an extended attribute.
async fn copy_tree(from: &Path, to: &Path) -> Result<(), UnpackError> {
    let mut cp = Command::new("cp");
    cp.args(["--archive", "--preserve=xattr"]).arg(from.join(".")).arg(to);
    let output = cp.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let output = output.map_err(|error| UnpackError::Copy(error.to_string()))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let cause = errors.lines().next().map_or_else(|| output.status.to_string(), str::to_owned);
    output.status.success().then_some(()).ok_or(UnpackError::Copy(cause))
}
