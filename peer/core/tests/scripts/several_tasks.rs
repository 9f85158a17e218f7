//! One core with many tasks, which share its links.

use std::time::Duration;

use d7y_peer_core::policy::MAX_LINKS;
use d7y_peer_core::{
    Action, Arrival, Bits, Core, Event, Headway, Kind, Layout, LinkEvent, Order, Parent, ParentId, Plan,
    Policy, ReaderId, SessionState, Stock, TaskEvent,
};
use d7y_types::{Lane, Moment, Role, Sha256Digest, TaskId};

const PIECES: u32 = 32;

struct Rig {
    core: Core,
    now: Moment,
}

impl Rig {
    fn new() -> Self {
        let core = Core::new("me".into(), Role::Node, Policy { timeout: Duration::from_secs(10) });
        let mut rig = Self { core, now: Moment::START };
        rig.feed([Event::Session(SessionState::Heard)]);
        rig
    }

    /// The actions of these events and of the tick after them.
    fn feed(&mut self, events: impl IntoIterator<Item = Event>) -> Vec<Action> {
        events.into_iter().chain([Event::Tick]).flat_map(|event| self.core.apply(event, self.now)).collect()
    }

    /// Wants all of a task, of which the scheduler names these parents.
    fn want(&mut self, number: u32, ask: Vec<Parent>) -> Vec<Action> {
        self.want_in(Lane::Prefetch, 100, number, ask)
    }

    /// The same in the preheat lane, with pieces of which one fills a window.
    fn want_large(&mut self, number: u32, ask: Vec<Parent>) -> Vec<Action> {
        self.want_in(Lane::Preheat, 1 << 20, number, ask)
    }

    fn want_in(&mut self, lane: Lane, piece_bytes: u32, number: u32, ask: Vec<Parent>) -> Vec<Action> {
        let (frame_bytes, present) = (vec![piece_bytes; PIECES as usize], Bits::new(PIECES));
        let events = [
            TaskEvent::Stored { frame_bytes, present, layout: Layout::Stream },
            TaskEvent::Wanted(lane, (0..PIECES).collect()),
            TaskEvent::Assigned(Plan { leased: true, ask, ..Plan::default() }),
        ];
        self.feed(events.map(|event| Event::Task(task(number), event)))
    }

    /// With a download of task 0 from the seed alone, whose first piece is under way.
    fn downloading() -> Self {
        let mut rig = Self::new();
        let actions = rig.want_large(0, vec![seed()]);
        rig.connect(actions);
        rig.feed([download(0, 0), seed_holds(0)]);
        assert_eq!(rig.asked_after(20, []), [(Lane::Preheat, 0)]);
        rig
    }

    /// The pieces that are asked for when these events come so many milliseconds later, and stock is taken of task 0.
    fn asked_after(&mut self, ms: u64, events: impl IntoIterator<Item = Event>) -> Vec<(Lane, u32)> {
        self.now += Duration::from_millis(ms);
        let stock = Event::Stock(vec![(task(0), Stock::default())]);
        let requests =
            self.feed(events.into_iter().chain([stock])).into_iter().filter_map(|action| match action {
                Action::Get(request) => Some((request.lane, request.pieces[0])),
                _ => None,
            });
        requests.collect()
    }

    /// Lets all who were dialled answer.
    fn connect(&mut self, actions: Vec<Action>) -> Vec<Action> {
        let connected = dialled(actions)
            .into_iter()
            .map(|(link, parent)| Event::Link(link, LinkEvent::Connected(parent.address)));
        self.feed(connected)
    }
}

fn task(number: u32) -> TaskId {
    let mut raw = [0; 32];
    raw[..4].copy_from_slice(&number.to_le_bytes());
    Sha256Digest(raw)
}

fn node(number: usize) -> Parent {
    Parent { address: format!("node-{number}").into(), seed: false }
}

/// The first link is to it.
fn seed() -> Parent {
    Parent { seed: true, ..node(1) }
}

fn seed_holds(number: u32) -> Event {
    Event::Link(ParentId(1), LinkEvent::Holds(task(number), Some(Bits::all(PIECES))))
}

fn arrived(task: TaskId, piece: u32) -> Event {
    Event::Task(task, TaskEvent::Arrived { piece, from: Some(ParentId(1)), arrival: Arrival::Kept })
}

fn download(number: u32, piece: u32) -> Event {
    download_in(Lane::Preheat, number, piece)
}

fn download_in(lane: Lane, number: u32, piece: u32) -> Event {
    let reader = ReaderId((number * PIECES + piece).into());
    Event::Task(task(number), TaskEvent::Download { reader, lane, pieces: vec![piece] })
}

