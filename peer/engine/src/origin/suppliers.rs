//! The nodes that can supply a layer to this seed, and the repositories for which it needs them (`docs/adr/0021`).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_origin::LoggedIn;
use d7y_peer_core::policy::supplying::{BRIEFLY_NEEDED_FOR, NEEDED_FOR};
use d7y_transfer::Supplier;
use d7y_types::{Content, LayerRef, TaskId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::answers::{MAX_REMEMBERED, id_of};

use crate::bounded::Lru;

#[derive(Default)]
pub struct Suppliers {
    offers: Mutex<HashMap<TaskId, Vec<NodeOffer>>>,
    offered: Notify,
    /// Until when nodes are asked first, by registry and repository. An empty repository stands for all.
    needed: Mutex<Lru<(String, String), Instant, MAX_REMEMBERED>>,
    /// The last supply of each blob, by its name. Any member can cause one, so it says nothing about other blobs until it is verified.
    supplies: Mutex<Lru<blake3::Hash, SuppliedBlob, MAX_REMEMBERED>>,
    /// The time at which each node last supplied wrong bytes.
    faults: Mutex<Lru<Arc<str>, Instant, MAX_REMEMBERED>>,
    /// Every repository that a node has supplied, possibly with its login.
    supplied: LoggedIn,
}

struct NodeOffer {
    layer: LayerRef,
    node: Node,
    /// The node has answered a refusal of the seed, and so claims to have a login or a mirror.
    has_access: bool,
}

/// A node that offers a blob over one connection.
#[derive(Clone)]
pub struct Node {
    /// The name in its certificate.
    pub name: Arc<str>,
    pub supplier: Supplier,
    /// A node ends its answer when it gets the next request, so samples take turns.
    pub samples: Arc<tokio::sync::Mutex<()>>,
}

struct SuppliedBlob {
    /// The node that was asked last.
    node: Arc<str>,
    obstacle: Obstacle,
    /// Until when nodes are asked first for this blob.
    until: Instant,
    is_wrong: bool,
}

/// The reason why the seed does not read the registry itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    Refused,
    /// The registry answers 404. A node's mirror may have the blob.
    Missing,
    Unreachable,
    /// It is unreachable, and each attempt takes longer than [`SLOW_FAILURE`].
    Silent,
    /// One of these, a short time ago.
    Earlier,
}

impl Obstacle {
    /// The time for which nodes are asked first afterwards.
    fn lasts(self) -> Duration {
        match self {
            Self::Refused | Self::Missing | Self::Silent => NEEDED_FOR,
            Self::Unreachable | Self::Earlier => BRIEFLY_NEEDED_FOR,
        }
    }
}

impl Suppliers {
    /// Takes the offer of a node that follows an opening, until it is withdrawn.
    pub fn offer(&self, content: &Content, node: Node, has_access: bool) {
        let Content::Layer(layer) = content else { return };
        let offer = NodeOffer { layer: layer.clone(), node, has_access };
        self.offers.lock().entry(layer.task()).or_default().push(offer);
        self.offered.notify_waiters();
    }

    pub fn withdraw(&self, task: TaskId, supplier: &Supplier) {
        let mut offers = self.offers.lock();
        offers.entry(task).and_modify(|offers| offers.retain(|offer| !offer.node.supplier.is(supplier)));
        if offers.get(&task).is_some_and(Vec::is_empty) {
            offers.remove(&task);
        }
    }

    /// True when this seed has recently been unable to read the content or its repository.
    pub fn are_needed(&self, content: &Content) -> bool {
        if self.supplies.lock().peek(&id_of(content)).is_some_and(|supply| Instant::now() < supply.until) {
            return true;
        }
        let needed = self.needed.lock();
        let until = |repository: &str| needed.peek(&(content.host().to_owned(), repository.to_owned()));
        [content.repository(), ""].into_iter().filter_map(until).any(|until| Instant::now() < *until)
    }

    /// True when a node would supply the layer if the registry refused it.
    pub(super) fn can_supply(&self, layer: &LayerRef) -> bool {
        self.are_needed(&layer.into()) || self.next(layer, Obstacle::Refused).is_some()
    }

