//! Which of a task's holders become an asker's parents.
//!
//! Links that still serve are kept, because a warm connection is worth more than a slightly better parent.
//! Free places go to one complete seed (the source that stays), then to complete nodes, partial nodes and at last to
//! more seeds; within a class by two draws, of which the less loaded wins (Mitzenmacher: The power of two
//! choices in randomized load balancing, 2001). The draws are a hash of asker and task.
//!
//! Holders in quarantine are added only where the task would be lost without them.

use d7y_types::Sha256Digest;
use d7y_types::rendezvous::{self, NameHash};

use crate::holders::{Class, Holders};
use crate::peers::{Peer, Peers, Slot};

/// Links per asker and task: within the 8 to 16 at which distribution gets close to its bound.
pub const MAX_PARENTS: usize = 12;
/// Places for complete nodes before partial ones get theirs: rare chunks come from partial holders too.
const COMPLETE_NODE_LINKS: usize = 8;
/// Openers that fetch from a seed what no other one has, and pass it on. When all did, the seed would send each of them
/// everything. An opener's parents say by their order whether it is one; peers know the number too.
pub const RELAYS: usize = MAX_PARENTS - 1;
/// The partial nodes that can follow the relays directly. With more, pieces need further hops, and the order of the links matters.
pub(crate) const MANY_NODES: usize = RELAYS * RELAYS;
/// Followers of a partial node from which on others of its kind are preferred: evenly spread they have one less than it has
/// parents, and who has none sends nothing.
const FOLLOWERS: u32 = MAX_PARENTS as u32 - 1;
/// Places for nodes in the asker's rack. The others connect the racks, so that every piece reaches each of them early.
const RACK_LINKS: usize = 6;
/// Places for holders in quarantine: more than one, since one of them may be there wrongly.
const SUSPECT_LINKS: usize = 2;
/// Draws per free place; more than these, and most holders are links already.
const DRAWS_PER_LINK: usize = 4;
/// Bytes sent between two heartbeats that weigh as much as one more link.
const BYTES_PER_LINK: u64 = 8 << 20;

/// A parent as it was given: a change of class is worth telling, a change of load is not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Link {
    pub slot: Slot,
    pub class: Class,
    pub reach: Reach,
}

impl Link {
    fn near(slot: Slot, class: Class) -> Self {
        Self { slot, class, reach: Reach::Near }
    }
}

/// The purpose of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Within the asker's zone, or in a cluster without zones.
    Near,
    /// To another zone, for an importer's share.
    Source,
    /// To another zone, for pieces that do not come otherwise.
    Reserve,
}

#[derive(Clone, Copy)]
pub(crate) struct Choice<'a> {
    pub holders: &'a Holders,
    pub suspects: &'a Holders,
    /// The holders in the asker's rack.
    pub rack: Option<&'a Holders>,
    /// Holders that become parents whatever their load.
    pub pinned: &'a [Slot],
    pub peers: &'a Peers,
    pub asker: Slot,
    /// The relays of the task, or of the asker's zone.
    pub relays: &'a [Slot],
    /// The number of links, at most [`MAX_PARENTS`].
    pub most: usize,
    /// From [`draw_seed`].
    pub draws: u64,
}

/// The start of an asker's sequence of draws for a task.
pub(crate) fn draw_seed(asker: NameHash, task: &Sha256Digest) -> u64 {
    rendezvous::score(rendezvous::mix(asker.raw()), task)
}

