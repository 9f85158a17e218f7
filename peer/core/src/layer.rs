use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use d7y_types::{Lane, Moment, Role};

use crate::bulk::Bulk;
use crate::spans::{SpanState, Unheld};
use crate::turn::Turn;
use crate::{Bits, ParentId};

/// Read-ahead behind a sequential reader starts at this many chunks and doubles.
const READ_AHEAD_FIRST: u32 = 4;
/// About 4 MiB of ordinary chunks: at 100 Mbit/s a tenth of a second of link, which hides the round trips.
const READ_AHEAD_MOST: u32 = 64;
/// Chunks of other formats may have MiBs: of those, read-ahead takes so much for each.
const ORDINARY_FRAME_BYTES: u64 = 32 << 10;
/// A demand this little ahead of the last one still counts as sequential: the kernel skips what it has cached.
const SEQUENTIAL_GAP: u32 = 8;

/// However small its frame, a chunk counts for this much: a background window is then at most the 4096 frames that a
/// server queues per lane before it stops reading requests, demands among them.
const MIN_WEIGHT_BYTES: u64 = 64;

/// After so many times that a parent said that it had a chunk and did not give it, or gave something else, it is not believed
/// again: an eviction is one, and a parent that says so in turn would be asked for ever.
const BROKEN_PROMISES: u8 = 2;

/// Chunks that are compared when one is chosen that nobody waits for.
const CANDIDATES: usize = 32;
/// Chunks that are looked at for them, and the blocks in which they are sought.
const MOST_LOOKS: u32 = 1024;
const MOST_BLOCKS: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChunkState {
    Absent,
    /// Waits in the queue of this lane.
    Wanted(Lane),
    /// Wanted, but no parent holds it: goes back to its lane when a holder appears.
    Unheld(Lane),
    InFlight,
    Present,
}

/// One layer as the planner sees it.
#[derive(Debug)]
pub(crate) struct LayerState {
    pub frame_bytes: Vec<u32>,
    pub chunks: Vec<ChunkState>,
    missing: u32,
    pub holders: HashMap<ParentId, Bits>,
    /// How many nodes hold a chunk, of those that are parents: seeds hold all.
    copies: Vec<u16>,
    /// Those of the holders that are nodes.
    nodes: BTreeSet<ParentId>,
    pub turn: Turn,
    /// Since when a seed may have been asked for what nobody waits for.
    pub planned_since: Option<Moment>,
    /// Parents that the scheduler names now; others are for readers. Nothing when nobody has named any.
    pub named: Option<BTreeSet<ParentId>>,
    /// How often a parent broke its word on a chunk.
    broken: HashMap<(ParentId, u32), u8>,
    /// Of how many chunks that was so, by parent.
    denied: HashMap<ParentId, u32>,
    /// The chunks in state `Unheld`.
    pub unheld: Unheld,
    /// Of a seekable layer.
    pub spans: Option<Box<SpanState>>,
    /// Those that wait in a lane in which nobody waits for one of them.
    bulk: Bulk,
    /// Where the search for a parent's next such chunk goes on.
    cursors: HashMap<ParentId, u32>,
    /// In which order chunks are fetched that nobody waits for.
    order: Order,
    reader: Reader,
}

/// The last reader of a layer.
#[derive(Debug, Default)]
struct Reader {
    /// Where the next read counts as sequential: from behind the last one to a little behind what was read ahead.
    expected: Range<u32>,
    ahead: u32,
}

/// A walk over all chunks in equal steps, which comes to each once. Peers that walk differently have something to trade; if all
/// went from the front to the back, whoever has the layer would send each chunk to each of them.
#[derive(Debug, Clone, Copy)]
struct Order {
    len: u64,
    first: u64,
    step: u64,
    /// The step back: `step * back = 1`, modulo `len`.
    back: u64,
}

impl Order {
    fn new(rotation: u64, len: u32) -> Self {
        let len = u64::from(len).max(1);
        let (first, wanted) = (rotation % len, (rotation >> 32) % len);
        let steps = (0..len).map(|more| (wanted + more) % len);
        let found = steps.filter_map(|step| Some((step, inverse(step, len)?))).next();
        let (step, back) = found.unwrap_or((1, 1));
        Self { len, first, step, back }
    }

    fn chunk(self, place: u32) -> u32 {
        ((self.first + u64::from(place) * self.step) % self.len) as u32
    }

    fn place(self, chunk: u32) -> u32 {
        ((u64::from(chunk) + self.len - self.first) % self.len * self.back % self.len) as u32
    }
}

