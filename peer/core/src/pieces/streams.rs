//! Downloads: programs that take a file from its first byte to its last.
//!
//! Fetched as a container's reads are, every piece would be asked of the seed by all nodes at the same moment. Fetched as a preheat's
//! are, the first byte might come last. So a download's pieces are traded like a preheat's, but within a window that moves along the file.

use std::collections::VecDeque;
use std::ops::Range;

use d7y_types::Lane;

use crate::policy::{MOST_STREAMS, ROUNDS_BEHIND, STREAM_WINDOW};

/// The downloads of one task.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    /// The first has waited longest for its turn.
    all: VecDeque<InOrder>,
    /// While the disk is behind: the most pieces that are fetched ahead of a reader.
    ahead: Option<u32>,
}

#[derive(Debug)]
struct InOrder {
    rest: Range<u32>,
    /// The lowest lane that it waits for.
    lane: Lane,
    /// The last piece that its reader has waited for, if the reader has come.
    reader: Option<u32>,
}

/// A peer's place among those that share the fetching from seeds. Pieces are dealt to them in rounds: shares by lot would be too uneven
/// for a window.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Seat {
    pub place: u32,
    pub peers: u32,
    /// The rounds by which this peer's requests are ahead of its pieces. The others have as many on their way.
    pub lead: u32,
}

impl Seat {
    /// This peer's next piece of those that are new. The pieces of peers who are far behind, or fetch nothing, are dealt to the others.
    fn next(self, window: Range<u32>, is_new: impl Fn(u32) -> bool) -> Option<u32> {
        let Self { place, peers, lead } = self;
        let own = window.clone().find(|piece| piece % peers == place && is_new(*piece));
        let behind = (ROUNDS_BEHIND + lead) * peers;
        let overtaken = window.start..own.unwrap_or(window.end).saturating_sub(behind);
        let overtaken: Vec<u32> = overtaken.filter(|piece| is_new(*piece)).collect();
        let keeps_up = |other: &u32| overtaken.iter().all(|piece| piece % peers != *other);
        let present: Vec<u32> = (0..peers).filter(keeps_up).collect();
        overtaken
            .iter()
            .copied()
            .find(|piece| present[(piece / peers) as usize % present.len()] == place)
            .or(own)
    }
}

impl Streams {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn readers(&self) -> usize {
        self.all.iter().filter(|stream| stream.reader.is_some()).count()
    }

    /// True when the pieces of this lane are fetched within the windows. A download holds up no lane before its own.
    pub fn orders(&self, lane: Lane) -> bool {
        self.all.iter().any(|stream| stream.lane <= lane)
    }

    /// Notes the rest of a download: of one that is known, if that is at about the same place.
    pub fn note(&mut self, rest: Range<u32>, lane: Lane) {
        let is_near = |known: &&mut InOrder| {
            (known.rest.end, known.lane) == (rest.end, lane)
                && known.rest.start.abs_diff(rest.start) < STREAM_WINDOW
        };
        match self.all.iter_mut().find(is_near) {
            Some(known) => {
                known.rest.start = known.rest.start.min(rest.start);
                known.reader = known.reader.max(Some(rest.start));
            }
            None => self.all.push_front(InOrder { reader: Some(rest.start), rest, lane }),
        }
        self.all.truncate(MOST_STREAMS);
    }

    /// Notes a download whose reader has not come yet, unless there is one already.
    pub fn expect(&mut self, rest: Range<u32>) {
        if self.is_empty() {
            self.all.push_front(InOrder { rest, lane: Lane::Preheat, reader: None });
        }
    }

    pub fn limit(&mut self, ahead: Option<u32>) {
        self.ahead = ahead;
    }

    /// Moves each to its first piece that is still to come in its lane, and forgets those that have none.
    pub fn advance(&mut self, is_to_come: impl Fn(u32, Lane) -> bool) {
        self.all.retain_mut(|InOrder { rest, lane, .. }| {
            rest.start = rest.clone().find(|piece| is_to_come(*piece, *lane)).unwrap_or(rest.end);
            rest.start < rest.end
        });
    }

