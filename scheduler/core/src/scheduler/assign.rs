//! An opener's assignment: its parents in its own zone and in others, and the holder of the origin lease.

use d7y_types::{Sha256Digest, rendezvous};

use super::Scheduler;
use crate::choice::{self, Choice, Link, MANY_NODES, MAX_PARENTS, Reach};
use crate::event::{Action, Assignment, Lease, Zoning};
use crate::holders::{Class, Holders};
use crate::peers::{Peers, Slot};
use crate::task::{Seat, Task};
use crate::topology::ZoneId;
use crate::zoned::Asker;

/// Seeds of its own zone that an opener is told of beside its parents. It may know them from its configuration.
const NEAR_SEEDS: usize = 8;

impl Scheduler {
    /// Chooses an opener's parents; the assignment if it differs from what the opener was told last.
    pub(super) fn decide(&mut self, slot: Slot, id: Sha256Digest) -> Option<Action> {
        self.decisions += 1;
        let asker = self.peers.get(slot)?;
        let task = self.tasks.get_mut(&id)?;
        let told = task.state();
        let lease = match told.holder {
            Some(holder) if holder == slot => Lease::Yourself(asker.info.clone()),
            Some(holder) => Lease::Peer(self.peers.get(holder)?.info.clone()),
            None if told.complete => Lease::Unneeded,
            None => Lease::Nobody,
        };
        if self.has_zones {
            task.sort_by_zone(&self.peers);
        }
        let opener = task.openers.get(&slot)?;
        let choice = Choice {
            holders: &task.holders,
            suspects: &task.suspects,
            rack: None,
            pinned: &[],
            peers: &self.peers,
            asker: slot,
            relays: &task.relays,
            most: MAX_PARENTS,
            draws: choice::draw_seed(asker.name_hash, &id).wrapping_add(opener.rounds),
        };
        let (links, seat) = match links_by_zone(task, choice, &opener.links) {
            Some((links, seat)) => (links, Some(Box::new(seat))),
            None => (choice.links(&opener.links), None),
        };
        let opener = task.openers.get_mut(&slot)?;
        opener.rounds += 1;
        if opener.links == links && opener.told == Some(told) && opener.seat == seat {
            return None;
        }
        let to = asker.info.id.clone();
        let zoning = seat.as_ref().and_then(|seat| zoning(&self.peers, seat, &links, told.holder));
        (opener.told, opener.seat) = (Some(told), seat);
        let before = std::mem::replace(&mut opener.links, links.clone());
        self.count_links(&before, |links| links.saturating_sub(1));
        self.count_links(&links, |links| links.saturating_add(1));
        let parents = links.iter().filter_map(|link| Some(self.peers.get(link.slot)?.info.clone()));
        let former = told.former.and_then(|slot| Some(self.peers.get(slot)?.info.clone()));
        let assignment =
            Assignment { task: id, parents: parents.collect(), index: told.index, lease, former, zoning };
        Some(Action::Assign { to, assignment })
    }

    /// A peer that has just come by the table begins to fetch: it hears of the others that do, and the first ones of it.
    pub(super) fn answer_partial(&mut self, slot: Slot, id: Sha256Digest) -> Vec<Action> {
        let Some(task) = self.tasks.get(&id) else { return Vec::new() };
        let zone = self.peers.topology.location(slot).zone;
        let local = task.zoned.as_ref().and_then(|zoned| zoned.local(zone));
        let others = local.map_or(&task.holders, |local| &local.holders).of(Class::PartialNode);
        let mut told = vec![slot];
        if others.len() <= MAX_PARENTS {
            told.extend(others.iter().filter(|other| **other != slot));
            let importers = task.zoned.iter().flat_map(|zoned| zoned.importers());
            told.extend(importers.filter(|importer| !others.contains(importer)));
        } else if others.len() > MANY_NODES {
            // One earlier node gets the chance to follow recent ones. Otherwise each node that comes within one tick could only follow
            // those just before it, and pieces would need one hop for every eleven nodes.
            let earlier = others[(rendezvous::mix(slot.number()) % others.len() as u64) as usize];
            let relays = local.map_or(&task.relays, |local| &local.relays);
            told.extend((earlier != slot && !relays.contains(&earlier)).then_some(earlier));
        }
        told.retain(|slot| task.openers.contains_key(slot));
        told.into_iter().filter_map(|slot| self.decide(slot, id)).collect()
    }

    /// A reserve is rarely used, so it does not count as load.
    pub(super) fn count_links(&mut self, links: &[Link], change: impl Fn(u32) -> u32) {
        for link in links.iter().filter(|link| link.reach != Reach::Reserve) {
            if let Some(peer) = self.peers.get_mut(link.slot) {
                peer.links = change(peer.links);
            }
        }
    }
}

/// Returns nothing without zones, for an unplaced asker, and while the task may depend on holders in quarantine.
fn links_by_zone(task: &Task, flat: Choice<'_>, before: &[Link]) -> Option<(Vec<Link>, Seat)> {
    let zoned = task.zoned.as_ref().filter(|_| task.suspects.is_empty() || task.holders.any_complete())?;
    let location = zoned.location(flat.asker).filter(|location| location.zone != ZoneId::UNPLACED)?;
    let local = zoned.local(location.zone)?;
    let importers = match local.importers() {
        importers if importers.contains(&flat.asker) => importers.to_vec(),
        // A seed that fetches a task needs all of it, and the zone's nodes may not.
        [] if local.holders.any_complete() => Vec::new(),
        _ if local.holders.class(flat.asker) == Some(Class::PartialSeed) => vec![flat.asker],
        _ => Vec::new(),
    };
    let place = importers.iter().position(|importer| *importer == flat.asker);
    let leased = task.lease_holder().map(|holder| flat.peers.topology.location(holder).zone);
    let draws = flat.peers.get(flat.asker)?.name_hash.raw();
    let far = zoned.far_links(Asker { zone: location.zone, place, before, leased, draws });
    let near = Choice {
        holders: &local.holders,
        suspects: &Holders::default(),
        rack: location.rack.and_then(|rack| local.racks.get(&rack)),
        pinned: &importers,
        relays: &local.relays,
        most: MAX_PARENTS - far.len(),
        ..flat
    };
    let mut links = near.links(before);
    links.extend(far);
    Some((links, Seat { zone: location.zone, importers, place }))
}

fn zoning(peers: &Peers, seat: &Seat, links: &[Link], lease_holder: Option<Slot>) -> Option<Zoning> {
    let address = |slot: Slot| peers.get(slot).map(|peer| peer.info.address.clone());
    let with = |reach| links.iter().filter(move |link| link.reach == reach).map(|link| link.slot);
    let is_near = |slot: &Slot| peers.topology.location(*slot).zone == seat.zone;
    let seeds = peers.seeds().map(|(slot, _)| slot).filter(is_near).take(NEAR_SEEDS);
    let mut near: Vec<Slot> = with(Reach::Near).chain(lease_holder.filter(is_near)).chain(seeds).collect();
    near.sort_unstable();
    near.dedup();
    Some(Zoning {
        zone: peers.topology.name(seat.zone)?.clone(),
        near: near.into_iter().filter_map(address).collect(),
        importers: seat.importers.iter().copied().filter_map(address).collect(),
        place: seat.place.unwrap_or_default() as u32,
        sources: with(Reach::Source).filter_map(address).collect(),
    })
}
