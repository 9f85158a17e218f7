//! One core with many tasks, which share its links.

use std::time::Duration;

use d7y_peer_core::policy::MAX_LINKS;
use d7y_peer_core::{
    Action, Arrival, Bits, Core, Event, Headway, Layout, LinkEvent, Order, Parent, ParentId, Plan, Policy,
    ReaderId, SessionState, Stock, TaskEvent,
};
use d7y_types::{Lane, Moment, Role, Sha256Digest, TaskId};

const PIECES: u32 = 32;

struct Rig {
    core: Core,
    now: Moment,
}

impl Rig {
    fn new() -> Self {
        let core = Core::new("me".into(), Role::Node, Policy { patience: Duration::from_secs(10) });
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
        let stored = TaskEvent::Stored {
            frame_bytes: vec![100; PIECES as usize],
            present: Bits::new(PIECES),
            layout: Layout::Stream,
        };
        let wanted = TaskEvent::Wanted(Lane::Prefetch, (0..PIECES).collect());
        let assigned = TaskEvent::Assigned(Plan { leased: true, ask, ..Plan::default() });
        self.feed([stored, wanted, assigned].map(|event| Event::Task(task(number), event)))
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
    let mut actions = Vec::new();
    for number in 0..3 {
        let (frame_bytes, present) = (vec![1 << 20; PIECES as usize], Bits::new(PIECES));
        let ask = vec![Parent { seed: true, ..node(1) }];
        let events = [
            TaskEvent::Stored { frame_bytes, present, layout: Layout::Stream },
            TaskEvent::Wanted(Lane::Preheat, (0..PIECES).collect()),
            TaskEvent::Assigned(Plan { leased: true, ask, ..Plan::default() }),
        ];
        let download =
            (number != 1).then(|| TaskEvent::Download { reader: ReaderId(number.into()), pieces: vec![0] });
        actions.extend(
            rig.feed(events.into_iter().chain(download).map(|event| Event::Task(task(number), event))),
        );
    }
    rig.connect(actions);
    let holds = |number| Event::Link(ParentId(1), LinkEvent::Holds(task(number), Some(Bits::all(PIECES))));
    rig.feed((0..3).map(holds));
    let (mut asked, mut under_way) = (Vec::new(), Vec::new());
    while asked.len() < 9 {
        rig.now += Duration::from_millis(15);
        for action in rig.feed(std::mem::take(&mut under_way)) {
            let Action::Get(request) = action else { continue };
            let (piece, from) = (request.pieces[0], Some(request.parent));
            under_way
                .push(Event::Task(request.task, TaskEvent::Arrived { piece, from, arrival: Arrival::Kept }));
            asked.push((request.task, piece));
        }
    }
    let of =
        |number| Vec::from_iter(asked.iter().filter(|(of, _)| *of == task(number)).map(|(_, piece)| *piece));
    assert_eq!((of(0), of(1).len(), of(2)), (vec![0, 1, 2], 3, vec![0, 1, 2]));
}

#[test]
fn thousands_of_openings_wait_for_their_own_timers_and_leave_nothing() {
    let mut rig = Rig::new();
    let tasks = || (0..4096).map(task);
    rig.feed(tasks().map(|task| Event::Task(task, TaskEvent::Open { has_room: true })));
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
