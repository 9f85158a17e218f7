//! The planner against a model that knows only what it was told: any events, in any order.

#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use d7y_peer_core::policy::{OVERDUE, PREHEAT_TIMEOUT, QUIET};
use d7y_peer_core::{Bits, Limits, ParentId, Planner, Request};
use d7y_types::rendezvous::NameHash;
use d7y_types::{Lane, Moment, Role, Sha256Digest, TaskId};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const TASKS: u8 = 2;
const PIECES: u32 = 48;
const PARENTS: u32 = 4;
/// Fits several, one, or none of the frames.
const WINDOWS: [u64; Lane::COUNT] = [900, 500, 250, 250];
const MIN_WEIGHT_BYTES: u64 = 64;
const SLOW: Duration = Duration::from_millis(250);

#[derive(Debug, Clone)]
enum Event {
    Want { task: u8, first: u32, count: u32, lane: Lane },
    WantRest(u8),
    Join { parent: u32, role: bool },
    Lose(u32),
    Holds { task: u8, parent: u32, bits: u64 },
    Gains { task: u8, parent: u32, piece: u32 },
    Deliver(usize),
    Refuse(usize),
    RefuseUnasked { task: u8, piece: u32, parent: u32 },
    ComeByItself { task: u8, piece: u32 },
    Drop { task: u8, piece: u32 },
    GiveUp { task: u8, piece: u32 },
    RemoveTask(u8),
    AddTask(u8),
    Pass(u64),
}

/// Tasks past the last are unknown, and numbers past the end are sent by buggy or hostile peers.
fn event() -> impl Strategy<Value = Event> {
    let task = || 0..=TASKS;
    let parent = || 0..=PARENTS;
    let piece = || prop_oneof![20 => 0..PIECES, 1 => PIECES..PIECES + 3, 1 => u32::MAX - 2..=u32::MAX];
    let lane = prop::sample::select(Lane::ALL.to_vec());
    let count = prop_oneof![4 => 1..5_u32, 1 => 1..60_u32];
    prop_oneof![
        8 => (task(), piece(), count, lane)
            .prop_map(|(task, first, count, lane)| Event::Want { task, first, count, lane }),
        1 => task().prop_map(Event::WantRest),
        2 => (parent(), any::<bool>()).prop_map(|(parent, role)| Event::Join { parent, role }),
        1 => parent().prop_map(Event::Lose),
        3 => (task(), parent(), any::<u64>())
            .prop_map(|(task, parent, bits)| Event::Holds { task, parent, bits }),
        4 => (task(), parent(), piece())
            .prop_map(|(task, parent, piece)| Event::Gains { task, parent, piece }),
        12 => any::<usize>().prop_map(Event::Deliver),
        2 => any::<usize>().prop_map(Event::Refuse),
        1 => (task(), piece(), parent())
            .prop_map(|(task, piece, parent)| Event::RefuseUnasked { task, piece, parent }),
        1 => (task(), piece()).prop_map(|(task, piece)| Event::ComeByItself { task, piece }),
        1 => (task(), piece()).prop_map(|(task, piece)| Event::Drop { task, piece }),
        2 => (task(), piece()).prop_map(|(task, piece)| Event::GiveUp { task, piece }),
        1 => task().prop_map(Event::RemoveTask),
        1 => (0..TASKS).prop_map(Event::AddTask),
        4 => (0..4_000_u64).prop_map(Event::Pass),
    ]
}

fn key(task: u8) -> TaskId {
    Sha256Digest([task; 32])
}

/// Zeros, tiny frames and such as fit no window but demand's.
fn frame_bytes(piece: u32) -> u32 {
    [0, 30, 100, 220, 700][piece as usize % 5]
}

fn weight(piece: u32) -> u64 {
    u64::from(frame_bytes(piece)).max(MIN_WEIGHT_BYTES)
}

#[derive(Debug, Clone, Copy)]
struct Flight {
    parent: u32,
    lane: Lane,
    since: Moment,
}

/// What was said about a task.
#[derive(Debug, Default)]
struct Said {
    present: BTreeSet<u32>,
    wanted: BTreeMap<u32, Lane>,
    holders: BTreeMap<u32, BTreeSet<u32>>,
    /// How often a parent did not give a piece that it had said it had.
    broken: BTreeMap<(u32, u32), u32>,
}

impl Said {
    fn believes(&self, parent: u32, piece: u32) -> bool {
        self.broken.get(&(parent, piece)).is_none_or(|times| *times < 2)
    }
}

