//! One task's holders and openers by zone, and the parents that a peer gets from other zones (`docs/adr/0044-zones.md`).
//!
//! Within its zone a peer gets parents as in a cluster without zones. A zone that has no complete holder has up to [`IMPORTERS`]
//! nodes, each of which fetches one share of the pieces from another zone. Zones feed each other in a tree, so a seed still sends
//! each piece once.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::choice::{Link, RELAYS, Reach};
use crate::holders::{Class, Holders};
use crate::peers::Slot;
use crate::topology::{Location, ZoneId};

/// Nodes of a zone that import a task. Each is a parent of the others, so that it sees what the zone has already.
pub const IMPORTERS: usize = 4;
/// Parents in another zone from which an importer fetches its share.
const SOURCES: usize = 4;
/// A zone's own nodes use all of its upload capacity but one link's. It feeds one zone, and one more for this many openers,
/// which slows them by 3 %.
const OPENERS_PER_EXPORT: usize = 32;
/// Partial holders that are examined to replace an importer. Most of them are openers.
const REPLACEMENT_LOOKS: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Zoned {
    locations: HashMap<Slot, Location>,
    zones: BTreeMap<ZoneId, Local>,
}

/// The task in one zone.
#[derive(Debug, Default)]
pub(crate) struct Local {
    pub holders: Holders,
    pub racks: HashMap<u64, Holders>,
    /// The openers that fetch from the zone's own seed.
    pub relays: Vec<Slot>,
    /// Openers that hold a part. They import while the zone has no complete holder.
    importers: Vec<Slot>,
    openers: BTreeSet<Slot>,
}

/// A peer's part in a task.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Part {
    pub class: Option<Class>,
    pub is_open: bool,
}

/// A peer whose parents in other zones are chosen.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Asker<'a> {
    pub zone: ZoneId,
    /// Its index among the importers, if it is one.
    pub place: Option<usize>,
    pub before: &'a [Link],
    /// The zone of the origin lease's holder.
    pub leased: Option<ZoneId>,
    pub draws: u64,
}

impl Zoned {
    pub fn local(&self, zone: ZoneId) -> Option<&Local> {
        self.zones.get(&zone)
    }

    /// The importers of all zones.
    pub fn importers(&self) -> impl Iterator<Item = Slot> {
        self.zones.values().flat_map(|local| local.importers().iter().copied())
    }

    pub fn location(&self, slot: Slot) -> Option<Location> {
        self.locations.get(&slot).copied()
    }

    /// Records a peer's location and part. True when the relays or importers of a zone have changed.
    pub fn set(&mut self, slot: Slot, location: Location, part: Part) -> bool {
        let left = self.location(slot).filter(|before| *before != location);
        let has_left = left.is_some_and(|before| self.set(slot, before, Part::default()));
        match part.class.is_some() || part.is_open {
            true => self.locations.insert(slot, location),
            false => self.locations.remove(&slot),
        };
        let local = self.zones.entry(location.zone).or_default();
        let has_changed = local.set(slot, location.rack, part);
        if local.holders.is_empty() && local.openers.is_empty() {
            self.zones.remove(&location.zone);
        }
        has_left || has_changed
    }

    /// An importer's sources, and one holder as a reserve unless the zone has a complete seed.
    pub fn far_links(&self, asker: Asker<'_>) -> Vec<Link> {
        let mut links = asker.place.map(|place| self.sources(asker, place)).unwrap_or_default();
        let has_seed = |local: &Local| !local.holders.of(Class::CompleteSeed).is_empty();
        if !self.local(asker.zone).is_some_and(has_seed) {
            let reserve = self.reserve(asker).filter(|new| links.iter().all(|link| link.slot != new.slot));
            links.extend(reserve);
        }
        links
    }

    fn sources(&self, asker: Asker<'_>, place: usize) -> Vec<Link> {
        let Some(upstream) = self.upstream(asker) else { return Vec::new() };
        let complete = upstream.holders.of(Class::CompleteNode);
        // A complete node stays a source. Nodes that are still fetching are better than a few complete ones, which feed them.
        let kept = asker.before.iter().filter(|link| link.reach == Reach::Source).map(|link| link.slot);
        let kept = kept.filter(|slot| self.far_class(asker, *slot) == Some(Class::CompleteNode));
        let fetching = if upstream.holders.any_complete() { &upstream.relays } else { &upstream.importers };
        let fetching = rotated(fetching, (place * SOURCES) as u64).filter(|slot| {
            complete.len() < SOURCES && upstream.holders.class(*slot) == Some(Class::PartialNode)
        });
        let mut slots: Vec<Slot> = fetching.take(SOURCES).collect();
        if slots.is_empty() {
            let drawn = rotated(complete, asker.draws).take(SOURCES);
            let kept: Vec<Slot> = kept.collect();
            slots.extend(kept.iter().copied().chain(drawn.filter(|slot| !kept.contains(slot))).take(SOURCES));
        }
        if slots.is_empty() {
            let seeds = [Class::CompleteSeed, Class::PartialSeed].map(|class| upstream.holders.of(class));
            slots.extend(seeds.into_iter().find_map(|seeds| rotated(seeds, asker.draws).next()));
        }
        let link = |slot| Some(Link { slot, class: self.far_class(asker, slot)?, reach: Reach::Source });
        slots.into_iter().filter_map(link).collect()
    }

