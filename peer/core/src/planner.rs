use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use d7y_types::rendezvous::NameHash;
use d7y_types::{Lane, Moment, Role};

use crate::hedge::Hedge;
use crate::layer::{ChunkState, LayerState};
use crate::layers::{LayerId, Layers};
use crate::owed::Owed;
use crate::parent::{Parent, Window, guess};
use crate::policy::{BEHIND_RELAYS, STALL_LOOKS};
use crate::turn::Turn;
use crate::{Bits, LayerKey, plan};

/// Chunks that wait for a parent's window and are passed over in one call. More would cost time on every arrival.
const LOOK_PAST: usize = 8;

/// A parent, as numbered by the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ParentId(pub u32);

/// Chunks to ask of one parent in one message.
#[derive(Debug, PartialEq, Eq)]
pub struct Request {
    pub parent: ParentId,
    pub layer: LayerKey,
    pub lane: Lane,
    pub chunks: Vec<u32>,
}

#[derive(Debug, Clone)]
pub struct Limits {
    /// Bytes asked of one parent and not yet received, by lane. A demand waits behind at most the lower ones.
    pub window_bytes: [u64; Lane::COUNT],
    /// The lower lanes may have more under way at a fast parent: what it has shown to deliver in this time.
    pub window_time: Duration,
    /// Background waits until no reader has wanted anything for this long.
    pub quiet: Duration,
    /// A preheat waits while something more urgent is under way, but not longer than this for its next window.
    pub preheat_patience: Duration,
    /// A chunk asked for this long ago is asked of somebody else.
    pub overdue: Duration,
    /// A parent that was late this long ago, has not said a word since, and is late again, hangs.
    pub hanging: Duration,
    /// A parent that has not said a word for this long while readers wait hangs too: between two frames of a slow link less
    /// passes.
    pub silent: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            window_bytes: [8 << 20, 512 << 10, 128 << 10, 128 << 10],
            window_time: Duration::from_millis(10),
            quiet: Duration::from_secs(2),
            preheat_patience: Duration::from_millis(250),
            overdue: Duration::from_secs(5),
            hanging: Duration::from_secs(5),
            silent: Duration::from_secs(3),
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct InFlight {
    /// Where it was asked for.
    lane: Lane,
    /// Who waits for it by now.
    wanted: Lane,
    parent: ParentId,
    since: Moment,
}

/// Owns what is wanted, what is under way and who holds what.
#[derive(Debug)]
pub struct Planner {
    limits: Limits,
    layers: Layers,
    /// Chunks in the order asked for, by lane. An entry whose chunk has moved on is stale and skipped.
    queues: [VecDeque<(LayerId, u32)>; Lane::COUNT],
    parents: HashMap<ParentId, Parent>,
    /// Bounded by the parents' windows.
    in_flight: HashMap<(LayerId, u32), InFlight>,
    /// What was asked for, oldest first. An entry that `in_flight` does not have so is stale and skipped.
    asked: VecDeque<((LayerId, u32), Moment)>,
    last_urgent: Option<Moment>,
    last_preheat: Option<Moment>,
    hanging: BTreeSet<ParentId>,
    /// Parents that were late since any of them said a word, and since when.
    unanswered: Option<(BTreeSet<ParentId>, Moment)>,
    /// Until when nodes have kept this peer busy, as far as that is not long ago: each chunk counts for the time it took.
    busy_until: Moment,
    /// What a chunk has taken lately that nobody waited for.
    flight_time: Duration,
    /// Until when it waits to hear who else fetches.
    alone_until: Option<Moment>,
    hedge: Hedge,
    owed: Owed,
    /// Whose planner it is: peers fetch different chunks first, so that they have something to trade.
    me: NameHash,
}

impl Planner {
    pub fn new(limits: Limits, me: NameHash) -> Self {
        Self {
            limits,
            layers: Layers::default(),
            queues: Default::default(),
            parents: HashMap::new(),
            in_flight: HashMap::new(),
            asked: VecDeque::new(),
            last_urgent: None,
            last_preheat: None,
            hanging: BTreeSet::new(),
            unanswered: None,
            busy_until: Moment::START,
            flight_time: Duration::ZERO,
            alone_until: None,
            hedge: Hedge::default(),
            owed: Owed::default(),
            me,
        }
    }

