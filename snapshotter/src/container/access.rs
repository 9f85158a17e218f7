//! New containers of private images: the peer says whether the registry still lets this node in (`docs/adr/0006`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_peer_client::{ClientError, LinkState};
use d7y_proto::local::Reason;
use d7y_types::LayerRef;

use super::Containers;
use crate::error::SnapshotError;
use crate::meta::{Snapshot, visible};

impl Containers {
    /// Ok unless the peer refuses a chain that is mounted, or is still asking a registry. One that is dead or hangs
    /// keeps no container from starting.
    pub(super) async fn check_access(
        &self,
        key: &str,
        chain: &[Arc<Snapshot>],
        deadline: Instant,
    ) -> Result<(), SnapshotError> {
        let remotes: Vec<_> = visible(chain).iter().filter_map(|row| row.remote.as_ref()).collect();
        let Some(top) = remotes.first().filter(|_| *self.parts.peer.link().borrow() != LinkState::Down)
        else {
            return Ok(());
        };
        let layers: Vec<_> = remotes.iter().map(|remote| remote.layer.clone()).collect();
        let unchecked = remotes.iter().filter(|remote| remote.unchecked);
        let unchecked: Vec<_> = unchecked.map(|remote| remote.layer.clone()).collect();
        let mut repositories = vec![repository(&top.layer)];
        // At first without time to ask a registry: silence then is that of the peer.
        let Err(ClientError::Refused { reason: Reason::Deadline, .. }) =
            self.parts.peer.check_access(&layers, &repositories, &unchecked, Duration::ZERO).await
        else {
            return Ok(());
        };
        // The image may have been pulled under other names since, of which containerd has said nothing.
        let asked = || SnapshotError::AccessAsked(top.reference.clone());
        let owners = tokio::time::timeout_at(deadline.into(), self.owners(key, &[top.chain_id])).await;
        let images = owners.map_err(|_| asked())?.into_iter().flat_map(|owners| owners.images);
        for source in images.flat_map(|image| image.sources) {
            let other = repository(&source.of(&top.layer));
            if !repositories.contains(&other) {
                repositories.push(other);
            }
        }
        let left = deadline.saturating_duration_since(Instant::now());
        match self.parts.peer.check_access(&layers, &repositories, &unchecked, left).await {
            Err(ClientError::Refused { reason: Reason::Unauthorized, message }) => {
                self.parts.metrics.start_denied();
                repositories.iter().for_each(|repository| self.denied.add(repository));
                Err(SnapshotError::Denied { image: top.reference.clone(), why: message })
            }
            Err(error) if error.reason() == Reason::Deadline => Err(asked()),
            _ => Ok(()),
        }
    }
}

fn repository(layer: &LayerRef) -> String {
    format!("{}/{}", layer.registry, layer.repository)
}