    /// The zone that feeds the asker's. Zones that have the task come first in the tree, or else the zone that reads its origin.
    fn upstream(&self, asker: Asker<'_>) -> Option<&Local> {
        let is_root = |id: &ZoneId, local: &Local| local.holders.any_complete() || asker.leased == Some(*id);
        let is_fed = |id: &ZoneId, local: &Local| *id != ZoneId::UNPLACED && !local.importers.is_empty();
        let roots = self.zones.iter().filter(|(id, local)| is_root(id, local));
        let fed = self.zones.iter().filter(|(id, local)| !is_root(id, local) && is_fed(id, local));
        let order: Vec<_> = roots.clone().chain(fed).collect();
        let position = order.iter().position(|(id, _)| **id == asker.zone)?;
        let Some(rank) = position.checked_sub(roots.count()).filter(|_| position > 0) else {
            // No peer is complete, so other zones may have pieces that the root lacks.
            return order.iter().rev().find(|(id, _)| **id != asker.zone).map(|(_, local)| *local);
        };
        let exports = order[..position].iter().flat_map(|(_, local)| {
            let complete = local.holders.of(Class::CompleteNode).len();
            std::iter::repeat_n(*local, complete.max(1) + local.openers.len() / OPENERS_PER_EXPORT)
        });
        exports.take(rank + 1).last()
    }

    /// The best holder in another zone. Waiting reads use it for pieces that the zone lacks, and every fetch does when nothing else works.
    fn reserve(&self, asker: Asker<'_>) -> Option<Link> {
        let classes = [Class::CompleteSeed, Class::CompleteNode, Class::PartialSeed, Class::PartialNode];
        classes.into_iter().find_map(|class| {
            let kept = asker.before.iter().filter(|link| link.reach == Reach::Reserve).map(|link| link.slot);
            let mut kept = kept.filter(|slot| self.far_class(asker, *slot) == Some(class));
            let far = self.zones.iter().filter(|(id, _)| **id != asker.zone);
            let mut drawn = far.filter_map(|(_, local)| rotated(local.holders.of(class), asker.draws).next());
            Some(Link { slot: kept.next().or_else(|| drawn.next())?, class, reach: Reach::Reserve })
        })
    }

    /// The class of a holder that is in another zone than the asker.
    fn far_class(&self, asker: Asker<'_>, slot: Slot) -> Option<Class> {
        let zone = self.location(slot).map(|location| location.zone).filter(|zone| *zone != asker.zone)?;
        self.local(zone)?.holders.class(slot)
    }
}

impl Local {
    /// There are none once the zone has a complete holder.
    pub fn importers(&self) -> &[Slot] {
        if self.holders.any_complete() { &[] } else { &self.importers }
    }

    fn set(&mut self, slot: Slot, rack: Option<u64>, part: Part) -> bool {
        self.holders.set(slot, part.class);
        if let Some(rack) = rack {
            let holders = self.racks.entry(rack).or_default();
            holders.set(slot, part.class);
            if holders.is_empty() {
                self.racks.remove(&rack);
            }
        }
        match part.is_open {
            true => self.openers.insert(slot),
            false => self.openers.remove(&slot),
        };
        let partial = self.holders.of(Class::PartialNode).iter().rev().take(REPLACEMENT_LOOKS);
        let can_import = part.is_open && part.class == Some(Class::PartialNode);
        let others = partial.filter(|other| self.openers.contains(other));
        seat(&mut self.relays, RELAYS, (slot, part.is_open), self.openers.iter())
            | seat(&mut self.importers, IMPORTERS, (slot, can_import), others)
    }
}

/// Gives a qualified peer a free seat, or replaces one that no longer qualifies. The others keep their seats, and so their shares.
fn seat<'a>(
    seats: &mut Vec<Slot>,
    most: usize,
    (slot, qualifies): (Slot, bool),
    mut others: impl Iterator<Item = &'a Slot>,
) -> bool {
    match seats.iter().position(|seated| *seated == slot) {
        None if qualifies && seats.len() < most => seats.push(slot),
        Some(index) if !qualifies => match others.find(|other| !seats.contains(other)) {
            Some(other) => seats[index] = *other,
            None => drop(seats.swap_remove(index)),
        },
        _ => return false,
    }
    true
}

/// All slots, beginning at the one that `start` selects.
fn rotated(slots: &[Slot], start: u64) -> impl Iterator<Item = Slot> {
    let (before, behind) = slots.split_at((start % slots.len().max(1) as u64) as usize);
    behind.iter().chain(before).copied()
}
