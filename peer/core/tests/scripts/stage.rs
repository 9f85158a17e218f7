//! The cluster around the core of a script: parents, scheduler, origin and disk. Each answers after a millisecond.

mod answers;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use d7y_peer_core::policy::COMPLETION_EVERY;
use d7y_peer_core::{
    Action, Arrival, Bits, Consent, Core, Errand, Event, Headway, Kind, Layout, Lease, LinkEvent, Order,
    Parent, ParentId, Plan, Policy, ReaderId, Refusal, Seed, Seeds, SessionState, Sign, Stock, TaskEvent,
};
use d7y_types::{ByteRange, FailureCode, Lane, Moment, OpenFailure, Role, Sha256Digest, Span, TaskId};

use crate::incident::{Condition, Incident, What};

const TASK: TaskId = Sha256Digest([7; 32]);
const PIECES: u32 = 16;
const PIECE_BYTES: u32 = 64 << 10;
const SOON: Duration = Duration::from_millis(1);
/// The engine's time-out for a peer that says nothing.
const TIMEOUT: Duration = Duration::from_secs(3);
/// For a piece from a parent that drips.
const DRIP: Duration = Duration::from_secs(20);

pub struct Stage {
    core: Core,
    now: Moment,
    queue: BTreeMap<(Moment, usize), Cue>,
    cues: usize,
    log: Vec<(Moment, String)>,
    actors: HashMap<String, Actor>,
    links: BTreeMap<ParentId, String>,
    plan: Option<Plan>,
    is_wanted: bool,
    has_had_table: bool,
    /// The origin's answer, if it is no good one.
    origin: Option<OpenFailure>,
    /// The bytes a second of a first read that never ends.
    origin_rate: Option<u64>,
    /// From its first piece to its end.
    read_takes: Duration,
    here: BTreeSet<u32>,
    is_full: bool,
    has_discarded: bool,
    is_file: bool,
    /// The disk takes not even a table.
    is_broken: bool,
    /// A preheat waits since then.
    awaited: Option<Moment>,
    readers: Vec<ReaderId>,
}

enum Cue {
    Event(Event),
    Piece(u32, Option<ParentId>, Arrival),
    /// The opening at this peer goes on.
    Opening(String),
    Table,
    /// The check of incomplete images, which repeats itself.
    Incomplete,
    /// A first read goes on, and so many bytes have come.
    Intake(u64),
    OriginRead(Result<(), OpenFailure>),
}

#[derive(Clone)]
struct Actor {
    condition: Condition,
    /// Nothing when it does not know the task.
    holds: Option<std::ops::Range<u32>>,
    rotten: Option<u32>,
    /// Its answer to an opening, in place of the table.
    says: Option<String>,
}

impl Stage {
    pub fn new(role: Role) -> Self {
        let core = Core::new("me".into(), role, Policy { timeout: Duration::from_secs(10) });
        let (now, queue, log, actors, links, here, readers) = Default::default();
        let (plan, origin, awaited) = Default::default();
        let mut stage = Self {
            core,
            now,
            queue,
            cues: 0,
            log,
            actors,
            links,
            plan,
            is_wanted: false,
            has_had_table: false,
            is_full: false,
            has_discarded: false,
            is_file: false,
            is_broken: false,
            origin,
            origin_rate: None,
            read_takes: Duration::ZERO,
            here,
            awaited,
            readers,
        };
        stage.feed(Event::Seeds(Seeds { are_asked: true, ..Seeds::default() }));
        stage
    }