impl Choice<'_> {
    /// The asker's links from now on, kept ones first.
    pub fn links(mut self, before: &[Link]) -> Vec<Link> {
        let current = before.iter().filter_map(|link| self.link(link.slot));
        let current =
            current.filter(|link| !self.has_followers(link, FOLLOWERS + 1) && !self.is_kept_apart(link.slot));
        let mut links: Vec<_> = self.pinned.iter().filter_map(|slot| self.link(*slot)).collect();
        links.extend(current.filter(|link| !self.pinned.contains(&link.slot)));
        links.truncate(self.most);
        let full_without_source = links.len() == self.most && !links.iter().any(|l| l.class.is_complete());
        if full_without_source && self.holders.any_complete() {
            links.pop();
        }
        self.fill(&mut links, Class::CompleteSeed, 1);
        self.fill_from_rack(&mut links);
        self.fill(&mut links, Class::CompleteNode, COMPLETE_NODE_LINKS);
        for class in [Class::PartialNode, Class::CompleteNode, Class::CompleteSeed, Class::PartialSeed] {
            self.fill(&mut links, class, MAX_PARENTS);
        }
        self.add_suspects(&mut links);
        self.place_seeds(&mut links);
        links
    }

    /// Those that have all of a task of which nobody else has all, or a part of one of which nobody else has any.
    fn add_suspects(&self, links: &mut Vec<Link>) {
        if self.holders.any_complete() {
            return;
        }
        let classes = [Class::CompleteSeed, Class::CompleteNode, Class::PartialSeed, Class::PartialNode];
        let needed = classes.into_iter().filter(|class| class.is_complete() || links.is_empty());
        let all =
            needed.flat_map(|class| self.suspects.of(class).iter().map(move |slot| Link::near(*slot, class)));
        let last: Vec<_> = all.filter(|link| link.slot != self.asker).take(SUSPECT_LINKS).collect();
        links.truncate(MAX_PARENTS - last.len());
        links.extend(last);
    }

    /// How many nodes come before the seeds tells a relay which one it is, and all others that they are none.
    fn place_seeds(&self, links: &mut Vec<Link>) {
        let (seeds, nodes): (Vec<Link>, _) = links.iter().partition(|link| link.class.is_seed());
        *links = nodes;
        let relay = self.relays.iter().position(|relay| *relay == self.asker);
        let place = relay.unwrap_or(links.len()).min(links.len());
        links.splice(place..place, seeds);
    }

    /// Whether a node has as many followers, and there are others to choose. One that is complete may have twice as many: when the
    /// first ones of thousands are, all others would go to them.
    fn has_followers(&self, link: &Link, least: u32) -> bool {
        let (partial, complete) = (self.holders.of(Class::PartialNode), self.holders.of(Class::CompleteNode));
        let (least, others) = match link.class {
            Class::PartialNode => (least, partial.len() + complete.len()),
            Class::CompleteNode => (least * 2, partial.len()),
            Class::PartialSeed | Class::CompleteSeed | Class::Ingesting => return false,
        };
        // A node's links are counted over all tasks. Without the factor, every node that fetches several layers is always over the
        // limit, and every opener gets new parents on every tick.
        let is_full = |peer: &Peer| peer.links as usize >= least as usize * peer.open.len().max(1);
        others > MAX_PARENTS && self.peers.get(link.slot).is_some_and(is_full)
    }

    fn link(&self, slot: Slot) -> Option<Link> {
        let class = self.holders.class(slot).filter(|class| *class != Class::Ingesting)?;
        (slot != self.asker).then_some(Link::near(slot, class))
    }

    /// Adds holders of a class until it has `quota` links or all links are taken.
    fn fill(&mut self, links: &mut Vec<Link>, class: Class, quota: usize) {
        let members = self.holders.of(class);
        let have = links.iter().filter(|link| link.class == class).count();
        let want = quota.saturating_sub(have).min(self.most - links.len());
        if want == 0 || members.len() <= have {
            return;
        }
        if members.len() <= have + want + 1 {
            let rest = members.iter().filter(|slot| self.is_new(links, **slot));
            let rest = rest.map(|slot| Link::near(*slot, class));
            let rest: Vec<_> = rest.filter(|link| !self.has_followers(link, FOLLOWERS)).take(want).collect();
            links.extend(rest);
            return;
        }
        let end = links.len() + want;
        for attempt in 0..want * DRAWS_PER_LINK {
            if links.len() == end {
                break;
            }
            let (first, second) = (self.draw(members), self.draw(members));
            let candidates = [first, second].into_iter().filter(|slot| self.is_new(links, *slot));
            let best = candidates.min_by_key(|slot| self.peers.get(*slot).map_or(u64::MAX, load));
            let best = best.map(|slot| Link::near(slot, class));
            let takes_any = class == Class::PartialNode && attempt >= want * DRAWS_PER_LINK / 2;
            links.extend(best.filter(|link| takes_any || !self.has_followers(link, FOLLOWERS)));
        }
        // With a free place, a relay could not tell from its parents that it is one.
        while class == Class::PartialNode
            && links.len() < end
            && let Some(slot) = members.iter().find(|slot| self.is_new(links, **slot))
        {
            links.push(Link::near(*slot, class));
        }
    }

    /// Adds nodes of the asker's rack until it has [`RACK_LINKS`] of them. They take the places of partial nodes in other racks,
    /// because the first openers of a rack get their parents before its other nodes hold anything.
    fn fill_from_rack(&mut self, links: &mut Vec<Link>) {
        let Some(rack) = self.rack else { return };
        let is_mate = |link: &Link| rack.class(link.slot).is_some();
        let mut free = RACK_LINKS.saturating_sub(links.iter().filter(|link| is_mate(link)).count());
        for class in [Class::CompleteNode, Class::PartialNode] {
            let members = rack.of(class);
            for _ in 0..(free * 2).min(members.len() * 2) {
                let link = Link::near(self.draw(members), class);
                if free == 0 || !self.is_new(links, link.slot) || self.has_followers(&link, FOLLOWERS) {
                    continue;
                }
                let is_spare = |link: &Link| {
                    link.class == Class::PartialNode && !is_mate(link) && !self.pinned.contains(&link.slot)
                };
                match links.iter().rposition(is_spare) {
                    _ if links.len() < self.most => links.push(link),
                    Some(index) => links[index] = link,
                    None => return,
                }
                free -= 1;
            }
        }
    }

    fn is_new(&self, links: &[Link], slot: Slot) -> bool {
        slot != self.asker && links.iter().all(|link| link.slot != slot) && !self.is_kept_apart(slot)
    }

    /// True when the asker and this holder are both relays among many nodes. Links between them would take half of the relays' uploads.
    fn is_kept_apart(&self, slot: Slot) -> bool {
        self.holders.of(Class::PartialNode).len() > MANY_NODES
            && [self.asker, slot].iter().all(|slot| self.relays.contains(slot))
    }

    /// `members` is not empty.
    fn draw(&mut self, members: &[Slot]) -> Slot {
        self.draws = rendezvous::mix(self.draws);
        let scaled = (u128::from(self.draws) * members.len() as u128) >> 64;
        members[scaled as usize]
    }
}

fn load(peer: &Peer) -> u64 {
    u64::from(peer.links).saturating_add(peer.recent_upload_bytes / BYTES_PER_LINK)
}