fn dialled(actions: Vec<Action>) -> Vec<(ParentId, Parent)> {
    let dialled = actions.into_iter().filter_map(|action| match action {
        Action::Dial(link, parent) => Some((link, parent)),
        _ => None,
    });
    dialled.collect()
}

#[test]
fn a_parent_of_two_tasks_is_dialled_once_whatever_each_takes_it_for() {
    let mut rig = Rig::new();
    let first = rig.want(1, vec![node(1), Parent { seed: true, ..node(1) }]);
    assert!(dialled(rig.want(2, vec![node(1)])).is_empty());
    let bound = rig.connect(first).into_iter().filter(|action| matches!(action, Action::Bind(..)));
    assert_eq!(bound.count(), 2);
}

#[test]
fn the_links_of_a_task_that_has_gone_make_room_for_those_of_the_next() {
    let mut rig = Rig::new();
    let first = rig.want(1, (0..MAX_LINKS).map(node).collect());
    rig.connect(first);
    assert!(dialled(rig.want(2, vec![node(MAX_LINKS)])).is_empty(), "all links are in use");
    rig.now += Duration::from_secs(2);
    let after = dialled(rig.feed([Event::Task(task(1), TaskEvent::Evicted)]));
    assert_eq!(after.into_iter().map(|(_, parent)| parent).collect::<Vec<_>>(), [node(MAX_LINKS)]);
}

#[test]
fn a_parent_that_was_left_for_one_task_is_complained_of_when_it_is_named_for_the_next() {
    let mut rig = Rig::new();
    let first = rig.want(1, vec![node(1), node(2)]);
    rig.connect(first);
    rig.feed([Event::Link(ParentId(1), LinkEvent::Holds(task(1), Some(Bits::all(PIECES))))]);
    let rotten = |piece| TaskEvent::Arrived { piece, from: Some(ParentId(1)), arrival: Arrival::Rejected };
    rig.feed((0..PIECES).map(|piece| Event::Task(task(1), rotten(piece))));
    let next = rig.want(2, vec![node(1)]);
    assert!(
        next.iter().any(
            |action| matches!(action, Action::Complain(of, parent) if (*of, parent) == (task(2), &node(1)))
        ),
        "{next:?}"
    );
    assert!(dialled(next).is_empty());
}

#[test]
fn only_the_task_that_is_whole_on_the_disk_is_let_go() {
    let mut rig = Rig::new();
    for number in [1, 2] {
        rig.want(number, Vec::new());
        rig.feed((0..PIECES).map(|piece| {
            Event::Task(task(number), TaskEvent::Arrived { piece, from: None, arrival: Arrival::Kept })
        }));
    }
    let stocks = vec![(task(1), Stock::default()), (task(2), Stock { is_whole: true, ..Stock::default() })];
    let actions = rig.feed([Event::Stock(stocks)]);
    assert!(
        matches!(actions[..], [Action::LetGo(gone), Action::Forget(forgotten)] if [gone, forgotten] == [task(2); 2]),
        "{actions:?}"
    );
}

#[test]
fn downloads_and_a_preheat_take_turns_at_their_seed() {
    let mut rig = Rig::new();
    let actions: Vec<_> = (0..3).flat_map(|number| rig.want_large(number, vec![seed()])).collect();
    rig.connect(actions);
    rig.feed([download(0, 0), download(2, 0)].into_iter().chain((0..3).map(seed_holds)));
    let (mut asked, mut under_way) = (Vec::new(), Vec::new());
    while asked.len() < 9 {
        rig.now += Duration::from_millis(15);
        for action in rig.feed(std::mem::take(&mut under_way)) {
            let Action::Get(request) = action else { continue };
            under_way.extend(request.pieces.iter().map(|piece| arrived(request.task, *piece)));
            asked.extend(request.pieces.iter().map(|piece| (request.task, *piece)));
        }
    }
    asked.truncate(9);
    let of =
        |number| Vec::from_iter(asked.iter().filter(|(of, _)| *of == task(number)).map(|(_, piece)| *piece));
    assert_eq!((of(0), of(1).len(), of(2)), (vec![0, 1, 2], 3, vec![0, 1, 2]));
}

