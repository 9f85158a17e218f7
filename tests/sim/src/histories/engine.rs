//! A model of a node's engine for one file. It carries out the core's actions, as `peer/engine/src/fetch` does.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use d7y_peer_core::{
    Action, Arrival, Bits, Consent, Core, DiskBacklog, DiskLag, DiskState, Errand, Event, Layout, LinkEvent,
    ParentId, Policy, ReaderId, Seed, Seeds, Stock, TaskEvent,
};
use d7y_types::{FailureCode, Lane, Moment, OpenFailure, Role, Sha256Digest, TaskId};

use super::store::{FILE, Store};
use super::{Fault, History, PIECE_BYTES, STEP, TIMEOUT};

const TASK: TaskId = Sha256Digest([7; 32]);
/// The reader that waits for the whole file.
const REFILL: ReaderId = ReaderId(u64::MAX);

pub(super) struct Node {
    history: History,
    core: Core,
    store: Store,
    events: VecDeque<Event>,
    /// The next piece of the first download, until the index is known.
    staged: u32,
    /// The pieces that the origin is sending again, and those that the seed was asked for.
    from_origin: Option<VecDeque<u32>>,
    from_seed: VecDeque<(ParentId, u32)>,
    link: Option<ParentId>,
    /// The bytes that the link can still carry.
    credit: f64,
    /// The readers that wait at the core, each with its failure once it is refused.
    waiting: HashMap<ReaderId, Option<FailureCode>>,
    gone: Option<FailureCode>,
    origin_bytes: u64,
    arrivals: u32,
}

impl Node {
    pub fn new(history: &History) -> Self {
        let store =
            Store::new(Bits::new(history.pieces), history.disk_rate, history.buffer_bytes, Moment::START);
        let (events, from_origin, from_seed, waiting) = Default::default();
        let mut node = Self {
            history: history.clone(),
            core: new_core(),
            store,
            events,
            staged: 0,
            from_origin,
            from_seed,
            link: None,
            credit: 0.0,
            waiting,
            gone: None,
            origin_bytes: 0,
            arrivals: 0,
        };
        node.start(history.has_seed);
        node
    }

    pub fn suffer(&mut self, fault: Fault, now: Moment) {
        match fault {
            Fault::Restart => {
                let (old, limit_bytes) = (&self.store, self.disk_state(now).limit_bytes);
                let has_index = old.is_committed;
                self.store = Store::new(old.written.clone(), old.disk_rate, limit_bytes, now);
                (self.events, self.from_origin, self.from_seed, self.link, self.waiting) = Default::default();
                self.core = new_core();
                self.staged = self.missing().first().copied().unwrap_or(self.history.pieces);
                self.start(has_index);
            }
            Fault::Memory(bytes) => self.store.rules.set_limit(bytes, now),
            Fault::DiskRate(rate) => self.store.disk_rate = rate,
            Fault::Start => self.store.rules.note_starts(now + Duration::from_secs(5), now),
            Fault::Gone(code) => {
                self.gone.get_or_insert(code);
                self.from_seed.clear();
                self.events.extend(self.link.take().map(|link| Event::Link(link, LinkEvent::Lost)));
            }
        }
    }

    pub fn step(&mut self, now: Moment) {
        self.credit = self.credit.min(PIECE_BYTES as f64) + self.history.link_rate * STEP.as_secs_f64();
        while self.credit >= PIECE_BYTES as f64 && self.receive(now) {
            self.credit -= PIECE_BYTES as f64;
            self.arrivals += 1;
            self.run_core(now);
        }
        self.store.drain(now);
        if self.history.has_copies {
            self.store.upload_copy(now);
        }
        let (lag, ahead_bytes) = (self.store.rules.update_lag(now), self.disk_state(now).limit_bytes / 2);
        let backlog = DiskBacklog { ahead_bytes, is_full: lag == DiskLag::Full };
        self.events.push_back(Event::DiskBehind((lag != DiskLag::None).then_some(backlog)));
        if self.store.is_committed {
            let discarded = self.store.rules.pieces.add_task(FILE).changes.take().unwrap_or_default();
            self.tell(TaskEvent::Absent(
                discarded.into_iter().filter(|piece| !self.store.has(*piece)).collect(),
            ));
            let is_drained = self.store.rules.pieces.bytes() == 0;
            if is_drained && !self.waiting.contains_key(&REFILL) && !self.is_complete() {
                self.wait(REFILL, Lane::Preheat, self.missing());
            }
        }
        self.run_core(now);
    }

