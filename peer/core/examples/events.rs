//! `cargo run --release -p d7y-peer-core --example events`: events per second of one core, which fetches 200,000 pieces from twelve
//! parents and is ticked after each arrival.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use d7y_peer_core::{
    Action, Arrival, Bits, Core, Event, Layout, LinkEvent, Parent, Plan, Policy, SessionState, TaskEvent,
};
use d7y_types::{Lane, Moment, Role, Sha256Digest, TaskId};

const TASK: TaskId = Sha256Digest([7; 32]);
const PIECES: u32 = 200_000;

fn main() {
    for lane in [Lane::Prefetch, Lane::Preheat] {
        let began = Instant::now();
        let events = fetch(lane);
        println!(
            "{lane:?}: {events} events, {:.0} a second",
            f64::from(events) / began.elapsed().as_secs_f64()
        );
    }
}

fn fetch(lane: Lane) -> u32 {
    let mut core = Core::new("me".into(), Role::Node, Policy { patience: Duration::from_secs(10) });
    let ask =
        (0..12).map(|number| Parent { address: format!("{number}").into(), seed: number == 11 }).collect();
    let frame_bytes = vec![32 << 10; PIECES as usize];
    let mut queue = VecDeque::from([
        Event::Session(SessionState::Heard),
        Event::Task(
            TASK,
            TaskEvent::Stored { frame_bytes, present: Bits::new(PIECES), layout: Layout::Stream },
        ),
        Event::Task(TASK, TaskEvent::Wanted(lane, (0..PIECES).collect())),
        Event::Task(TASK, TaskEvent::Assigned(Plan { leased: true, ask, ..Plan::default() })),
        Event::Tick,
    ]);
    let (mut now, mut events) = (Moment::START, 0);
    while let Some(event) = queue.pop_front() {
        (now, events) = (now + Duration::from_micros(20), events + 1);
        for action in core.apply(event, now) {
            match action {
                Action::Dial(link, parent) => {
                    queue.extend([Event::Link(link, LinkEvent::Connected(parent.address)), Event::Tick])
                }
                Action::Bind(link, _) => queue.extend([
                    Event::Link(link, LinkEvent::Holds(TASK, Some(Bits::all(PIECES)))),
                    Event::Tick,
                ]),
                Action::Get(request) => {
                    for piece in request.pieces {
                        let arrived =
                            TaskEvent::Arrived { piece, from: Some(request.parent), arrival: Arrival::Kept };
                        queue.extend([
                            Event::Link(request.parent, LinkEvent::Heard),
                            Event::Task(TASK, arrived),
                            Event::Tick,
                        ]);
                    }
                }
                _ => {}
            }
        }
    }
    assert!((0..PIECES).all(|piece| core.is_present(TASK, piece)), "the fetch has come to a stand");
    events
}
