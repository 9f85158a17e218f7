//! The nodes that can supply a layer to this seed, and the repositories for which it needs them (`docs/adr/0050`).

use std::collections::HashMap;
use std::time::Instant;

use d7y_origin::LoggedIn;
use d7y_peer_core::policy::supplying::{BRIEFLY_NEEDED_FOR, NEEDED_FOR};
use d7y_transfer::Supplier;
use d7y_types::{Content, LayerRef, TaskId};
use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::answers::MAX_REMEMBERED;

pub struct Suppliers {
    offers: Mutex<HashMap<TaskId, Vec<NodeOffer>>>,
    offered: Notify,
    /// Until when nodes are asked first, by registry and repository. An empty repository stands for all.
    needed: Mutex<LruCache<(String, String), Instant>>,
    /// Every repository that a node has supplied, possibly with its login.
    supplied: LoggedIn,
}

struct NodeOffer {
    layer: LayerRef,
    supplier: Supplier,
    /// The node has answered a refusal of the seed, because it has a login or a mirror.
    has_access: bool,
}

/// The reason why the seed does not read the registry itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    Refused,
    Unreachable,
    /// It is unreachable, and each attempt takes longer than [`SLOW_FAILURE`].
    Silent,
    /// One of these, a short time ago.
    Earlier,
}

impl Default for Suppliers {
    fn default() -> Self {
        let (offers, offered, supplied) = Default::default();
        Self { offers, offered, needed: LruCache::new(MAX_REMEMBERED).into(), supplied }
    }
}

impl Suppliers {
    /// Takes the offer of a node that follows an opening, until it is withdrawn.
    pub fn offer(&self, content: &Content, supplier: Supplier, has_access: bool) {
        let Content::Layer(layer) = content else { return };
        let offer = NodeOffer { layer: layer.clone(), supplier, has_access };
        self.offers.lock().entry(layer.task()).or_default().push(offer);
        self.offered.notify_waiters();
    }

    pub fn withdraw(&self, task: TaskId, supplier: &Supplier) {
        let mut offers = self.offers.lock();
        offers.entry(task).and_modify(|offers| offers.retain(|offer| !offer.supplier.is(supplier)));
        if offers.get(&task).is_some_and(Vec::is_empty) {
            offers.remove(&task);
        }
    }

    /// True when this seed has recently been unable to read the content's repository.
    pub fn are_needed(&self, content: &Content) -> bool {
        let needed = self.needed.lock();
        let until = |repository: &str| needed.peek(&(content.host().to_owned(), repository.to_owned()));
        [content.repository(), ""].into_iter().filter_map(until).any(|until| Instant::now() < *until)
    }

    /// True when a node has ever supplied a blob of the content's repository, which therefore may be private.
    pub fn have_supplied(&self, content: &Content) -> bool {
        self.supplied.has(content.repository())
    }

    /// Waits for a node that may be able to supply the layer.
    pub(super) async fn wait_for(&self, layer: &LayerRef, obstacle: Obstacle) -> Supplier {
        loop {
            let offered = self.offered.notified();
            match self.next(layer, obstacle) {
                Some(supplier) => return supplier,
                None => offered.await,
            }
        }
    }

    /// The first offer of a node that has access, or else of any node if that may help.
    fn next(&self, layer: &LayerRef, obstacle: Obstacle) -> Option<Supplier> {
        let offers = self.offers.lock();
        let fitting = offers
            .get(&layer.task())?
            .iter()
            .filter(|offer| offer.layer == *layer && !offer.supplier.is_gone());
        let best = fitting.min_by_key(|offer| !offer.has_access)?;
        (best.has_access || obstacle != Obstacle::Refused).then(|| best.supplier.clone())
    }

    pub(super) fn note_supply(&self, layer: &LayerRef, obstacle: Obstacle) {
        self.supplied.note(&layer.repository);
        let (repository, time) = match obstacle {
            Obstacle::Refused => (layer.repository.clone(), NEEDED_FOR),
            Obstacle::Unreachable => (layer.repository.clone(), BRIEFLY_NEEDED_FOR),
            Obstacle::Silent => (String::new(), NEEDED_FOR),
            Obstacle::Earlier => return,
        };
        let (registry, name) = (&layer.registry, &layer.repository);
        tracing::info!(
            registry,
            repository = name,
            ?obstacle,
            "this seed cannot read the registry, so nodes supply the layers"
        );
        self.needed.lock().put((registry.clone(), repository), Instant::now() + time);
    }
}