    /// `frame_bytes` holds the transfer size of each chunk, 0 for chunks of zeros (which are never fetched).
    pub fn add_layer(&mut self, layer: LayerKey, frame_bytes: Vec<u32>, present: &Bits) {
        self.layers.add(layer, || LayerState::new(frame_bytes, present, self.me.raw()));
    }

    pub fn remove_layer(&mut self, layer: LayerKey) {
        let Some(id) = self.layers.id(layer) else { return };
        self.requeue(|(of, _), _| *of == id);
        self.owed.forget_layer(id, layer);
        self.layers.remove(layer);
    }

    pub fn add_parent(&mut self, parent: ParentId, role: Role, name: NameHash) {
        self.parents.entry(parent).or_insert_with(|| Parent::new(role, name));
    }

    /// Whether the parent is to be asked only for what nobody else has.
    pub fn doubt(&mut self, parent: ParentId, doubted: bool) {
        self.parents.entry(parent).and_modify(|parent| parent.doubted = doubted);
    }

    /// What was under way at the parent is wanted again.
    pub fn remove_parent(&mut self, parent: ParentId) {
        self.parents.remove(&parent);
        self.hanging.remove(&parent);
        self.unanswered.take_if(|(parents, _)| parents.remove(&parent) && parents.is_empty());
        self.layers.iter_mut().for_each(|layer| layer.remove_holder(parent));
        self.owed.forget_parent(parent);
        self.requeue(|_, flight| flight.parent == parent);
    }

    /// What the parent holds of a layer; replaces what it said before.
    pub fn set_holding(&mut self, layer: LayerKey, parent: ParentId, bits: Bits) {
        let Some(role) = self.parents.get(&parent).map(|parent| parent.role) else { return };
        let Some((id, state)) = self.layers.get_mut(layer) else { return };
        if state.len() == bits.len() {
            state.set_holder(parent, role, bits);
            let found = state.unheld_of(parent);
            self.queue_unheld(id, found);
        }
    }

    /// What came to the parent since it said what it holds.
    pub fn add_holding(&mut self, layer: LayerKey, parent: ParentId, chunks: impl IntoIterator<Item = u32>) {
        let Some((id, state)) = self.layers.get_mut(layer) else { return };
        let chunks = state.add_held(parent, chunks);
        self.queue_unheld(id, chunks);
    }

    /// The parents of a layer as the scheduler names them, in its order, and the numbers of those that are connected.
    pub fn set_parents(&mut self, layer: LayerKey, named: &[plan::Parent], connected: BTreeSet<ParentId>) {
        if let Some((_, state)) = self.layers.get_mut(layer) {
            (state.turn, state.named) = (Turn::of(named), Some(connected));
        }
    }

    pub fn is_present(&self, layer: LayerKey, chunk: u32) -> bool {
        self.layers.get(layer).is_some_and(|s| s.chunks.get(chunk as usize) == Some(&ChunkState::Present))
    }

    /// Whether all chunks of a known layer are on this node.
    pub fn is_complete(&self, layer: LayerKey) -> bool {
        self.layers.get(layer).is_some_and(LayerState::is_complete)
    }

    /// Queues what is missing of these chunks; demands of one call are one read, in order.
    pub fn want(&mut self, layer: LayerKey, chunks: impl IntoIterator<Item = u32>, lane: Lane, now: Moment) {
        let Some((id, state)) = self.layers.get_mut(layer) else { return };
        let len = state.len();
        let mut read: Option<Range<u32>> = None;
        // What nobody waits for in this order is fetched in another one by each peer.
        let chunks = match lane {
            Lane::Demand | Lane::Prefetch => chunks.into_iter().collect(),
            Lane::Preheat | Lane::Background => state.in_order(chunks),
        };
        for chunk in chunks.into_iter().filter(|chunk| *chunk < len) {
            if state.want(chunk, lane) {
                self.queues[lane as usize].push_back((id, chunk));
            } else if let Some(flight) = self.in_flight.get_mut(&(id, chunk)) {
                flight.wanted = flight.wanted.min(lane);
            }
            read = Some(read.map_or(chunk, |read| read.start)..chunk + 1);
        }
        if let Some(read) = read.filter(|_| lane == Lane::Demand) {
            for chunk in state.read_ahead(read) {
                if state.want(chunk, Lane::Prefetch) {
                    self.queues[Lane::Prefetch as usize].push_back((id, chunk));
                }
            }
        }
        if lane < Lane::Preheat {
            self.last_urgent = Some(now);
        }
    }

