//! Random sequences of all that a peer does to its store, against a model of what the store then has.
//!
//! The model does not say which task an eviction takes, only when one may and which it may not. A failure prints its seed and steps.

mod check;
mod restart;
mod steps;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use d7y_store::{MAX_SEGMENT_FILE_BYTES, Staging, Store, StoreOptions};

use crate::fixture::pieces::{Piece, Task};
use crate::fixture::small::small;

const STEPS: usize = 400;
const ROOMY: u64 = 4 << 20;

static TASKS: LazyLock<Vec<Task>> = LazyLock::new(|| {
    let large = [
        Task::layer(1, &[1, 2, 0, 3, 4]),
        Task::compressed_layer(2, &[0, 5, 6, 0]),
        Task::file(1, &[7, 0, 8, 9, 0]),
        Task::file(2, &[0, 10, 0, 0, 11, 12]),
        Task::file(3, &[13, 14, 15, 16, 17]),
    ];
    let small = (10..).zip([100, 4096, 9000, 30_000, 65_536]).map(|(n, bytes)| small(n, bytes).into());
    large.into_iter().chain(small).collect()
});

#[test]
fn a_node_has_what_the_model_has() {
    run(0..8, Role::Node);
}

#[test]
fn a_seed_has_what_the_model_has() {
    run(100..104, Role::Seed);
}

fn run(seeds: std::ops::Range<u64>, role: Role) {
    let mut met = BTreeSet::new();
    for seed in seeds {
        let directory = tempfile::tempdir().unwrap();
        let mut dice = Dice(blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof());
        let (mut world, mut task) = (World::new(directory.path(), role), 0);
        let mut history = History { seed, steps: Vec::new() };
        for _ in 0..STEPS {
            // Several steps in a row get a task somewhere.
            if dice.below(6) == 0 {
                task = dice.below(TASKS.len());
            }
            let step = Step::random(&mut dice);
            history.steps.push((task, step));
            let before = world.store().usage();
            let wanted_bytes = world.take(task, step);
            world.check_room(before, wanted_bytes, (!matches!(step, Step::Beside(_))).then_some(task));
            world.check();
        }
        met.append(&mut world.met);
    }
    let all =
        ["a lie cut off", "a part dropped", "a part resumed", "damage", "eviction", "no room", "pin held"];
    assert_eq!(Vec::from_iter(met), all, "the sequences no longer reach all that they are for");
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Push,
    /// A piece that is what its record says, and not the task's.
    PushLie,
    Prove(usize),
    KeepProven,
    Truncate(usize),
    /// Whoever staged it ends.
    LetGo,
    Commit,
    Keep(usize),
    KeepData(usize),
    Recover(usize),
    ToggleRetained,
    ToggleMounted,
    Remove,
    Rest,
    Limit(u64),
    Beside(u64),
    Kill,
    /// With this piece of the task not as it was written.
    PowerCut(Damage, usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Damage {
    Rot,
    Cut,
}

impl Step {
    fn random(dice: &mut Dice) -> Self {
        let piece = dice.below(7);
        match dice.below(50) {
            0..12 => Self::Push,
            12..15 => Self::PushLie,
            15..20 => Self::Prove(piece),
            20 => Self::KeepProven,
            21 => Self::Truncate(piece),
            22..24 => Self::LetGo,
            24..28 => Self::Commit,
            28..32 => Self::Keep(piece),
            32 => Self::KeepData(piece),
            33 => Self::Recover(piece),
            34..37 => Self::ToggleRetained,
            37 => Self::ToggleMounted,
            38..40 => Self::Remove,
            40 => Self::Rest,
            41..43 => Self::Limit([0, 100 << 10, 200 << 10, 300 << 10, 500 << 10, ROOMY, ROOMY][piece]),
            43 => Self::Beside(piece as u64 * 10_000),
            44..47 => Self::Kill,
            47..49 => Self::PowerCut(Damage::Rot, piece),
            _ => Self::PowerCut(Damage::Cut, piece),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Node,
    Seed,
}

/// A store, and what it should have.
struct World {
    directory: PathBuf,
    role: Role,
    store: Option<Store>,
    limit_bytes: u64,
    beside_bytes: u64,
    /// One for each of [`TASKS`].
    states: Vec<State>,
    /// The situations that the steps have led into.
    met: BTreeSet<&'static str>,
}

#[derive(Default)]
struct State {
    begun: Option<Begun>,
    kept: Option<Kept>,
    is_mounted: bool,
}

#[derive(Default)]
struct Begun {
    /// None of a file that waits for somebody to go on with it.
    held: Option<Arc<Staging>>,
    pieces: Vec<Piece>,
    proven: usize,
}

struct Kept {
    readable: Vec<bool>,
    shareable: Vec<bool>,
    is_retained: bool,
}

impl World {
    fn new(directory: &Path, role: Role) -> Self {
        let (directory, states) = (directory.join("store"), TASKS.iter().map(|_| State::default()).collect());
        let met = BTreeSet::new();
        let mut world =
            Self { directory, role, store: None, limit_bytes: ROOMY, beside_bytes: 0, states, met };
        world.open();
        world
    }

    fn open(&mut self) {
        let (directory, devices) = (self.directory.clone(), self.role == Role::Node);
        let store = Store::open(StoreOptions { directory, limit_bytes: self.limit_bytes, devices }).unwrap();
        store.budget().begin_beside(self.beside_bytes);
        self.store = Some(store);
        self.tell_mounts();
    }

    fn store(&self) -> &Store {
        self.store.as_ref().unwrap()
    }

    fn tell_mounts(&self) {
        let mounted = TASKS.iter().zip(&self.states).filter(|(_, state)| state.is_mounted);
        self.store().pin(mounted.map(|(task, _)| task.id()));
    }

    fn layer_directory(&self, task: &Task) -> PathBuf {
        self.directory.join("layers").join(task.id().to_hex())
    }

    fn part_directory(&self, task: &Task) -> PathBuf {
        self.directory.join("staging").join(format!("{}.file", task.id().to_hex()))
    }

    fn segments(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.directory.join("segments")).into_iter().flatten();
        entries.map(|entry| entry.unwrap().path()).collect()
    }
}

impl State {
    fn is_pinned(&self) -> bool {
        self.is_mounted || self.kept.as_ref().is_some_and(|kept| kept.is_retained)
    }
}

impl Begun {
    /// The number of pieces before the first lie.
    fn honest(&self, task: &Task) -> usize {
        self.pieces.iter().zip(&task.pieces).take_while(|(staged, own)| staged.chunk == own.chunk).count()
    }

    fn truncate(&mut self, count: usize) {
        self.pieces.truncate(count);
        self.proven = self.proven.min(count);
    }
}

fn is_small(task: &Task) -> bool {
    task.content.is_verbatim() && task.index.device_bytes() <= MAX_SEGMENT_FILE_BYTES
}

/// True of a task whose staged pieces outlive who staged them.
fn is_resumable(task: &Task) -> bool {
    task.content.is_verbatim() && !is_small(task)
}

struct Dice(blake3::OutputReader);

impl Dice {
    fn below(&mut self, end: usize) -> usize {
        let mut bytes = [0; 2];
        self.0.fill(&mut bytes);
        usize::from(u16::from_le_bytes(bytes)) % end
    }
}

struct History {
    seed: u64,
    steps: Vec<(usize, Step)>,
}

impl Drop for History {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}, tasks and steps: {:?}", self.seed, self.steps);
        }
    }
}
