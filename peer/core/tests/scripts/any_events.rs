//! Events in any order, also such as no engine sends: late ones, answers to nothing, pieces beyond a table's end.

use std::collections::BTreeSet;
use std::time::Duration;

use d7y_peer_core::{
    Action, Arrival, Bits, Consent, Core, Event, Headway, Kind, Layout, Lease, LinkEvent, Parent, ParentId,
    Plan, Policy, ReaderId, Refusal, Seed, Seeds, SessionState, Sign, SpanRead, Stock, TaskEvent,
};
use d7y_types::rendezvous::mix;
use d7y_types::{ByteRange, FailureCode, Lane, Moment, OpenFailure, Role, Sha256Digest, Span, TaskId};

const PIECES: u32 = 12;
const STEPS: usize = 1500;

/// A run's chance, and the things that its core has handed out.
#[derive(Default)]
struct Run {
    draws: u64,
    links: u32,
    dialled: BTreeSet<ParentId>,
    open_links: BTreeSet<ParentId>,
    readers: u64,
    waiting: BTreeSet<ReaderId>,
    reads: Vec<SpanRead>,
}

impl Run {
    fn below(&mut self, end: u32) -> u32 {
        self.draws = mix(self.draws);
        (self.draws % u64::from(end)) as u32
    }