    /// Whoever waited for the chunk has given up: nothing is owed any more, but it would do no harm.
    pub fn demote(&mut self, layer: LayerKey, chunk: u32) {
        let Some((id, state)) = self.layers.get_mut(layer) else { return };
        if state.demote(chunk) {
            self.queues[Lane::Background as usize].push_back((id, chunk));
        } else if let Some(flight) = self.in_flight.get_mut(&(id, chunk)) {
            flight.wanted = Lane::Background;
        }
    }

    /// The parent has said something, whatever becomes of it.
    pub fn heard(&mut self, parent: ParentId) {
        self.unanswered = None;
        self.parents.entry(parent).and_modify(Parent::answered);
    }

    /// Parents that are connected and do not answer: the caller lets go of them.
    pub fn take_hanging(&mut self) -> BTreeSet<ParentId> {
        std::mem::take(&mut self.hanging)
    }

    /// Queues all that is missing of a layer in the background lane.
    pub fn want_rest(&mut self, layer: LayerKey, now: Moment) {
        let Some(all) = self.layers.get(layer).map(LayerState::all) else { return };
        self.want(layer, all, Lane::Background, now);
    }

    /// A verified chunk is on this node, from whomever.
    pub fn arrived(&mut self, layer: LayerKey, chunk: u32, now: Moment) {
        let Some((id, state)) = self.layers.get_mut(layer) else { return };
        if !state.arrived(chunk) {
            return;
        }
        self.hedge.arrived(state.weight(chunk));
        let flight = self.in_flight.remove(&(id, chunk));
        self.owed.arrived(id, layer, chunk, flight.map(|flight| flight.parent));
        if let Some(flight) = flight
            && let Some(parent) = self.parents.get_mut(&flight.parent)
        {
            parent.delivered(flight.lane, state.weight(chunk), flight.since, now);
            if flight.lane >= Lane::Preheat {
                self.flight_time = (self.flight_time * 7 + now.since(flight.since)) / 8;
            }
            if parent.role == Role::Node {
                let counts = now.since(flight.since).max(BEHIND_RELAYS / 10);
                let busy_until = self.busy_until.max(now - BEHIND_RELAYS * 2) + counts;
                self.busy_until = busy_until.min(now);
            }
        }
    }

    /// The parent said that it has no such chunk, or sent a bad one: ask another. True once it has shown that it is no holder of the
    /// layer.
    pub fn refused(&mut self, layer: LayerKey, chunk: u32, by: ParentId) -> bool {
        let Some((id, state)) = self.layers.get_mut(layer) else { return false };
        let is_none = state.broke_promise(by, chunk);
        self.parents.entry(by).and_modify(Parent::answered);
        if self.in_flight.get(&(id, chunk)).is_some_and(|flight| flight.parent == by) {
            self.put_back(id, chunk);
        }
        is_none
    }

    /// A chunk could not be kept (disk full): it was delivered, but is absent again.
    pub fn dropped(&mut self, layer: LayerKey, chunk: u32, now: Moment) {
        self.arrived(layer, chunk, now);
        if let Some((_, state)) = self.layers.get_mut(layer) {
            state.gone(chunk);
        }
    }

    /// Whether a chunk that no parent holds is wanted in this lane or a more urgent one.
    pub fn has_orphans(&self, layer: LayerKey, lane: Lane) -> bool {
        self.layers.get(layer).is_some_and(|layer| layer.has_unheld(lane))
    }