    /// The pieces that may be asked for now, the most urgent first.
    pub fn windows(&self) -> impl Iterator<Item = u32> {
        self.all.iter().flat_map(|stream| self.window(stream))
    }

    /// The piece that this seat is to fetch from a seed, of those that are new. A window ends at the first piece that is not wanted
    /// yet: with none of its own pieces left, a peer would otherwise take all others for slow.
    pub fn dealt(
        &self,
        seat: Seat,
        is_wanted: impl Fn(u32) -> bool,
        is_new: impl Fn(u32) -> bool,
    ) -> Option<u32> {
        self.all.iter().map(|stream| self.window(stream)).find_map(|window| {
            let end = window.clone().find(|piece| !is_wanted(*piece)).unwrap_or(window.end);
            seat.next(window.start..end, &is_new)
        })
    }

    /// A piece was asked for: its download has had its turn.
    pub fn asked(&mut self, piece: u32) {
        let served = self.all.iter().position(|stream| self.window(stream).contains(&piece));
        let served = served.and_then(|at| self.all.remove(at));
        self.all.extend(served);
    }

    fn window(&self, InOrder { rest, reader, .. }: &InOrder) -> Range<u32> {
        let limit =
            self.ahead.map_or(rest.end, |ahead| reader.map_or(0, |reader| reader.saturating_add(ahead)));
        rest.start..rest.end.min(rest.start.saturating_add(STREAM_WINDOW)).min(limit).max(rest.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downloads_at_different_places_take_turns() {
        let mut streams = Streams::default();
        [5000..9000, 0..9000, 3..9000].into_iter().for_each(|rest| streams.note(rest, Lane::Preheat));
        let mut asked = Vec::new();
        for _ in 0..4 {
            streams.advance(|piece, _| !asked.contains(&piece));
            let next = streams.windows().next().unwrap();
            streams.asked(next);
            asked.push(next);
        }
        assert_eq!(asked, [0, 5000, 1, 5001]);
    }

    #[test]
    fn each_piece_is_dealt_to_one_of_the_peers_that_keep_up() {
        // Of three peers the last has fetched nothing, the others their first 30 pieces.
        let is_new = |piece| piece >= 90 || piece % 3 == 2;
        let next = |window: Range<u32>| {
            [0, 1].map(|place| Seat { place, peers: 3, lead: 0 }.next(window.clone(), is_new))
        };
        assert_eq!(next(0..128), [Some(2), Some(5)]);
        assert_eq!(next(83..128), [Some(90), Some(91)], "it may be on its way");
        assert_eq!(next(83..90), [None, None]);
    }

    #[test]
    fn the_pieces_of_others_are_left_to_them_when_little_is_wanted_ahead() {
        let mut streams = Streams::default();
        streams.note(0..1000, Lane::Preheat);
        let (seat, is_others) = (Seat { place: 0, peers: 8, lead: 0 }, |piece| piece < 24 && piece % 8 != 0);
        assert_eq!(streams.dealt(seat, |piece| piece < 24, is_others), None);
        assert_eq!(streams.dealt(seat, |_| true, is_others), Some(1));
    }

    #[test]
    fn a_limit_keeps_the_window_near_its_reader() {
        let mut streams = Streams::default();
        streams.expect(0..1000);
        streams.limit(Some(10));
        assert_eq!(streams.windows().count(), 0);
        streams.note(2..1000, Lane::Preheat);
        streams.advance(|piece, _| piece >= 9);
        assert_eq!(Vec::from_iter(streams.windows()), [9, 10, 11]);
        streams.limit(None);
        assert_eq!(streams.windows().count(), STREAM_WINDOW as usize);
    }

    #[test]
    fn none_is_kept_beyond_its_end_and_no_more_than_some() {
        let mut streams = Streams::default();
        (1..1000).for_each(|end| streams.note(end - 1..end, Lane::Preheat));
        assert_eq!(streams.windows().count(), MOST_STREAMS);
        streams.advance(|_, _| false);
        assert!(streams.is_empty());
    }
}