struct Model {
    planner: Planner,
    tasks: BTreeMap<u8, Said>,
    parents: BTreeSet<u32>,
    flights: BTreeMap<(u8, u32), Flight>,
    now: Moment,
    last_urgent: Option<Moment>,
    last_preheat: Option<Moment>,
    limits: Limits,
}

impl Model {
    fn new() -> Self {
        let limits = Limits { window_bytes: WINDOWS, window_time: Duration::ZERO };
        let mut model = Self {
            planner: Planner::new(limits.clone(), NameHash::of("")),
            tasks: BTreeMap::new(),
            parents: BTreeSet::new(),
            flights: BTreeMap::new(),
            now: Moment::START,
            last_urgent: None,
            last_preheat: None,
            limits,
        };
        (0..TASKS).for_each(|task| model.add_task(task));
        model
    }

    fn add_task(&mut self, task: u8) {
        let sizes = (0..PIECES).map(frame_bytes).collect();
        self.planner.add_task(key(task), sizes, &Bits::new(PIECES));
        let zeros = (0..PIECES).filter(|n| frame_bytes(*n) == 0).collect();
        self.tasks.entry(task).or_insert(Said { present: zeros, ..Said::default() });
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Want { task, first, count, lane } => {
                self.want(task, (first..=first.saturating_add(count - 1)).collect(), lane);
            }
            Event::WantRest(task) => {
                self.planner.want(key(task), 0..PIECES, Lane::Background, self.now);
                self.note_wanted(task, (0..PIECES).collect(), Lane::Background);
            }
            Event::Join { parent, role } => self.join(parent, role),
            Event::Lose(parent) => self.lose(parent),
            Event::Holds { task, parent, bits } => self.holds(task, parent, bits),
            Event::Gains { task, parent, piece } => {
                self.planner.add_holding(key(task), ParentId(parent), [piece]);
                let Some(said) = self.tasks.get_mut(&task) else { return };
                let gained = Some(piece).filter(|n| *n < PIECES && said.believes(parent, *n));
                said.holders.entry(parent).and_modify(|held| held.extend(gained));
            }
            Event::Deliver(nth) => {
                if let Some(((task, piece), _)) = self.nth_flight(nth) {
                    self.arrive(task, piece);
                }
            }
            Event::Refuse(nth) => {
                if let Some(((task, piece), flight)) = self.nth_flight(nth) {
                    self.refuse(task, piece, flight.parent);
                }
            }
            Event::RefuseUnasked { task, piece, parent } => self.refuse(task, piece, parent),
            Event::ComeByItself { task, piece } => self.arrive(task, piece),
            Event::Drop { task, piece } => self.drop_piece(task, piece),
            Event::GiveUp { task, piece } => {
                self.planner.demote(key(task), piece);
                if let Some(wanted) = self.tasks.get_mut(&task).and_then(|said| said.wanted.get_mut(&piece)) {
                    *wanted = Lane::Background;
                }
            }
            Event::RemoveTask(task) => {
                self.planner.remove_task(key(task));
                self.tasks.remove(&task);
                self.flights.retain(|(of, _), _| *of != task);
            }
            Event::AddTask(task) => self.add_task(task),
            Event::Pass(ms) => self.now += Duration::from_millis(ms),
        }
    }

    fn want(&mut self, task: u8, pieces: Vec<u32>, lane: Lane) {
        self.planner.want(key(task), pieces.iter().copied(), lane, self.now);
        self.note_wanted(task, pieces, lane);
    }

    fn note_wanted(&mut self, task: u8, pieces: Vec<u32>, lane: Lane) {
        let Some(said) = self.tasks.get_mut(&task) else { return };
        for piece in pieces.into_iter().filter(|n| *n < PIECES && !said.present.contains(n)) {
            let wanted = said.wanted.entry(piece).or_insert(lane);
            *wanted = lane.min(*wanted);
        }
        if lane < Lane::Preheat {
            self.last_urgent = Some(self.now);
        }
    }

    fn join(&mut self, parent: u32, seed: bool) {
        let role = if seed { Role::Seed } else { Role::Node };
        self.planner.add_parent(ParentId(parent), role, NameHash::of(""));
        self.parents.insert(parent);
    }

    fn lose(&mut self, parent: u32) {
        self.planner.remove_parent(ParentId(parent));
        self.parents.remove(&parent);
        self.tasks.values_mut().for_each(|said| {
            said.holders.remove(&parent);
            said.broken.retain(|(by, _), _| *by != parent);
        });
        self.flights.retain(|_, flight| flight.parent != parent);
    }

    fn holds(&mut self, task: u8, parent: u32, raw: u64) {
        let held: BTreeSet<u32> = (0..PIECES).filter(|n| raw >> n & 1 == 1).collect();
        let mut bits = Bits::new(PIECES);
        held.iter().for_each(|n| bits.set(*n));
        self.planner.set_holding(key(task), ParentId(parent), bits);
        if let Some(said) = self.tasks.get_mut(&task).filter(|_| self.parents.contains(&parent)) {
            let held = held.into_iter().filter(|n| said.believes(parent, *n)).collect();
            said.holders.insert(parent, held);
        }
    }

    fn arrive(&mut self, task: u8, piece: u32) {
        self.planner.arrived(key(task), piece, self.now);
        if let Some(said) = self.tasks.get_mut(&task).filter(|_| piece < PIECES) {
            said.present.insert(piece);
            said.wanted.remove(&piece);
            self.flights.remove(&(task, piece));
        }
    }

    fn drop_piece(&mut self, task: u8, piece: u32) {
        self.planner.dropped(key(task), piece, self.now);
        self.arrive_and_go(task, piece);
    }

    fn arrive_and_go(&mut self, task: u8, piece: u32) {
        let Some(said) = self.tasks.get_mut(&task).filter(|_| piece < PIECES) else { return };
        said.wanted.remove(&piece);
        self.flights.remove(&(task, piece));
        if frame_bytes(piece) > 0 {
            said.present.remove(&piece);
        }
    }

    fn refuse(&mut self, task: u8, piece: u32, parent: u32) {
        self.planner.refused(key(task), piece, ParentId(parent));
        if let Some(said) = self.tasks.get_mut(&task)
            && said.holders.get_mut(&parent).is_some_and(|held| held.remove(&piece))
        {
            *said.broken.entry((parent, piece)).or_default() += 1;
        }
        if self.flights.get(&(task, piece)).is_some_and(|flight| flight.parent == parent) {
            self.flights.remove(&(task, piece));
        }
    }

    fn nth_flight(&self, nth: usize) -> Option<((u8, u32), Flight)> {
        let at = nth.checked_rem(self.flights.len())?;
        self.flights.iter().nth(at).map(|(key, flight)| (*key, *flight))
    }

    /// Asks the planner and holds its answer against what was said.
    fn plan(&mut self) -> usize {
        let (now, overdue) = (self.now, OVERDUE);
        self.flights.retain(|_, flight| now.since(flight.since) < overdue);
        let requests = self.planner.next_requests(now);
        assert!(requests.is_sorted_by_key(|request| request.lane), "lanes out of order: {requests:?}");
        let starved = self.last_preheat.is_none_or(|at| now.since(at) >= PREHEAT_TIMEOUT);
        let passes = |request: &&Request| starved && request.lane == Lane::Preheat;
        for request in &requests {
            let disturbed = self.flights.values().any(|flight| flight.lane < Lane::Preheat);
            assert!(request.lane != Lane::Preheat || starved || !disturbed, "a preheat beside readers");
            self.take(request);
        }
        if requests.iter().any(|request| request.lane == Lane::Preheat) {
            self.last_preheat = Some(now);
        }
        if let Some(lowest) = requests.iter().rfind(|request| !passes(request)).map(|request| request.lane) {
            for (task, piece, wanted) in self.waiting() {
                let held = !self.holders_of(task, piece).is_empty();
                assert!(wanted >= lowest || !held, "{lowest:?} went before piece {piece} in {wanted:?}");
            }
        }
        self.check_state();
        requests.iter().map(|request| request.pieces.len()).sum()
    }

    fn take(&mut self, request: &Request) {
        let Request { parent: ParentId(parent), task, lane, ref pieces } = *request;
        let task = (0..TASKS).find(|n| key(*n) == task).expect("a task that nobody knows");
        let quiet = self.last_urgent.is_none_or(|at| self.now.since(at) >= QUIET);
        assert!(lane != Lane::Background || quiet, "background although it is not quiet");
        for &piece in pieces {
            let said = &self.tasks[&task];
            assert!(!said.present.contains(&piece), "piece {piece} is here already");
            match said.wanted.get(&piece) {
                Some(wanted) => {
                    assert!(lane <= *wanted, "piece {piece} wanted in {wanted:?}, asked in {lane:?}")
                }
                // Read ahead, and perhaps given up since.
                None => assert_ne!(lane, Lane::Demand, "nobody wants piece {piece}"),
            }
            assert!(self.holders_of(task, piece).contains(&parent), "{parent} does not hold {piece}");
            let outstanding = self.outstanding(parent, lane);
            let most = self.limits.window_bytes[lane as usize];
            assert!(
                outstanding == 0 || outstanding + weight(piece) <= most,
                "window of {parent} in {lane:?}"
            );
            let flight = Flight { parent, lane, since: self.now };
            let before = self.flights.insert((task, piece), flight);
            // In the endgame another parent is asked too; for readers whenever one stalls, and the same again when all do.
            let is_slow = |before: Flight| {
                (before.parent != parent || before.lane < Lane::Preheat)
                    && self.now.since(before.since) >= SLOW
            };
            assert!(before.is_none_or(is_slow), "piece {piece} is under way already");
        }
    }

    fn outstanding(&self, parent: u32, lane: Lane) -> u64 {
        let at = self.flights.iter().filter(|(_, flight)| flight.parent == parent && flight.lane == lane);
        // What was given up no longer counts.
        let at = at.filter(|(_, flight)| self.now.since(flight.since) < SLOW);
        at.map(|((_, piece), _)| weight(*piece)).sum()
    }

    fn holders_of(&self, task: u8, piece: u32) -> BTreeSet<u32> {
        let holders = self.tasks[&task].holders.iter();
        holders.filter(|(_, held)| held.contains(&piece)).map(|(parent, _)| *parent).collect()
    }

    /// Wanted, and neither here nor under way.
    fn waiting(&self) -> Vec<(u8, u32, Lane)> {
        let wanted = self.tasks.iter().flat_map(|(task, said)| said.wanted.iter().map(move |w| (*task, w)));
        let waiting = wanted.filter(|(task, (piece, _))| !self.flights.contains_key(&(*task, **piece)));
        waiting.map(|(task, (piece, lane))| (task, *piece, *lane)).collect()
    }

    fn has_unheld(&self, task: u8) -> bool {
        let demand = self.waiting().into_iter().filter(|(of, _, lane)| *of == task && *lane == Lane::Demand);
        demand.into_iter().any(|(_, piece, _)| self.holders_of(task, piece).is_empty())
    }

    fn check_state(&self) {
        for (task, said) in &self.tasks {
            for piece in 0..PIECES {
                let present = self.planner.is_present(key(*task), piece);
                assert_eq!(present, said.present.contains(&piece), "piece {piece}");
            }
            assert_eq!(self.planner.is_complete(key(*task)), said.present.len() == PIECES as usize);
            // It may find out later, when what is before them in the queue has gone.
            assert!(!self.planner.has_unheld(key(*task), Lane::Demand) || self.has_unheld(*task));
        }
    }

    /// Lets everything arrive that can.
    fn settle(&mut self) {
        for _ in 0..10_000 {
            self.now += QUIET;
            let asked = self.plan();
            if asked == 0 && self.flights.is_empty() {
                return;
            }
            while let Some(((task, piece), _)) = self.nth_flight(0) {
                self.arrive(task, piece);
            }
        }
        panic!("the planner never comes to rest");
    }
}