    /// Whether a chunk is neither here nor with any parent, wanted or not, and also while it waits behind others.
    pub fn is_nowhere(&self, layer: LayerKey, chunk: u32) -> bool {
        self.layers.get(layer).is_some_and(|layer| layer.is_nowhere(chunk))
    }

    /// Whether a chunk is wanted and no parent holds it.
    pub fn is_orphan(&self, layer: LayerKey, chunk: u32) -> bool {
        self.layers.get(layer).is_some_and(|layer| layer.is_unheld(chunk))
    }

    /// Requests to send now, highest lane first.
    pub fn next_requests(&mut self, now: Moment) -> Vec<Request> {
        let limit = self.limits.silent;
        let silent = |(id, parent): (&ParentId, &mut Parent)| parent.is_silent(now, limit).then_some(*id);
        self.hanging.extend(self.parents.iter_mut().filter_map(silent));
        self.requeue_overdue(now);
        self.leave_stalled(now);
        self.pass_over_slow(now);
        let mut requests = Vec::new();
        let plan = |lane| self.plan_lane(lane, now, &mut requests);
        let readers_served = [Lane::Demand, Lane::Prefetch].into_iter().all(plan);
        let undisturbed = readers_served && !self.parents.values().any(Parent::is_urgent);
        let starved = self.last_preheat.is_none_or(|at| now.since(at) >= self.limits.preheat_patience);
        if undisturbed || starved {
            let before = requests.len();
            let preheats_served = self.plan_lane(Lane::Preheat, now, &mut requests);
            if requests.len() > before {
                self.last_preheat = Some(now);
            }
            if readers_served && preheats_served && self.is_quiet(now) {
                self.plan_lane(Lane::Background, now, &mut requests);
            }
        }
        requests
    }

    /// When to call `next_requests` again although nothing happened.
    pub fn next_wake(&self, now: Moment) -> Duration {
        let soon = match self.last_urgent {
            Some(at) if !self.is_quiet(now) => (at + self.limits.quiet).since(now),
            _ => self.limits.overdue,
        };
        let preheat = match self.queues[Lane::Preheat as usize].is_empty() {
            true => Duration::MAX,
            false => self.limits.preheat_patience,
        };
        let alone =
            self.alone_until.filter(|until| *until > now).map_or(Duration::MAX, |until| until.since(now));
        let stall = if self.parents.values().any(Parent::is_urgent) { STALL_LOOKS } else { Duration::MAX };
        soon.min(preheat).min(alone).min(stall).clamp(Duration::from_millis(10), Duration::from_secs(1))
    }

    fn is_quiet(&self, now: Moment) -> bool {
        self.last_urgent.is_none_or(|at| now.since(at) >= self.limits.quiet)
    }

    fn ask(&mut self, question: Question, now: Moment, out: &mut Vec<Request>) {
        let Question { layer, chunk, parent, lane } = question;
        let Some((key, state)) = self.layers.by_id(layer) else { return };
        state.replace(chunk, ChunkState::InFlight);
        self.in_flight.insert((layer, chunk), InFlight { lane, wanted: lane, parent, since: now });
        self.asked.push_back(((layer, chunk), now));
        let chosen = self.parents.get_mut(&parent).expect("chosen from this map");
        chosen.asked(lane, state.weight(chunk), now);
        append(out, parent, key, lane, chunk);
    }

    fn window(&self, lane: Lane) -> Window {
        let (bytes, time) = (self.limits.window_bytes[lane as usize], self.limits.window_time);
        Window { bytes, time: if lane == Lane::Demand { Duration::ZERO } else { time } }
    }

    fn terms(&self, lane: Lane, now: Moment) -> Terms {
        Terms { lane, window: self.window(lane), guess: guess(self.parents.values()), now }
    }

