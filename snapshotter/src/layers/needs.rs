//! Which layers the snapshots need, and on which chains.

use std::collections::{BTreeSet, HashSet};

use d7y_types::Sha256Digest;

use crate::meta::{Filters, Kind, Store, mount_keys};

/// The needs of one version of the store.
#[derive(Debug, Default)]
pub struct Needs {
    version: u64,
    /// Of containers, and whatever else is not committed.
    containers: Chained,
    images: Chained,
}

/// Layers, each with a chain ID.
type Chained = BTreeSet<(Sha256Digest, Sha256Digest)>;

impl Needs {
    pub fn of(store: &Store) -> Self {
        // Read first, so that a change during the listing leaves the result outdated.
        let version = store.version();
        let (mut containers, mut images) = (Vec::new(), Vec::new());
        let rows = store.list(&Filters::default());
        let parents: HashSet<_> = rows.iter().map(|row| &row.parent).collect();
        for row in rows.iter().filter(|row| !parents.contains(&row.name)) {
            let keys = mount_keys(&store.chain(&row.name).unwrap_or_default());
            images.extend(keys.iter().flatten());
            if row.kind != Kind::Committed {
                containers.extend(keys.iter().flatten());
            }
        }
        Self { version, containers: Chained::from_iter(containers), images: Chained::from_iter(images) }
    }

    pub fn is_current(&self, store: &Store) -> bool {
        self.version == store.version()
    }

    /// Whether a container needs the layer on this chain, or without one on any chain.
    pub fn of_container(&self, layer: Sha256Digest, chain: Option<Sha256Digest>) -> bool {
        has(&self.containers, layer, chain)
    }

    pub fn of_image(&self, layer: Sha256Digest, chain: Option<Sha256Digest>) -> bool {
        has(&self.images, layer, chain)
    }
}

fn has(needed: &Chained, layer: Sha256Digest, chain: Option<Sha256Digest>) -> bool {
    let [first, last] = [0, u8::MAX].map(|byte| (layer, chain.unwrap_or(Sha256Digest([byte; 32]))));
    needed.range(first..=last).next().is_some()
}