/// When the pause ends, both parents are late, and the first one must not be asked for its piece a second time.
#[test]
fn slow_piece_is_not_taken_back_while_the_background_is_paused() {
    let mut model = Model::new();
    for event in [
        Event::Join { parent: 3, role: false },
        Event::Holds { task: 1, parent: 3, bits: 1 << 36 },
        Event::Join { parent: 4, role: false },
        Event::Want { task: 1, first: 36, count: 2, lane: Lane::Background },
        Event::Holds { task: 1, parent: 4, bits: 3 << 36 },
        Event::Want { task: 1, first: 0, count: 1, lane: Lane::Demand },
        Event::Pass(250),
    ] {
        model.apply(event);
        model.plan();
    }
    model.settle();
    assert_eq!(model.waiting(), []);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn the_planner_keeps_its_word_whatever_happens(events in prop::collection::vec(event(), 1..150)) {
        let mut model = Model::new();
        for event in events {
            model.apply(event);
            model.plan();
        }
        model.settle();
        for (task, piece, _) in model.waiting() {
            prop_assert!(model.holders_of(task, piece).is_empty(), "piece {} was forgotten", piece);
        }
        for task in 0..TASKS {
            let expected = model.tasks.contains_key(&task) && model.has_unheld(task);
            prop_assert_eq!(model.planner.has_unheld(key(task), Lane::Demand), expected);
        }
        model.join(PARENTS + 1, true);
        (0..TASKS).for_each(|task| model.holds(task, PARENTS + 1, u64::MAX));
        model.settle();
        prop_assert_eq!(model.waiting(), []);
    }
}