    /// True if the reader has got its piece, and false while it waits.
    pub fn read(&mut self, reader: usize, piece: u32, saves: bool, now: Moment) -> Result<bool, FailureCode> {
        let reader = ReaderId(reader as u64);
        if saves {
            self.store.rules.note_saved(FILE, now);
        }
        if self.store.read(piece, now) {
            return Ok(true);
        }
        match self.waiting.get(&reader).copied() {
            // A response that has begun goes on, so the first download fails only after a restart.
            _ if !self.store.is_committed => {
                self.store.rules.pieces.add_task(FILE).waiting_readers = 1;
                return self.gone.filter(|_| self.from_origin.is_none()).map_or(Ok(false), Err);
            }
            Some(Some(code)) => {
                self.waiting.remove(&reader);
                return Err(code);
            }
            Some(None) => {}
            None => self.wait(reader, Lane::Demand, vec![piece]),
        }
        Ok(false)
    }

    pub fn disk_state(&self, now: Moment) -> DiskState {
        self.store.rules.state(now)
    }

    pub fn memory_bytes(&self) -> u64 {
        self.store.rules.memory_bytes()
    }

    pub fn origin_bytes(&self) -> u64 {
        self.origin_bytes
    }

    pub fn is_complete(&self) -> bool {
        self.store.is_committed && (0..self.history.pieces).all(|piece| self.store.written.get(piece))
    }

    pub fn is_source_gone(&self) -> bool {
        self.gone.is_some()
    }

    fn start(&mut self, has_index: bool) {
        let seed = self.history.has_seed.then(|| Seed { address: "seed".into(), id: Some("seed".into()) });
        self.events.push_back(Event::Seeds(Seeds {
            others: Vec::from_iter(seed),
            are_asked: true,
            ..Seeds::default()
        }));
        if has_index {
            self.commit();
        } else if self.gone.is_none() {
            self.from_origin = Some(VecDeque::new());
        }
    }

    fn commit(&mut self) {
        self.store.commit();
        self.store.rules.pieces.add_task(FILE).waiting_readers = 0;
        let (mut present, frame_bytes) =
            (Bits::new(self.history.pieces), vec![PIECE_BYTES as u32; self.history.pieces as usize]);
        (0..self.history.pieces).filter(|piece| self.store.has(*piece)).for_each(|piece| present.set(piece));
        self.tell(TaskEvent::Stored { frame_bytes, present, layout: Layout::Stream });
        self.tell(TaskEvent::Engaged);
    }