/// A request takes a quarter of a second. Taking turns, each would have half of the first pieces.
#[test]
fn a_download_of_low_priority_gets_enough_to_go_on_beside_another_and_the_rest_in_order() {
    let mut rig = Rig::new();
    let mut actions = rig.want_in(Lane::Background, 1 << 20, 0, vec![seed()]);
    actions.extend(rig.want_large(1, vec![seed()]));
    rig.connect(actions);
    let mut events = vec![download_in(Lane::Background, 0, 0), download(1, 0), seed_holds(1), seed_holds(0)];
    let mut asked = Vec::new();
    for _ in 0..3 * PIECES {
        events.push(Event::Stock(vec![(task(0), Stock::default()), (task(1), Stock::default())]));
        for action in rig.feed(std::mem::take(&mut events)) {
            let Action::Get(request) = action else { continue };
            let is_low = request.task == task(0);
            for piece in request.pieces {
                events.push(arrived(request.task, piece));
                events.extend(
                    (is_low && piece + 1 < PIECES).then(|| download_in(Lane::Background, 0, piece + 1)),
                );
                asked.push((is_low, piece));
            }
        }
        rig.now += Duration::from_millis(250);
    }
    let low = |asked: &[(bool, u32)]| {
        Vec::from_iter(asked.iter().filter(|(is_low, _)| *is_low).map(|(_, piece)| *piece))
    };
    assert!((1..=4).contains(&low(&asked[..PIECES as usize]).len()), "{asked:?}");
    assert_eq!(low(&asked), Vec::from_iter(0..PIECES));
}

#[test]
fn a_download_goes_on_while_a_container_waits() {
    let mut rig = Rig::downloading();
    let read = TaskEvent::Read { reader: ReaderId(99), lane: Lane::Demand, pieces: vec![30] };
    assert_eq!(rig.asked_after(1, [Event::Task(task(0), read)]), [(Lane::Demand, 30)]);
    assert_eq!(rig.asked_after(1, [arrived(task(0), 0)]), [(Lane::Preheat, 1)]);
}

/// Demands of nodes that were only slow starved the trade of all others, who then made demands too.
#[test]
fn a_download_makes_demands_only_once_nothing_of_its_task_comes() {
    let next_read = |has_progress: bool| {
        let mut rig = Rig::downloading();
        for round in 0..30 {
            let other = has_progress.then(|| arrived(task(0), 20 + round / 3));
            rig.asked_after(100, other);
        }
        rig.asked_after(1, [arrived(task(0), 0), download(0, 5)])[0]
    };
    assert_eq!([true, false].map(next_read), [(Lane::Preheat, 1), (Lane::Demand, 5)]);
}

#[test]
fn a_read_that_all_others_overtake_becomes_a_demand_in_the_end() {
    let mut rig = Rig::downloading();
    let round = |round: u32| rig.asked_after(100, [arrived(task(0), 10 + round / 3)]);
    let asked: Vec<_> = (0..48).map(round).collect();
    assert!(asked[..43].iter().all(Vec::is_empty), "{asked:?}");
    assert!(asked[43..].concat().contains(&(Lane::Demand, 0)), "{asked:?}");
}

#[test]
fn a_download_waits_a_moment_for_the_nodes_that_are_named_with_it() {
    let mut rig = Rig::new();
    let actions = rig.want_large(0, vec![seed()]);
    rig.connect(actions);
    let plan = Plan { leased: true, ask: vec![node(2), seed()], ..Plan::default() };
    let first = [Event::Task(task(0), TaskEvent::Assigned(plan)), download(0, 0), seed_holds(0)];
    assert_eq!(rig.asked_after(0, first), []);
    assert_eq!(rig.asked_after(90, []), []);
    assert_eq!(rig.asked_after(10, []), [(Lane::Preheat, 0)]);
}

#[test]
fn thousands_of_openings_wait_for_their_own_timers_and_leave_nothing() {
    let mut rig = Rig::new();
    let tasks = || (0..4096).map(task);
    rig.feed(tasks().map(|task| Event::Task(task, TaskEvent::Open { kind: Kind::Layer, has_room: true })));
    let assigned =
        Event::Task(task(7), TaskEvent::Assigned(Plan { ingest: true, leased: true, ..Plan::default() }));
    let actions = rig.feed([assigned]);
    assert!(matches!(actions[..], [Action::Opening(of, Order::Read { .. })] if of == task(7)), "{actions:?}");
    let forgotten = rig.feed(tasks().map(|task| Event::Task(task, TaskEvent::Opening(Headway::Ended))));
    assert_eq!(forgotten.len(), 4096);
    rig.now += Duration::from_secs(60);
    assert!(rig.feed([]).is_empty());
    assert_eq!(rig.core.wake(rig.now), Duration::from_secs(1));
}