    fn one_of<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u32) as usize].clone()
    }

    fn task(&mut self) -> TaskId {
        Sha256Digest([self.below(2) as u8; 32])
    }

    fn link(&mut self) -> ParentId {
        ParentId((self.links + 1).saturating_sub(self.below(5)))
    }

    fn pieces(&mut self) -> Vec<u32> {
        (0..self.below(4)).map(|_| self.below(PIECES + 2)).collect()
    }

    fn parent(&mut self) -> Parent {
        let number = self.below(4);
        Parent { address: format!("peer-{number}").into(), seed: number == 0 }
    }

    fn failure(&mut self) -> OpenFailure {
        OpenFailure {
            passing: self.below(2) == 0,
            ..OpenFailure::new(FailureCode::from_number(self.below(10)), "")
        }
    }

    fn stock(&mut self) -> Stock {
        let is_whole = self.below(12) == 0;
        Stock {
            count: self.below(PIECES),
            is_whole,
            has_all_frames: is_whole,
            has_unchecked: self.below(8) == 0,
            has_discarded: self.below(8) == 0,
        }
    }

    fn event(&mut self) -> Event {
        match self.below(24) {
            0 => {
                Event::Session(self.one_of(&[SessionState::Begun, SessionState::Heard, SessionState::Ended]))
            }
            1 => {
                let others = (0..self.below(3))
                    .map(|n| Seed { address: format!("peer-{n}").into(), id: None })
                    .collect();
                Event::Seeds(Seeds { others, are_asked: self.below(4) > 0, ..Seeds::default() })
            }
            2..=4 => Event::Stock(vec![(self.task(), self.stock())]),
            5 => Event::Left(self.waiting.pop_first().into_iter().collect()),
            6..=10 => Event::Link(self.link(), self.link_event()),
            11 if self.below(4) == 0 => {
                Event::StartsEnd(Moment::START + Duration::from_secs(self.below(100).into()))
            }
            11..=14 => Event::Tick,
            15 if !self.reads.is_empty() => {
                let read = self.reads.remove(0);
                let (task, failed, outcome) = (read.task, read.pieces.clone(), Err(self.failure()));
                Event::Task(task, TaskEvent::SpanRead { read, failed, outcome })
            }
            _ => Event::Task(self.task(), self.task_event()),
        }
    }

    fn link_event(&mut self) -> LinkEvent {
        match self.below(12) {
            0..=3 => LinkEvent::Connected(self.parent().address),
            4 => LinkEvent::Unreachable,
            5 => LinkEvent::Lost,
            6..=8 => LinkEvent::Holds(
                self.task(),
                self.one_of(&[None, Some(Bits::all(PIECES)), Some(Bits::all(3)), Some(Bits::new(PIECES))]),
            ),
            9 | 10 => LinkEvent::Have(self.task(), self.pieces()),
            _ => LinkEvent::Missing(self.task(), self.below(PIECES + 2)),
        }
    }

    fn task_event(&mut self) -> TaskEvent {
        match self.below(40) {
            0..=3 => {
                let other = Lease::Other(self.parent());
                let former = self.one_of(&[Lease::Nobody, Lease::Nobody, Lease::Myself, other.clone()]);
                let (lease, ask) =
                    (self.one_of(&[Lease::Nobody, Lease::Myself, other]), vec![self.parent(), self.parent()]);
                TaskEvent::Assigned(Plan {
                    ingest: self.below(8) == 0,
                    leased: true,
                    has_table: self.below(2) == 0,
                    lease,
                    former,
                    ask,
                    ..Plan::default()
                })
            }
            4 if self.below(8) == 0 => {
                TaskEvent::Open { kind: self.one_of(&[Kind::Layer, Kind::File]), has_room: self.below(3) > 0 }
            }
            5 if self.below(8) == 0 => TaskEvent::Evicted,
            4..=8 => TaskEvent::Opening(self.headway()),
            9..=12 => {
                let layout = self.one_of(&[Layout::Stream, Layout::Spans, Layout::Published]);
                TaskEvent::Stored {
                    frame_bytes: vec![1000; PIECES as usize],
                    present: Bits::new(PIECES),
                    layout,
                }
            }
            13 => {
                let place =
                    |piece: u32| Span { blob: 0, range: ByteRange::new(u64::from(piece) * 1000, 1000) };
                TaskEvent::Spans { places: (0..PIECES).map(place).collect(), prefetch: Some(self.pieces()) }
            }
            14 => TaskEvent::Absent(self.pieces()),
            15 | 16 => TaskEvent::Wanted(self.one_of(&Lane::ALL), self.pieces()),
            17 => TaskEvent::Wanted(Lane::Background, (0..PIECES).collect()),
            18..=21 => {
                self.readers += 1;
                self.waiting.insert(ReaderId(self.readers));
                let (reader, lane, pieces) = (ReaderId(self.readers), self.one_of(&Lane::ALL), self.pieces());
                match self.below(4) {
                    0 => TaskEvent::Download { reader, lane, pieces },
                    _ => TaskEvent::Read { reader, lane, pieces },
                }
            }
            22 if self.below(4) == 0 => TaskEvent::Stopped,
            22 => TaskEvent::Renewed,
            23 => TaskEvent::Awaited(Moment::START),
            24..=27 => {
                let arrival = self.one_of(&[
                    Arrival::Kept,
                    Arrival::Kept,
                    Arrival::Frame,
                    Arrival::Uncached,
                    Arrival::Rejected,
                ]);
                TaskEvent::Arrived {
                    piece: self.below(PIECES + 2),
                    from: (self.below(4) > 0).then(|| self.link()),
                    arrival,
                }
            }
            other => self.origin_event(other),
        }
    }

    fn origin_event(&mut self, number: u32) -> TaskEvent {
        match number {
            28 => TaskEvent::WantedByAnother(self.one_of(&Lane::ALL), self.pieces()),
            29 => TaskEvent::ReadAlone,
            30 | 31 => TaskEvent::AskedToRead {
                asker: self.parent().address,
                first: self.pieces().pop(),
                stock: self.stock(),
            },
            32 | 33 => TaskEvent::Answered(
                self.parent(),
                self.one_of(&[Consent::SeesToIt, Consent::Refuses, Consent::Silent]),
            ),
            34 => TaskEvent::Gathered(self.stock()),
            35 | 36 => TaskEvent::Slot { has_waited: self.below(2) == 0, stock: self.stock() },
            37 => TaskEvent::OriginRead(Ok(()), self.stock()),
            38 if self.below(2) == 0 => TaskEvent::OriginUnreachable(self.failure()),
            38 => TaskEvent::OriginRead(Err(self.failure()), self.stock()),
            _ => TaskEvent::Inquire,
        }
    }

    fn headway(&mut self) -> Headway {
        match self.below(12) {
            0 => Headway::Reached,
            1 => Headway::Sign(self.one_of(&[Sign::Piece, Sign::Working, Sign::Supplied])),
            2 => Headway::Refused(Refusal::Unreachable(self.failure())),
            3 => Headway::Refused(Refusal::Failed(self.failure())),
            4 => Headway::Refused(Refusal::Lied(self.failure())),
            5 => Headway::Refused(Refusal::Elsewhere(self.parent())),
            6 => Headway::ReadFailed(self.failure()),
            7 => Headway::BadReply,
            8..=10 => {
                let (bytes, total_bytes) =
                    (self.one_of(&[0, 9, u64::MAX]), self.one_of(&[None, Some(0), Some(1 << 40)]));
                Headway::Intake(d7y_peer_core::Intake {
                    bytes,
                    total_bytes,
                    waits_for_origin: true,
                    is_resumable: self.below(2) == 0,
                    waiting_peers: self.one_of(&[1, 8]),
                })
            }
            _ => Headway::Ended,
        }
    }

    fn check(&mut self, action: Action) {
        match action {
            Action::Dial(link, _) => {
                self.links = link.0;
                self.dialled.insert(link);
                assert!(self.open_links.insert(link), "{link:?} is dialled twice");
            }
            Action::Drop(link) => drop(self.open_links.remove(&link)),
            Action::Bind(link, _) | Action::Rebind(link, _) => {
                assert!(self.open_links.contains(&link), "{link:?} is bound, and is none")
            }
            Action::Get(request) => {
                assert!(request.pieces.iter().all(|piece| *piece < PIECES), "{request:?}")
            }
            Action::Release(reader) | Action::Dismiss(reader) | Action::Refuse(reader, _) => {
                assert!(self.waiting.remove(&reader), "{reader:?} is answered twice, or has left");
            }
            Action::ReadSpan(read) => self.reads.push(read),
            Action::ReadOrigin(_, pieces) => {
                assert!(pieces.wanted.end.max(pieces.needed.end) <= PIECES, "{pieces:?}")
            }
            _ => {}
        }
    }
}