    /// Assigns what waits in a lane; false when something that has holders is left for want of window.
    fn plan_lane(&mut self, lane: Lane, now: Moment, out: &mut Vec<Request>) -> bool {
        if self.queues[lane as usize].is_empty() {
            return true;
        }
        if lane >= Lane::Preheat {
            self.plan_bulk(lane, now, out);
            return self.set_unheld_aside(lane);
        }
        let terms = self.terms(lane, now);
        // What waits for the window of one parent does not keep what others hold.
        let mut blocked = Vec::new();
        while blocked.len() < LOOK_PAST
            && let Some((id, chunk)) = self.queues[lane as usize].pop_front()
        {
            let layer = self.layers.by_id(id).filter(|(_, state)| state.waits_in(chunk, lane));
            let Some((_, state)) = layer else { continue };
            match choose(&self.parents, state, chunk, terms) {
                Choice::NoWindow => blocked.push((id, chunk)),
                Choice::NoHolder => state.set_aside(chunk, lane),
                Choice::Parent(parent) => self.ask(Question { layer: id, chunk, parent, lane }, now, out),
            }
        }
        let done = blocked.is_empty();
        blocked.into_iter().rev().for_each(|entry| self.queues[lane as usize].push_front(entry));
        done
    }

    fn queue_unheld(&mut self, id: LayerId, chunks: Vec<u32>) {
        let Some((_, state)) = self.layers.by_id(id) else { return };
        for chunk in chunks {
            if let Some(lane) = state.take_back(chunk) {
                self.queues[lane as usize].push_back((id, chunk));
            }
        }
    }

    fn requeue(&mut self, which: impl Fn(&(LayerId, u32), &InFlight) -> bool) {
        let hit = self.in_flight.iter().filter(|(key, flight)| which(key, flight));
        let mut hit: Vec<_> = hit.map(|(key, _)| *key).collect();
        hit.sort_unstable();
        hit.into_iter().rev().for_each(|(id, chunk)| self.put_back(id, chunk));
    }

    fn put_back(&mut self, id: LayerId, chunk: u32) {
        let Some(flight) = self.in_flight.remove(&(id, chunk)) else { return };
        let Some((_, state)) = self.layers.by_id(id) else { return };
        state.replace(chunk, ChunkState::Wanted(flight.wanted));
        self.queues[flight.wanted as usize].push_front((id, chunk));
        if let Some(parent) = self.parents.get_mut(&flight.parent) {
            parent.forget(flight.lane, state.weight(chunk));
        }
    }
}

/// A chunk that is asked of a parent now.
#[derive(Clone, Copy)]
struct Question {
    layer: LayerId,
    chunk: u32,
    parent: ParentId,
    lane: Lane,
}

/// What a choice goes by, beside who holds the chunk.
#[derive(Clone, Copy)]
struct Terms {
    lane: Lane,
    window: Window,
    /// The rate of a parent that has shown none, in bytes per second.
    guess: f64,
    now: Moment,
}

enum Choice {
    Parent(ParentId),
    NoWindow,
    NoHolder,
}

/// The holder with the shortest estimated queue. When its window is full the chunk waits for it: another holder would
/// take longer still.
fn choose(
    parents: &HashMap<ParentId, Parent>,
    state: &LayerState,
    chunk: u32,
    Terms { lane, window, guess, now }: Terms,
) -> Choice {
    let bytes = state.weight(chunk);
    let mut best: Option<((bool, f64), ParentId, bool)> = None;
    for (id, bits) in &state.holders {
        let Some(parent) = parents.get(id).filter(|_| bits.get(chunk)) else { continue };
        let is_left = lane < Lane::Preheat && parent.has_stalled(now);
        let cost = (is_left, parent.cost(lane, bytes, guess));
        if best.is_none_or(|(least, at, _)| (cost, *id) < (least, at)) {
            best = Some((cost, *id, parent.has_room(lane, bytes, window)));
        }
    }
    match best {
        Some((_, parent, true)) => Choice::Parent(parent),
        Some(_) => Choice::NoWindow,
        None => Choice::NoHolder,
    }
}

fn append(out: &mut Vec<Request>, parent: ParentId, layer: LayerKey, lane: Lane, chunk: u32) {
    let open = out.iter_mut().find(|r| r.parent == parent && r.layer == layer && r.lane == lane);
    match open {
        Some(request) => request.chunks.push(chunk),
        None => out.push(Request { parent, layer, lane, chunks: vec![chunk] }),
    }
}

mod stalled;
pub(crate) mod supplied;
mod trade;

#[cfg(test)]
mod tests;