    /// Takes in a sentence of a script.
    pub fn hear(&mut self, line: &str, words: &[&str]) {
        if matches!(words, ["me", "reads" | "downloads" | "preheats" | "wants", ..]) && !self.has_had_table {
            self.hear(line, &["me", "has", "the", "table"]);
        }
        match *words {
            ["me", ref does @ ..] => self.act(does),
            ["scheduler", "names", ref names @ ..] => self.assign(names),
            ["seeds", "are", ref names @ ..] => self.name_seeds(names, true),
            ["seeds", "may", "be", ref names @ ..] => self.name_seeds(names, false),
            ["origin", "answers", "well"] => self.origin = None,
            ["origin", "answers", word] => self.origin = Some(failure(word)),
            ["origin", "gives", kb, "kB/s"] => self.origin_rate = Some(kb.parse::<u64>().unwrap() * 1000),
            ["origin", "sends", "a", "bad", "reply"] => self.tell(TaskEvent::Opening(Headway::BadReply)),
            ["origin", "takes", ms, "ms"] => self.read_takes = Duration::from_millis(ms.parse().unwrap()),
            [name, "has", "no", "table"] => self.actor(name).holds = None,
            [name, "has", from, "to", end] => self.holds(name, from.parse().unwrap()..end.parse().unwrap()),
            [name, "rots", "at", piece] => self.actor(name).rotten = piece.parse().ok(),
            [name, "says", word] => self.actor(name).says = Some(word.to_owned()),
            [name, "is", "done"] => self.actor(name).says = None,
            [_, "wants", piece] => {
                self.tell(TaskEvent::WantedByAnother(Lane::Demand, vec![piece.parse().unwrap()]))
            }
            [name, "asks", "for", piece] => {
                self.tell(TaskEvent::AskedToRead {
                    asker: name.into(),
                    first: piece.parse().ok(),
                    stock: self.stock(),
                });
            }
            _ => self.befall(line.parse().unwrap()),
        }
        self.feed(Event::Tick);
    }

    /// Runs until the log has these words at `from` or later, and gives their place; nothing when that is not so by `end`.
    pub fn run_until(&mut self, end: Moment, from: usize, words: &[&str]) -> Option<usize> {
        loop {
            let found = self.log.iter().skip(from).position(|(at, said)| *at <= end && begins(said, words));
            if found.is_some() || self.now > end {
                return found.map(|found| from + found);
            }
            let wake = self.now + self.core.wake(self.now);
            let next = self.queue.first_key_value().map_or(wake, |((at, _), _)| wake.min(*at));
            if next > end {
                self.now = end;
                return None;
            }
            self.now = next;
            while let Some(due) = self.queue.first_entry().filter(|due| due.key().0 <= next) {
                let cue = due.remove();
                self.take(cue);
            }
            self.feed(Event::Tick);
        }
    }

    pub fn count(&self, words: &[&str]) -> usize {
        self.log.iter().filter(|(_, said)| begins(said, words)).count()
    }

    pub fn log(&self) -> String {
        self.log.iter().map(|(at, said)| format!("{} ms {said}\n", at.since_start().as_millis())).collect()
    }

    fn act(&mut self, does: &[&str]) {
        match *does {
            ["opens"] => self.act(&["opens", "a", "stream"]),
            ["opens", "a", what] => {
                self.is_file = what == "file";
                self.tell(TaskEvent::Open { kind: kind(what), has_room: !self.is_full });
            }
            ["now", "opens", "a", what] => self.tell(TaskEvent::Opening(Headway::Became(kind(what)))),
            ["has", count, "followers"] => {
                self.tell(TaskEvent::Opening(Headway::Followers(count.parse().unwrap())))
            }
            ["stops", "opening"] => self.tell(TaskEvent::Opening(Headway::Ended)),
            ["inquires"] => self.tell(TaskEvent::Inquire),
            ["has", "the", "table"] => self.store(Layout::Stream),
            ["has", "the", "table", "of", "spans"] => self.store(Layout::Spans),
            ["has", "the", "table", "of", "a", "pack"] => self.store(Layout::Published),
            ["has", "all"] => self.here.extend(0..PIECES),
            [how @ ("reads" | "downloads"), piece] => {
                let (piece, reader) = (piece.parse().unwrap(), ReaderId(piece.parse().unwrap()));
                self.here.remove(&piece);
                self.readers.push(reader);
                self.tell(match how {
                    "reads" => TaskEvent::Read { reader, lane: Lane::Demand, pieces: vec![piece] },
                    _ => TaskEvent::Download { reader, lane: Lane::Preheat, pieces: vec![piece] },
                });
            }
            ["gives", "up", "reading"] => {
                let readers = std::mem::take(&mut self.readers);
                self.feed(Event::Left(readers));
            }
            ["preheats"] => {
                self.awaited = Some(self.now);
                self.tell(TaskEvent::Renewed);
                self.act(&["wants", "all"]);
            }
            ["stops", "preheating"] => {
                self.awaited = None;
                self.tell(TaskEvent::Stopped);
            }
            ["wants", "all"] => self.tell(TaskEvent::Wanted(Lane::Preheat, (0..PIECES).collect())),
            ["has", "another", "image"] => self.tell(TaskEvent::Renewed),
            ["has", "an", "image"] => {
                self.later(SOON, TaskEvent::Wanted(Lane::Background, (0..PIECES).collect()));
                self.cue(SOON, Cue::Incomplete);
            }
            ["is", "starting"] => self.feed(Event::StartsEnd(self.now + Duration::from_secs(2))),
            ["has", "no", "room"] => self.is_full = true,
            ["has", "discarded"] => self.has_discarded = true,
            ["has", "room"] => self.is_full = false,
            ["keeps", what] => self.is_broken = what == "nothing",
            ["evicts"] => self.tell(TaskEvent::Evicted),
            _ => panic!("nobody {does:?}"),
        }
    }

