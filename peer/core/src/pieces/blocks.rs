//! Blocks: the runs of a seekable layer's pieces that are requested from the registry together.
//!
//! Their borders are fixed, so a blob takes at most one request for each block, in whatever order its pieces are wanted.

use std::ops::Range;

use d7y_types::Span;

use crate::policy::{SPAN_BLOCK_BYTES, SPAN_GAP_BYTES};

#[derive(Debug)]
pub(crate) struct Blocks {
    places: Vec<Span>,
    /// The first piece of each block.
    firsts: Vec<u32>,
}

impl Blocks {
    /// `places` has one for each piece. Pieces with the same place are in the same block.
    pub fn new(places: Vec<Span>) -> Self {
        let (mut firsts, mut block) = (vec![0], None::<Span>);
        for (piece, place) in (0..).zip(&places).filter(|(_, place)| !place.range.is_empty()) {
            let joined = block.and_then(|block| {
                adjoined(block, *place).filter(|all| *all == block || block.range.length < SPAN_BLOCK_BYTES)
            });
            firsts.extend((block.is_some() && joined.is_none()).then_some(piece));
            block = joined.or(Some(*place));
        }
        Self { places, firsts }
    }

    /// The request for `first`: its block, and following blocks with a piece that `is_wanted`, until it has `most_bytes`.
    /// It ends at a piece that is not `is_needed`, unless the request covers that piece anyway.
    pub fn request(
        &self,
        first: u32,
        most_bytes: u64,
        is_wanted: impl Fn(Range<u32>) -> bool,
        is_needed: impl Fn(u32) -> bool,
    ) -> (Span, Vec<u32>) {
        let (mut span, mut pieces) = (self.places[first as usize], vec![first]);
        let mut take = |span: &mut Span, piece: u32| {
            let place = self.places[piece as usize];
            let joined = if place.range.is_empty() { *span } else { adjoined(*span, place)? };
            match is_needed(piece) {
                true => pieces.push(piece),
                false if joined != *span => return None,
                false => {}
            }
            *span = joined;
            Some(())
        };
        let block = self.block_of(first);
        let _ = (block.start..first).rev().try_for_each(|piece| take(&mut span, piece));
        let mut next = first + 1..block.end;
        while next.clone().try_for_each(|piece| take(&mut span, piece)).is_some() {
            next = self.block_of(next.end);
            if next.is_empty() || span.range.length >= most_bytes || !is_wanted(next.clone()) {
                break;
            }
        }
        (span, pieces)
    }

    /// Empty behind the last piece.
    fn block_of(&self, piece: u32) -> Range<u32> {
        let (len, next) = (self.places.len() as u32, self.firsts.partition_point(|first| *first <= piece));
        if piece >= len {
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