/// All actions of the run of this number.
fn actions(number: u64) -> String {
    let mut run = Run { draws: mix(number), ..Run::default() };
    let role = run.one_of(&[Role::Node, Role::Seed]);
    let (mut core, mut now) =
        (Core::new("me".into(), role, Policy { timeout: Duration::from_secs(2) }), Moment::START);
    let mut said = String::new();
    for _ in 0..STEPS {
        now += Duration::from_millis(run.one_of(&[0, 0, 0, 1, 20, 400]));
        let event = run.event();
        // A link comes about once, as an engine's does.
        if matches!(&event, Event::Link(link, LinkEvent::Connected(_)) if !run.dialled.remove(link)) {
            continue;
        }
        for action in core.apply(event, now) {
            said += &format!("{action:?}\n");
            run.check(action);
        }
        assert!(core.wake(now) <= Duration::from_secs(1));
    }
    said
}

#[test]
fn no_order_of_events_breaks_the_core_and_the_same_events_give_the_same_actions() {
    let mut kinds = BTreeSet::new();
    for number in 0..150 {
        let said = std::panic::catch_unwind(|| actions(number)).unwrap_or_else(|_| panic!("run {number}"));
        let again = actions(number);
        assert_eq!(said.lines().zip(again.lines()).find(|(one, other)| one != other), None, "run {number}");
        kinds.extend(said.lines().filter_map(|line| line.split('(').next()).map(str::to_owned));
    }
    for kind in [
        "Get",
        "Cancel",
        "Tell",
        "ReadSpan",
        "Release",
        "Refuse",
        "Errand",
        "ReadOrigin",
        "Opening",
        "Holders",
    ] {
        assert!(kinds.contains(kind), "no run came to {kind}");
    }
}