/// The number that a step is multiplied with to give one, modulo `len`: there is one when the two have no common divisor.
fn inverse(step: u64, len: u64) -> Option<u64> {
    let (mut remainders, mut factors) = ((len as i64, step as i64), (0_i64, 1_i64));
    while remainders.1 != 0 {
        let quotient = remainders.0 / remainders.1;
        remainders = (remainders.1, remainders.0 - quotient * remainders.1);
        factors = (factors.1, factors.0 - quotient * factors.1);
    }
    (remainders.0 == 1).then(|| factors.0.rem_euclid(len as i64) as u64)
}

impl LayerState {
    /// `rotation` differs from peer to peer, and with it the order of what nobody waits for.
    pub fn new(frame_bytes: Vec<u32>, present: &Bits, rotation: u64) -> Self {
        let state = |(n, bytes): (usize, &u32)| match *bytes == 0 || present.get(n as u32) {
            true => ChunkState::Present,
            false => ChunkState::Absent,
        };
        let chunks: Vec<_> = frame_bytes.iter().enumerate().map(state).collect();
        let missing = chunks.iter().filter(|state| **state != ChunkState::Present).count() as u32;
        let order = Order::new(rotation, chunks.len() as u32);
        Self {
            missing,
            frame_bytes,
            holders: HashMap::new(),
            copies: vec![0; chunks.len()],
            nodes: BTreeSet::new(),
            turn: Turn::default(),
            planned_since: None,
            named: None,
            broken: HashMap::new(),
            denied: HashMap::new(),
            unheld: Unheld::default(),
            spans: None,
            bulk: Bulk::new(chunks.len() as u32),
            cursors: HashMap::new(),
            order,
            chunks,
            // The first read of a layer says nothing about the next.
            reader: Reader::default(),
        }
    }

    pub fn len(&self) -> u32 {
        self.chunks.len() as u32
    }

    /// What the parent holds, but for what it is not believed.
    pub fn set_holder(&mut self, parent: ParentId, role: Role, mut bits: Bits) {
        let doubted =
            self.broken.iter().filter(|((by, _), times)| *by == parent && **times >= BROKEN_PROMISES);
        doubted.for_each(|((_, chunk), _)| bits.clear(*chunk));
        self.forget_copies(parent);
        if role == Role::Node {
            self.nodes.insert(parent);
            bits.iter().for_each(|chunk| self.copies[chunk as usize] += 1);
        }
        self.holders.insert(parent, bits);
    }

    fn forget_copies(&mut self, parent: ParentId) {
        if self.nodes.remove(&parent)
            && let Some(bits) = self.holders.get(&parent)
        {
            bits.iter().for_each(|chunk| self.copies[chunk as usize] -= 1);
        }
    }

    /// What the parent holds besides; returns those of the chunks that it is believed.
    pub fn add_held(&mut self, parent: ParentId, chunks: impl IntoIterator<Item = u32>) -> Vec<u32> {
        let len = self.len();
        let Some(bits) = self.holders.get_mut(&parent) else { return Vec::new() };
        let is_believed = |chunk: &u32| {
            let is_doubted = |times: &u8| *times >= BROKEN_PROMISES;
            *chunk < len
                && (self.broken.is_empty() || !self.broken.get(&(parent, *chunk)).is_some_and(is_doubted))
        };
        let chunks: Vec<u32> = chunks.into_iter().filter(is_believed).collect();
        self.spans.iter_mut().for_each(|spans| spans.has_come(parent));
        let is_node = self.nodes.contains(&parent);
        for chunk in chunks.iter().copied() {
            self.copies[chunk as usize] += u16::from(is_node && !bits.get(chunk));
            bits.set(chunk);
        }
        chunks
    }

    pub fn remove_holder(&mut self, parent: ParentId) {
        self.forget_copies(parent);
        self.holders.remove(&parent);
        self.cursors.remove(&parent);
        self.broken.retain(|(by, _), _| *by != parent);
        self.denied.remove(&parent);
    }

    /// The parent does not have a chunk after all, or sent something else. True once that is so of a quarter of the layer: it is no
    /// holder of it, whatever it says elsewhere.
    pub fn broke_promise(&mut self, parent: ParentId, chunk: u32) -> bool {
        let quarter = self.len().div_ceil(4);
        let mut is_none = false;
        if let Some(bits) = self.holders.get_mut(&parent).filter(|bits| bits.get(chunk)) {
            bits.clear(chunk);
            let denied = self.denied.entry(parent).or_default();
            *denied += 1;
            is_none = *denied == quarter;
            self.copies[chunk as usize] -= u16::from(self.nodes.contains(&parent));
            let times = self.broken.entry((parent, chunk)).or_default();
            *times = times.saturating_add(1);
        }
        is_none
    }