    /// Parents, and behind `lease` the holder of a known task's lease, behind `reader` that of a task without a table, and behind
    /// `after` the one that has handed that over. `holder` comes before parents that are known to have the table.
    fn assign(&mut self, names: &[&str]) {
        let (names, former) = match names {
            [names @ .., "after", "me"] => (names, Lease::Myself),
            [names @ .., "after", other] => (names, Lease::Other(parent(other))),
            names => (names, Lease::Nobody),
        };
        let ask = names
            .iter()
            .filter(|name| !["lease", "reader", "holder", "me", "nobody"].contains(name))
            .map(|name| parent(name));
        let mut plan = Plan { leased: true, ask: ask.collect(), former, ..Plan::default() };
        match *names {
            [.., "lease", "me"] => plan.lease = Lease::Myself,
            [.., "lease", other] => plan.lease = Lease::Other(parent(other)),
            [.., "reader", "me"] => plan.ingest = true,
            ["holder", ..] => plan.has_table = true,
            _ => {}
        }
        if self.plan.replace(plan).is_none() {
            self.begin_session();
        }
        self.say_plan();
    }

    fn begin_session(&mut self) {
        self.feed(Event::Session(SessionState::Begun));
        self.feed(Event::Session(SessionState::Heard));
    }

    fn say_plan(&mut self) {
        let answers = self.is_wanted && self.actor("scheduler").condition == Condition::Well;
        if let Some(plan) = self.plan.clone().filter(|_| answers) {
            self.later(SOON, TaskEvent::Assigned(plan));
        }
    }

    fn name_seeds(&mut self, names: &[&str], are_asked: bool) {
        let seed = |name: &&str| Seed { address: (*name).into(), id: are_asked.then(|| (*name).into()) };
        self.feed(Event::Seeds(Seeds {
            others: names.iter().map(seed).collect(),
            are_asked,
            ..Seeds::default()
        }));
    }

    fn holds(&mut self, name: &str, pieces: std::ops::Range<u32>) {
        self.actor(name).holds = Some(pieces.clone());
        for link in self.links_to(name) {
            self.feed(Event::Link(link, LinkEvent::Have(TASK, pieces.clone().collect())));
        }
    }

    fn befall(&mut self, incident: Incident) {
        let (peer, condition) = match incident.what {
            What::Becomes { peer, condition } => (peer, condition),
            What::SchedulerDies => ("scheduler".to_owned(), Condition::Dead),
            What::SchedulerRestarts | What::SchedulerJoins => {
                self.begin_session();
                return self.say_plan();
            }
        };
        self.actor(&peer).condition = condition;
        match (&*peer, condition) {
            ("scheduler", Condition::Dead) => self.feed(Event::Session(SessionState::Ended)),
            (_, Condition::Dead) => self
                .links_to(&peer)
                .into_iter()
                .for_each(|link| self.feed(Event::Link(link, LinkEvent::Lost))),
            _ => {}
        }
    }

