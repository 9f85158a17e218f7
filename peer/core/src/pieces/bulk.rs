//! The pieces that wait and that nobody waits for, found without a look at all others: a task may have millions.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::bits::Bits;
use crate::policy::BLOCK;

#[derive(Debug, Default)]
pub(crate) struct Bulk {
    pieces: Bits,
    /// The number of waiting pieces in each block; blocks with none are left out.
    blocks: BTreeMap<u32, u32>,
}

impl Bulk {
    pub fn new(len: u32) -> Self {
        Self { pieces: Bits::new(len), blocks: BTreeMap::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub fn set(&mut self, piece: u32) {
        if !self.pieces.get(piece) {
            self.pieces.set(piece);
            *self.blocks.entry(piece / BLOCK).or_default() += 1;
        }
    }

    pub fn clear(&mut self, piece: u32) {
        if self.pieces.get(piece) {
            self.pieces.clear(piece);
            let block = self.blocks.entry(piece / BLOCK).or_default();
            *block -= 1;
            if *block == 0 {
                self.blocks.remove(&(piece / BLOCK));
            }
        }
    }

    /// The ranges in which pieces wait: from `start` to the end, then from the beginning to `start`.
    pub fn around(&self, start: u32) -> impl Iterator<Item = Range<u32>> {
        let range = |(block, _): (&u32, &u32)| block * BLOCK..(block + 1) * BLOCK;
        let behind = self.blocks.range(start / BLOCK..).map(range);
        let before = self.blocks.range(..=start / BLOCK).map(range);
        behind
            .map(move |range| range.start.max(start)..range.end)
            .chain(before.map(move |range| range.start..range.end.min(start)))
    }

    /// The first that waits in this range and that `held` has.
    pub fn next_held(&self, held: &Bits, range: Range<u32>) -> Option<u32> {
        self.pieces.next_common(held, range)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_waits_is_found_once_all_around() {
        let mut bulk = Bulk::new(10_000);
        let all = Bits::all(10_000);
        let waiting = [3, 511, 512, 4_000, 4_001, 9_999];
        waiting.into_iter().chain([700, 3]).for_each(|piece| bulk.set(piece));
        [700, 700, 701].into_iter().for_each(|piece| bulk.clear(piece));
        for start in [0, 3, 4, 512, 4_001, 9_999] {
            let mut found = Vec::new();
            for range in bulk.around(start) {
                let mut from = range.start;
                while let Some(piece) = bulk.next_held(&all, from..range.end) {
                    found.push(piece);
                    from = piece + 1;
                }
            }
            let (before, behind): (Vec<u32>, Vec<u32>) = waiting.iter().partition(|piece| **piece < start);
            assert_eq!(found, [behind, before].concat(), "from {start}");
        }
        waiting.into_iter().for_each(|piece| bulk.clear(piece));
        assert!(bulk.is_empty());
    }
}