    /// What a chunk takes of a parent's window.
    pub fn weight(&self, chunk: u32) -> u64 {
        u64::from(self.frame_bytes[chunk as usize]).max(MIN_WEIGHT_BYTES)
    }

    /// All chunks, in background order.
    pub fn all(&self) -> impl Iterator<Item = u32> + use<> {
        let order = self.order;
        (0..self.len()).map(move |place| order.chunk(place))
    }

    /// These chunks in background order.
    pub fn in_order(&self, chunks: impl IntoIterator<Item = u32>) -> Vec<u32> {
        let mut asked = Bits::new(self.len());
        chunks.into_iter().for_each(|chunk| asked.set(chunk));
        self.all().filter(|chunk| asked.get(*chunk)).collect()
    }

    pub fn is_complete(&self) -> bool {
        self.missing == 0
    }

    /// Notes that a chunk came; false when there is no such chunk.
    pub fn arrived(&mut self, chunk: u32) -> bool {
        if chunk >= self.len() {
            return false;
        }
        self.spans.iter_mut().for_each(|spans| spans.arrived(chunk));
        if self.replace(chunk, ChunkState::Present) != ChunkState::Present {
            self.missing -= 1;
        }
        true
    }

    /// Notes that a chunk went; zeros stay.
    pub fn gone(&mut self, chunk: u32) {
        let fetched = self.frame_bytes.get(chunk as usize).is_some_and(|bytes| *bytes > 0);
        if fetched && self.replace(chunk, ChunkState::Absent) == ChunkState::Present {
            self.missing += 1;
        }
    }

    /// Marks a chunk as wanted; true when it is to be queued in that lane.
    pub fn want(&mut self, chunk: u32, lane: Lane) -> bool {
        match self.chunks.get(chunk as usize) {
            Some(ChunkState::Absent) => {}
            Some(ChunkState::Wanted(current) | ChunkState::Unheld(current)) if lane < *current => {}
            _ => return false,
        }
        self.replace(chunk, ChunkState::Wanted(lane));
        true
    }

    /// Notes a read and returns the chunks that a sequential reader will want next.
    pub fn read_ahead(&mut self, read: Range<u32>) -> Range<u32> {
        let sequential = self.reader.expected.contains(&read.start);
        self.reader.ahead = match sequential {
            true => (self.reader.ahead * 2).clamp(READ_AHEAD_FIRST, READ_AHEAD_MOST),
            false => 0,
        };
        let mut ahead = read.end..read.end.saturating_add(self.reader.ahead).min(self.len());
        if self.spans.is_some() {
            let mut left = Some(u64::from(self.reader.ahead) * ORDINARY_FRAME_BYTES);
            let is_too_far = |chunk: &u32| {
                left = left.and_then(|left| left.checked_sub(self.weight(*chunk)));
                left.is_none()
            };
            ahead.end = ahead.clone().find(is_too_far).unwrap_or(ahead.end);
        }
        self.reader.expected = read.end..ahead.end.saturating_add(SEQUENTIAL_GAP);
        ahead
    }

    pub fn waits_in(&self, chunk: u32, lane: Lane) -> bool {
        self.chunks.get(chunk as usize) == Some(&ChunkState::Wanted(lane))
    }

    /// Nobody waits for a chunk any more; true when it is to be queued in the background instead.
    pub fn demote(&mut self, chunk: u32) -> bool {
        match self.chunks.get(chunk as usize) {
            Some(ChunkState::Wanted(lane)) if *lane < Lane::Background => {
                self.replace(chunk, ChunkState::Wanted(Lane::Background));
                true
            }
            Some(ChunkState::Unheld(_)) => {
                self.set_aside(chunk, Lane::Background);
                false
            }
            _ => false,
        }
    }

    /// Takes a chunk out of the queues until a holder appears.
    pub fn set_aside(&mut self, chunk: u32, lane: Lane) {
        self.replace(chunk, ChunkState::Unheld(lane));
        self.unheld[lane as usize].insert(chunk);
        self.spans.iter_mut().for_each(|spans| spans.is_unheld([chunk]));
    }

