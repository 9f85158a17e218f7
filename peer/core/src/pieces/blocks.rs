//! Blocks: the runs of a seekable layer's pieces that are requested from the registry together.
//!
//! Their borders are fixed, so a blob takes at most one request for each block, in whatever order its pieces are wanted.

use std::ops::Range;

use d7y_types::Span;

use crate::policy::{SPAN_BLOCK_BYTES, SPAN_GAP_BYTES};

#[derive(Debug, Default)]
pub(crate) struct Blocks {
    /// The pieces with their places, in the order of the blobs.
    placed: Vec<(u32, Span)>,
    /// Each piece's position in `placed`.
    positions: Vec<u32>,
    /// The first position of each block.
    firsts: Vec<u32>,
}

impl Blocks {
    /// `places` has one for each piece. Pieces with the same place are in the same block.
    pub fn new(places: Vec<Span>) -> Self {
        let mut placed = Vec::from_iter((0..).zip(places));
        placed.sort_by_key(|(_, place)| (place.blob, place.range.offset));
        let (mut positions, mut firsts, mut block) = (vec![0; placed.len()], vec![0], None::<Span>);
        for (position, (piece, place)) in (0..).zip(&placed) {
            positions[*piece as usize] = position;
            if place.range.is_empty() {
                continue;
            }
            let joined = block.and_then(|block| {
                adjoined(block, *place).filter(|all| *all == block || block.range.length < SPAN_BLOCK_BYTES)
            });
            firsts.extend((block.is_some() && joined.is_none()).then_some(position));
            block = joined.or(Some(*place));
        }
        Self { placed, positions, firsts }
    }

    /// The request for `first`: its block, and following blocks with a piece that `is_wanted`, until it has `most_bytes`.
    /// It ends at a piece that is not `is_needed`, unless the request covers that piece anyway.
    pub fn request(
        &self,
        first: u32,
        most_bytes: u64,
        is_wanted: impl Fn(u32) -> bool,
        is_needed: impl Fn(u32) -> bool,
    ) -> (Span, Vec<u32>) {
        let begin = self.positions[first as usize];
        let (mut span, mut pieces) = (self.placed[begin as usize].1, vec![first]);
        let mut take = |span: &mut Span, position: u32| {
            let (piece, place) = self.placed[position as usize];
            let joined = if place.range.is_empty() { *span } else { adjoined(*span, place)? };
            match is_needed(piece) {
                true => pieces.push(piece),
                false if joined != *span => return None,
                false => {}
            }
            *span = joined;
            Some(())
        };
        let block = self.block_of(begin);
        let _ = (block.start..begin).rev().try_for_each(|position| take(&mut span, position));
        let mut next = begin + 1..block.end;
        while next.clone().try_for_each(|position| take(&mut span, position)).is_some() {
            next = self.block_of(next.end);
            let mut following = next.clone().map(|position| self.placed[position as usize].0);
            if span.range.length >= most_bytes || !following.any(&is_wanted) {
                break;
            }
        }
        (span, pieces)
    }

    /// Empty behind the last position.
    fn block_of(&self, position: u32) -> Range<u32> {
        let (len, next) = (self.placed.len() as u32, self.firsts.partition_point(|first| *first <= position));
        if position >= len {
            len..len
        } else {
            self.firsts[next - 1]..self.firsts.get(next).copied().unwrap_or(len)
        }
    }
}

/// Both spans, if they lie close together in one blob.
fn adjoined(one: Span, other: Span) -> Option<Span> {
    one.join(other).filter(|all| all.range.length <= one.range.length + other.range.length + SPAN_GAP_BYTES)
}

#[cfg(test)]
mod tests {
    use d7y_types::ByteRange;

    use super::*;

    #[test]
    fn pieces_of_two_blobs_that_alternate_take_one_request_for_each_blob() {
        let place =
            |piece: u64| Span { blob: (piece % 2) as u16, range: ByteRange::new(piece / 2 * 1000, 1000) };
        let blocks = Blocks::new((0..8).map(place).collect());
        for (first, blob, expected) in [(2, 0, [2, 0, 4, 6]), (1, 1, [1, 3, 5, 7])] {
            let whole = Span { blob, range: ByteRange::new(0, 4000) };
            assert_eq!(blocks.request(first, 1, |_| true, |_| true), (whole, expected.into()));
        }
    }
}
