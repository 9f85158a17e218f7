//! The heirs of an origin lease that its holders offer (`docs/adr/0021`).
//!
//! There are three at most: each begins at the first byte, and an origin that is slow for all must be waited for by somebody.

use crate::peers::Slot;

/// A holder's wish to be rid of a lease.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Offer {
    pub from: Slot,
    pub drips: bool,
}

/// The last change of hands that a holder has asked for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Handover {
    pub from: Slot,
    pub to: Slot,
    pub heir: Heir,
    /// The last holder to which bytes came, if slowly.
    dripped: Option<Slot>,
}

/// The kinds of heirs, in their order. None comes twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Heir {
    Seed,
    /// Only when a read has dripped: fewer believe a node's index, and a sick origin is a seed's to ride out.
    Node,
    /// The holder that dripped, since nobody did better.
    Dripped,
}

impl Handover {
    /// The next one, to this seed, this node, or back; nothing when the lease stays.
    pub fn after(
        last: Option<Self>,
        offer: Offer,
        seed: Option<Slot>,
        node: impl FnOnce() -> Option<Slot>,
        is_able: impl Fn(&Slot) -> bool,
    ) -> Option<Self> {
        let earlier = last.and_then(|last| last.dripped);
        let dripped = offer.drips.then_some(offer.from).or(earlier);
        // Of two seeds that drip one is as good as the other; a node's index is worth less than either's.
        let is_node = last.is_some_and(|last| last.heir == Heir::Node);
        let back = earlier.filter(|slot| is_able(slot) && (is_node || !offer.drips));
        let heirs = [(Heir::Seed, seed), (Heir::Node, dripped.and_then(|_| node())), (Heir::Dripped, back)];
        let mut later = heirs.into_iter().filter(|(heir, _)| last.is_none_or(|last| *heir > last.heir));
        later.find_map(|(heir, to)| Some(Self { from: offer.from, to: to?, heir, dripped }))
    }
}