    /// Puts a chunk back when it was set aside; returns the lane to queue it in.
    pub fn take_back(&mut self, chunk: u32) -> Option<Lane> {
        let ChunkState::Unheld(lane) = *self.chunks.get(chunk as usize)? else { return None };
        self.replace(chunk, ChunkState::Wanted(lane));
        Some(lane)
    }

    /// Chunks that were set aside and that `holder` has, in background order.
    pub fn unheld_of(&self, holder: ParentId) -> Vec<u32> {
        let Some(bits) = self.holders.get(&holder) else { return Vec::new() };
        let mut held: Vec<u32> =
            self.unheld.iter().flatten().copied().filter(|chunk| bits.get(*chunk)).collect();
        held.sort_by_cached_key(|chunk| self.order.place(*chunk));
        held
    }

    pub fn is_unheld(&self, chunk: u32) -> bool {
        matches!(self.chunks.get(chunk as usize), Some(ChunkState::Unheld(_)))
    }

    /// Whether a chunk is neither here nor with any parent.
    pub fn is_nowhere(&self, chunk: u32) -> bool {
        self.chunks.get(chunk as usize) != Some(&ChunkState::Present) && !self.is_held(chunk)
    }

    pub fn has_bulk(&self) -> bool {
        !self.bulk.is_empty()
    }

    /// Whether no node among the parents holds a chunk.
    pub fn is_new(&self, chunk: u32) -> bool {
        // Other peers name chunks, too, and may have another table.
        self.copies.get(chunk as usize).is_none_or(|copies| *copies == 0)
    }

    pub fn holders_of(&self, chunk: u32) -> Vec<ParentId> {
        self.holders.iter().filter(|(_, bits)| bits.get(chunk)).map(|(id, _)| *id).collect()
    }

    /// Whether any parent holds a chunk.
    pub fn is_held(&self, chunk: u32) -> bool {
        !self.is_new(chunk) || self.holders.values().any(|bits| bits.get(chunk))
    }

    /// The rarest of the next chunks that a parent holds and that wait in this lane: what many hold can be had later.
    pub fn next_of(
        &mut self,
        parent: ParentId,
        lane: Lane,
        fits: impl Fn(&Self, u32) -> bool,
    ) -> Option<u32> {
        let start = self.cursors.get(&parent).copied().unwrap_or_else(|| self.order.chunk(parent.0));
        let bits = self.holders.get(&parent)?;
        let (mut found, mut looks, mut next) = (Vec::new(), 0, start);
        for range in self.bulk.around(start).take(MOST_BLOCKS) {
            next = range.start;
            while found.len() < CANDIDATES
                && looks < MOST_LOOKS
                && let Some(chunk) = self.bulk.next_held(bits, next..range.end)
            {
                looks += 1;
                next = chunk + 1;
                found.extend((self.waits_in(chunk, lane) && fits(self, chunk)).then_some(chunk));
            }
            if found.len() >= CANDIDATES || looks >= MOST_LOOKS {
                break;
            }
            next = range.end;
        }
        self.cursors.insert(parent, next);
        found.into_iter().min_by_key(|chunk| self.copies[*chunk as usize])
    }

    /// Whether a chunk that no parent holds is wanted in this lane or a more urgent one.
    pub fn has_unheld(&self, least: Lane) -> bool {
        self.unheld[..=least as usize].iter().any(|unheld| !unheld.is_empty())
    }

    /// The only way in which a chunk changes its state.
    pub fn replace(&mut self, chunk: u32, state: ChunkState) -> ChunkState {
        let before = std::mem::replace(&mut self.chunks[chunk as usize], state);
        if let ChunkState::Unheld(lane) = before {
            self.unheld[lane as usize].remove(&chunk);
        }
        let is_bulk = |state| matches!(state, ChunkState::Wanted(Lane::Preheat | Lane::Background));
        match (is_bulk(before), is_bulk(state)) {
            (false, true) => self.bulk.set(chunk),
            (true, false) => self.bulk.clear(chunk),
            _ => {}
        }
        before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_order_comes_to_each_chunk_once_and_knows_its_place() {
        for len in [1, 2, 3, 12, 97, 800] {
            for rotation in [0, 1, 7 << 32, u64::MAX, 0x1234_5678_9abc_def0] {
                let order = Order::new(rotation, len);
                let chunks: Vec<u32> = (0..len).map(|place| order.chunk(place)).collect();
                let all: BTreeSet<u32> = chunks.iter().copied().collect();
                assert_eq!(all.len() as u32, len, "{order:?}");
                assert!((0..).zip(&chunks).all(|(place, chunk)| order.place(*chunk) == place), "{order:?}");
            }
        }
    }
}
