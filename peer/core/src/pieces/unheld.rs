//! The pieces of a task that are wanted and that no parent holds.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use d7y_types::Lane;

#[derive(Debug, Default)]
pub(crate) struct Unheld {
    lanes: [BTreeSet<u32>; Lane::COUNT],
    /// The prefetch lane keeps its order, which is that in which a container will read.
    by_rank: BTreeMap<u64, u32>,
    ranks: HashMap<u32, u64>,
}

impl Unheld {
    pub fn insert(&mut self, piece: u32, lane: Lane) {
        if self.lanes[lane as usize].insert(piece) && lane == Lane::Prefetch {
            let rank = self.by_rank.last_key_value().map_or(0, |(last, _)| last + 1);
            self.by_rank.insert(rank, piece);
            self.ranks.insert(piece, rank);
        }
    }

    pub fn remove(&mut self, piece: u32, lane: Lane) {
        if self.lanes[lane as usize].remove(&piece)
            && lane == Lane::Prefetch
            && let Some(rank) = self.ranks.remove(&piece)
        {
            self.by_rank.remove(&rank);
        }
    }

    pub fn of(&self, lane: Lane) -> &BTreeSet<u32> {
        &self.lanes[lane as usize]
    }

    /// The pieces of a lane in the order in which they are to be read.
    pub fn in_order(&self, lane: Lane) -> Box<dyn Iterator<Item = u32> + '_> {
        match lane {
            Lane::Prefetch => Box::new(self.by_rank.values().copied()),
            _ => Box::new(self.of(lane).iter().copied()),
        }
    }

    pub fn all(&self) -> impl Iterator<Item = u32> {
        Lane::ALL.into_iter().flat_map(|lane| self.in_order(lane))
    }

    /// True when this lane or a more urgent one has a piece.
    pub fn has_any(&self, least: Lane) -> bool {
        self.lanes[..=least as usize].iter().any(|pieces| !pieces.is_empty())
    }
}