    fn take(&mut self, cue: Cue) {
        match cue {
            Cue::Event(event) => self.feed(event),
            Cue::Piece(_, Some(link), _) if !self.links.contains_key(&link) => {}
            Cue::Piece(piece, from, arrival) => {
                from.into_iter().for_each(|link| self.feed(Event::Link(link, LinkEvent::Heard)));
                let arrival =
                    if self.is_full && arrival == Arrival::Kept { Arrival::Uncached } else { arrival };
                if arrival == Arrival::Kept && self.here.insert(piece) && self.stock().is_whole {
                    self.say("has all");
                }
                self.tell(TaskEvent::Arrived { piece, from, arrival });
            }
            Cue::Incomplete => {
                if !self.is_full {
                    self.tell(TaskEvent::Incomplete);
                }
                self.cue(COMPLETION_EVERY, Cue::Incomplete);
            }
            Cue::Opening(name) => self.open_at(&name),
            Cue::Intake(bytes) => self.take_in(bytes),
            Cue::Table => {
                self.say("has the table");
                self.store(Layout::Stream);
                self.tell(TaskEvent::Engaged);
                self.tell(TaskEvent::Opening(Headway::Ended));
            }
            Cue::OriginRead(outcome) => self.tell(TaskEvent::OriginRead(outcome, self.stock())),
        }
    }

    fn store(&mut self, layout: Layout) {
        self.has_had_table = true;
        let present = bits(self.here.iter().copied());
        self.tell(TaskEvent::Stored { frame_bytes: vec![PIECE_BYTES; PIECES as usize], present, layout });
        if layout != Layout::Stream {
            // Each in a blob of its own: no read takes its neighbours.
            let place = |piece| Span { blob: piece as u16, range: ByteRange::new(0, PIECE_BYTES.into()) };
            self.tell(TaskEvent::Spans { places: (0..PIECES).map(place).collect(), prefetch: None });
        }
    }

    fn stock(&self) -> Stock {
        let is_whole = self.here.len() == PIECES as usize;
        Stock {
            count: self.here.len() as u32,
            is_whole,
            has_all_frames: is_whole,
            has_unchecked: false,
            has_discarded: self.has_discarded,
        }
    }

    fn actor(&mut self, name: &str) -> &mut Actor {
        let well = Actor { condition: Condition::Well, holds: Some(0..PIECES), rotten: None, says: None };
        self.actors.entry(name.to_owned()).or_insert(well)
    }

    fn links_to(&self, name: &str) -> Vec<ParentId> {
        self.links.iter().filter(|(_, known)| *known == name).map(|(link, _)| *link).collect()
    }

    fn feed(&mut self, event: Event) {
        self.core.apply(event, self.now).into_iter().for_each(|action| self.carry_out(action));
    }

    fn tell(&mut self, event: TaskEvent) {
        self.feed(Event::Task(TASK, event));
    }

    fn refuse(&mut self, wait: Duration, refusal: Refusal) {
        self.later(wait, TaskEvent::Opening(Headway::Refused(refusal)));
    }

    fn later(&mut self, wait: Duration, event: TaskEvent) {
        self.cue(wait, Cue::Event(Event::Task(TASK, event)));
    }

    fn cue(&mut self, wait: Duration, cue: Cue) {
        self.cues += 1;
        self.queue.insert((self.now + wait, self.cues), cue);
    }

    fn say(&mut self, said: impl Into<String>) {
        self.log.push((self.now, said.into()));
    }
}

fn begins(said: &str, words: &[&str]) -> bool {
    said.split(' ').take(words.len()).eq(words.iter().copied())
}

fn parent(name: &str) -> Parent {
    Parent { address: name.into(), seed: name.starts_with("seed") }
}

fn kind(word: &str) -> Kind {
    match word {
        "layer" => Kind::Layer,
        "stream" => Kind::OtherLayer,
        "blob" => Kind::Blob,
        "mirrored-blob" => Kind::MirroredBlob,
        "file" => Kind::File,
        other => panic!("no kind: {other:?}"),
    }
}

fn bits(pieces: impl Iterator<Item = u32>) -> Bits {
    let mut bits = Bits::new(PIECES);
    pieces.for_each(|piece| bits.set(piece));
    bits
}

fn failure(word: &str) -> OpenFailure {
    let code = match word {
        "away" | "unreachable" | "503" => FailureCode::Unavailable,
        "401" => FailureCode::Unauthorized,
        "404" => FailureCode::NotFound,
        "badly" => FailureCode::BadReply,
        "misnamed" => FailureCode::Misnamed,
        "nothing" => FailureCode::NotHeld,
        "otherwise" => FailureCode::Changed,
        other => panic!("nobody answers {other:?}"),
    };
    OpenFailure { passing: word == "503", ..OpenFailure::new(code, word) }
}