    /// True when a node has ever supplied a blob of the content's repository, which therefore may be private.
    pub fn have_supplied(&self, content: &Content) -> bool {
        self.supplied.has(content.repository())
    }

    /// Waits for a node that may be able to supply the layer.
    pub(super) async fn wait_for(&self, layer: &LayerRef, obstacle: Obstacle) -> Node {
        loop {
            let offered = self.offered.notified();
            match self.next(layer, obstacle) {
                Some(node) => return node,
                None => offered.await,
            }
        }
    }

    /// The first offer of a node that has access, or else of any node if that may help. Nodes that have supplied wrong bytes come last.
    fn next(&self, layer: &LayerRef, obstacle: Obstacle) -> Option<Node> {
        let needs_access = matches!(obstacle, Obstacle::Refused | Obstacle::Missing);
        let (offers, faults) = (self.offers.lock(), self.faults.lock());
        let last_fault =
            |node: &Node| faults.peek(&node.name).copied().filter(|at| at.elapsed() < NEEDED_FOR);
        let fitting = offers.get(&layer.task())?.iter().filter(|offer| {
            offer.layer == *layer && !offer.node.supplier.is_gone() && (offer.has_access || !needs_access)
        });
        let best = fitting.min_by_key(|offer| (last_fault(&offer.node), !offer.has_access))?;
        Some(best.node.clone())
    }

    /// Notes that `node` has begun to supply a blob.
    pub(super) fn note_supply(&self, layer: &LayerRef, node: Arc<str>, obstacle: Obstacle) {
        self.supplied.note(&layer.repository);
        let (id, mut supplies) = (id_of(&layer.into()), self.supplies.lock());
        let obstacle = match (obstacle, supplies.peek(&id)) {
            (Obstacle::Earlier, Some(first)) => first.obstacle,
            _ => obstacle,
        };
        supplies.put(
            id,
            SuppliedBlob { node, obstacle, until: Instant::now() + obstacle.lasts(), is_wrong: false },
        );
    }

    /// Notes that this seed reads the blob from the registry itself, so the result says nothing about a node.
    pub(super) fn note_own_read(&self, layer: &LayerRef) {
        self.supplies.lock().pop(&id_of(&layer.into()));
    }

    /// Notes that the bytes were wrong. If a node has supplied them, it is asked last for [`NEEDED_FOR`].
    pub(super) fn note_wrong_bytes(&self, layer: &LayerRef) {
        let node = self.supplies.lock().peek_mut(&id_of(&layer.into())).map(|supply| {
            supply.is_wrong = true;
            supply.node.clone()
        });
        let Some(node) = node else { return };
        tracing::warn!(layer = %layer.digest, node = &*node, "a node supplied wrong data; check its registry mirrors");
        self.faults.lock().put(node, Instant::now());
    }

    /// Whether the last supply of the blob had wrong bytes.
    pub(super) fn was_wrong(&self, layer: &LayerRef) -> bool {
        self.supplies.lock().peek(&id_of(&layer.into())).is_some_and(|supply| supply.is_wrong)
    }

    /// Notes that the bytes were right. If a node has supplied them, nodes are asked first for the repository's other blobs too.
    pub(super) fn note_verified(&self, layer: &LayerRef) {
        let take = |supply: &mut SuppliedBlob| std::mem::replace(&mut supply.obstacle, Obstacle::Earlier);
        let Some(obstacle) = self.supplies.lock().peek_mut(&id_of(&layer.into())).map(take) else { return };
        let repository = match obstacle {
            Obstacle::Refused | Obstacle::Unreachable => layer.repository.clone(),
            Obstacle::Silent => String::new(),
            // Any member can name a blob of its own that the registry does not have.
            Obstacle::Missing | Obstacle::Earlier => return,
        };
        let (registry, name) = (&layer.registry, &layer.repository);
        tracing::info!(
            registry,
            repository = name,
            ?obstacle,
            "this seed cannot read the registry, so nodes supply the layers"
        );
        self.needed.lock().put((registry.clone(), repository), Instant::now() + obstacle.lasts());
    }
}