    /// Takes one piece from the link. False if none can come now.
    fn receive(&mut self, now: Moment) -> bool {
        if let Some((link, piece)) = self.from_seed.pop_front() {
            self.store.keep(piece, true, now);
            self.events.push_back(Event::Link(link, LinkEvent::Received(PIECE_BYTES as u32)));
            self.tell(TaskEvent::Arrived { piece, from: Some(link), arrival: Arrival::Kept });
            return true;
        }
        let Some(coming) = self.from_origin.as_mut().filter(|_| self.store.rules.has_room(FILE, 0, now))
        else {
            return false;
        };
        if !self.store.is_committed {
            if self.staged == self.history.pieces {
                self.from_origin = None;
                self.commit();
                return false;
            }
            self.store.keep(self.staged, self.history.has_version && self.staged > 0, now);
            self.staged += 1;
        } else if let Some(piece) = coming.pop_front().filter(|_| self.gone.is_none()) {
            self.store.keep(piece, false, now);
            self.tell(TaskEvent::Arrived { piece, from: None, arrival: Arrival::Kept });
        } else {
            let outcome = self.gone.map_or(Ok(()), |code| Err(OpenFailure::new(code, "the file is gone")));
            self.from_origin = None;
            // As in the engine, a piece that was discarded during the read is no sign that another read would fail.
            self.tell(TaskEvent::OriginRead(
                outcome,
                Stock { is_whole: self.gone.is_none(), ..self.stock() },
            ));
            return false;
        }
        self.origin_bytes += PIECE_BYTES;
        true
    }

    fn run_core(&mut self, now: Moment) {
        self.events.push_back(Event::Tick);
        while let Some(event) = self.events.pop_front() {
            self.core.apply(event, now).into_iter().for_each(|action| self.carry_out(action));
        }
    }

    fn carry_out(&mut self, action: Action) {
        match action {
            Action::Dial(link, _) if self.gone.is_some() => {
                self.events.push_back(Event::Link(link, LinkEvent::Unreachable))
            }
            Action::Dial(link, _) => {
                self.link = Some(link);
                self.events.push_back(Event::Link(link, LinkEvent::Connected("seed".into())));
            }
            Action::Drop(link) => self.from_seed.retain(|(from, _)| *from != link),
            Action::Bind(link, _) | Action::Rebind(link, _) if self.gone.is_none() => {
                let mut all = Bits::new(self.history.pieces);
                (0..self.history.pieces).for_each(|piece| all.set(piece));
                self.events.push_back(Event::Link(link, LinkEvent::Holds(TASK, Some(all))));
            }
            Action::Get(request) if self.gone.is_none() => {
                self.from_seed.extend(request.pieces.iter().map(|piece| (request.parent, *piece)));
            }
            Action::Release(reader) | Action::Dismiss(reader) => drop(self.waiting.remove(&reader)),
            Action::Refuse(reader, failure) => drop(self.waiting.insert(reader, Some(failure.code))),
            Action::TakeStock => self.events.push_back(Event::Stock(vec![(TASK, self.stock())])),
            Action::Errand(_, Errand::Ask { peer, .. }) => {
                let answer = if self.gone.is_some() { Consent::Silent } else { Consent::SeesToIt };
                self.tell(TaskEvent::Answered(peer, answer));
            }
            Action::Errand(_, Errand::TakeSlot) => {
                self.tell(TaskEvent::Slot { has_waited: false, stock: self.stock() })
            }
            Action::ReadOrigin(_, d7y_peer_core::Reread { wanted, .. }) => {
                let pieces = wanted.clone().chain(0..wanted.start);
                self.from_origin = Some(pieces.filter(|piece| !self.store.has(*piece)).collect());
            }
            // Nothing answers them: the node has no scheduler, no children and no seekable layer.
            _ => {}
        }
    }

    fn wait(&mut self, reader: ReaderId, lane: Lane, pieces: Vec<u32>) {
        self.waiting.insert(reader, None);
        self.tell(TaskEvent::Read { reader, lane, pieces });
    }

    fn missing(&self) -> Vec<u32> {
        (0..self.history.pieces).filter(|piece| !self.store.has(*piece)).collect()
    }

    fn stock(&self) -> Stock {
        let is_whole = self.is_complete();
        Stock { count: self.arrivals, is_whole, has_all_frames: is_whole, ..Stock::default() }
    }

    fn tell(&mut self, event: TaskEvent) {
        self.events.push_back(Event::Task(TASK, event));
    }
}

fn new_core() -> Core {
    Core::new("node".into(), Role::Node, Policy { timeout: TIMEOUT })
}
