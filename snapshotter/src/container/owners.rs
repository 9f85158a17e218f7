//! Whose layer a chain id means.
//!
//! A chain id is made of diff ids that an image's config claims. A client is told that a layer is here before its index is,
//! so the first image that claims a chain id has the row, right or wrong, and containerd asks no more for it: in the same
//! namespace no other image's Prepare arrives here, and a Stat that answered "not found" would only make containerd fail
//! (its own record says that the name exists). So a claim is settled where the layer is mounted: whoever of the images that
//! claim the chain id has a verified index first has the row, for good. A forged claim can never have one.
//!
//! A table of contents proves no diff id, so its row stays a claim. It is believed while all images that the container can be of name the
//! same table: then a lie harms only the liar. Else the layer is read whole (`docs/adr/0014`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_types::{Format, LayerRef, Sha256Digest};

use super::Containers;
use crate::error::{SnapshotError, blocking};
use crate::keys::{is_for_all_images, is_unpacking};
use crate::layers::Mounted;
use crate::meta::{Chained, RemoteLayer, Snapshot, visible};
use crate::resolve::{ChainOwners, namespace_of};

impl Containers {
    /// Mounts a chain for a snapshot, every layer of it the one that its chain id means.
    pub(super) async fn mount_proven(
        self: &Arc<Self>,
        key: &str,
        chain: &[Arc<Snapshot>],
        within: Duration,
    ) -> Result<Mounted, SnapshotError> {
        let deadline = Instant::now() + within;
        // Its claims and its right were looked at when it was made.
        let stands = self.parts.store.get(key).is_ok_and(|row| self.parts.place.upper(row.id).exists());
        let chain = if stands { chain.to_vec() } else { self.settle(key, chain.to_vec(), deadline).await? };
        let mounted = self.mount_all(key, chain.clone(), deadline).await?;
        if !stands && !is_unpacking(key) {
            self.check_access(key, &chain, deadline).await?;
        }
        let claims = visible(&chain).iter().filter_map(|row| Some((row.name.clone(), claim(row)?.clone())));
        let proven: Vec<_> = claims.filter(|(_, claim)| claim.layer.format.proves_diff_id()).collect();
        if !proven.is_empty() {
            self.prove(proven).await?;
        }
        self.copy_if_32_bit(key, &chain, mounted, deadline).await
    }

    /// The chain with the layers of those who have proven their claims, as far as a claim is in doubt.
    async fn settle(
        self: &Arc<Self>,
        key: &str,
        mut chain: Chained,
        deadline: Instant,
    ) -> Result<Chained, SnapshotError> {
        if visible(&chain).iter().all(|row| claim(row).is_none()) {
            return Ok(chain);
        }
        let claimed: Vec<_> =
            (0..).zip(&chain).filter_map(|(at, row)| Some((at, claim(row)?.clone()))).collect();
        let chain_ids: Vec<_> = claimed.iter().map(|(_, own)| own.chain_id).collect();
        let found = tokio::time::timeout_at(deadline.into(), self.owners(key, &chain_ids)).await;
        let mut found = found.unwrap_or_default().into_iter();
        for (at, own) in claimed {
            if at >= visible(&chain).len() {
                break;
            }
            let claims = in_doubt(&own, found.next().unwrap_or_default(), is_for_all_images(key));
            if let Some(proven) = self.first_proven(&own, claims, deadline).await? {
                self.prove(vec![(chain[at].name.clone(), proven)]).await?;
                chain[at] = self.parts.store.get(&chain[at].name)?;
            }
        }
        Ok(chain)
    }

    /// Nothing when the row's own claim is to be tried.
    async fn first_proven(
        &self,
        own: &RemoteLayer,
        mut claims: Vec<RemoteLayer>,
        deadline: Instant,
    ) -> Result<Option<RemoteLayer>, SnapshotError> {
        let layers: Vec<_> = claims.iter().map(|claim| &claim.layer).collect();
        let (chain_id, claimed) = (own.chain_id, own.layer.digest);
        let proven = match self.parts.layers.first_proven(&layers, deadline).await {
            Some(first) => claims.swap_remove(first),
            None if own.layer.format.proves_diff_id()
                || (claims.is_empty() && own.layer.format.has_toc()) =>
            {
                return Ok(None);
            }
            None if Instant::now() >= deadline => return Err(SnapshotError::Proving(chain_id)),
            None => return Err(SnapshotError::Unproven { chain_id, image: own.reference.clone() }),
        };
        if proven.layer.digest != claimed {
            tracing::warn!(
                %chain_id, %claimed, proven = %proven.layer.digest, image = own.reference,
                "two images have different layers with the same diff id; using the other image's layer, which is verified to match it"
            );
        }
        Ok(Some(proven))
    }

    /// Those of each chain id in the snapshot's namespace; nothing where that cannot be found out.
    pub(super) async fn owners(&self, key: &str, chain_ids: &[Sha256Digest]) -> Vec<ChainOwners> {
        let (Some(resolver), Some(namespace)) = (&self.parts.resolver, namespace_of(key)) else {
            return Vec::new();
        };
        resolver.owners(namespace, chain_ids).await.unwrap_or_else(|error| {
            tracing::debug!(
                error = &error as &dyn std::error::Error,
                "failed to check whether other images have the layer"
            );
            Vec::new()
        })
    }

    async fn prove(self: &Arc<Self>, claims: Vec<(String, RemoteLayer)>) -> Result<(), SnapshotError> {
        let this = Arc::clone(self);
        blocking(move || {
            for (name, remote) in claims {
                this.parts.store.prove(&name, remote)?;
            }
            Ok(())
        })
        .await
    }
}

/// The claims of which one has to be proven; none where the row's own is undisputed. What containerd unpacks on a layer stays for images
/// to come, so it `needs_proof` in any case.
fn in_doubt(own: &RemoteLayer, owners: ChainOwners, needs_proof: bool) -> Vec<RemoteLayer> {
    let (chain_id, ChainOwners { images, are_all }) = (own.chain_id, owners);
    let is_sure = are_all && !images.is_empty() && !needs_proof;
    let claim = |image: crate::resolve::Image| {
        let layer = image.layers[image.position(chain_id)?].clone()?;
        Some(RemoteLayer {
            layer,
            chain_id,
            manifest: image.manifest,
            reference: image.reference,
            proven: false,
            unchecked: false,
            is_32_bit: image.is_32_bit,
        })
    };
    let claims: Vec<_> = images.into_iter().map(claim).collect();
    let what = |layer: &LayerRef| (layer.digest, layer.size, layer.format);
    let agree =
        claims.iter().all(|claim| claim.as_ref().is_some_and(|claim| what(&claim.layer) == what(&own.layer)));
    if agree && (is_sure || own.layer.format.proves_diff_id()) {
        return Vec::new();
    }
    let provable = [own.clone()]
        .into_iter()
        .chain(claims.into_iter().flatten().rev())
        .filter(|claim| claim.layer.format != Format::NydusBlob);
    let provable = provable.map(|claim| RemoteLayer { layer: claim.layer.without_toc(), ..claim });
    // Of several for one blob the most recent stays.
    provable.map(|claim| (claim.layer.task(), claim)).collect::<BTreeMap<_, _>>().into_values().collect()
}

/// What a row claims without proof.
fn claim(row: &Snapshot) -> Option<&RemoteLayer> {
    row.remote.as_ref().filter(|remote| !remote.proven)
}
