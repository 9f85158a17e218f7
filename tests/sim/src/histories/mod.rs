//! Generated histories of one node that reads one file onto a slow disk (`docs/adr/0055`).
//!
//! The node runs the core and the write buffer's rules that ship. The engine around them, the disk and the origin are models. A seed draws
//! the rates, the memory, the file, its readers and the faults. [`play`] checks these promises:
//!
//! - A read gets its piece, or fails within the deadline. Once a read has failed, later ones that fail do so within seconds.
//! - No read fails while the origin or the seed has the file.
//! - The buffer stays within its limit with its pieces and its copies, also after that has fallen.
//! - The origin sends at most two copies, and one more for each restart.
//! - When all is idle the file is completely written, unless its source is gone.

mod cold;
mod engine;
mod overflow;
mod store;

use std::time::Duration;

use d7y_types::{FailureCode, Moment};

pub use self::cold::{ColdHistory, play_cold};
use self::engine::Node;
pub use self::overflow::play_overflow;
use crate::scenario::Draws;

const PIECE_BYTES: u64 = 1 << 20;
const STEP: Duration = Duration::from_millis(20);
/// The default of `fetch.originFallbackAfter`.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A mount fails a read after this long.
const DEADLINE: Duration = d7y_peer_core::policy::MOUNTED_READ_DEADLINE;
/// The wait of a read whose cause of failure is known.
const AT_ONCE: Duration = Duration::from_secs(3);
/// The time after the last read and the last fault in which the file has to become complete.
const SETTLING: Duration = Duration::from_secs(900);

/// What a seed has drawn. Rates are in bytes per second.
#[derive(Debug, Clone)]
pub struct History {
    pub pieces: u32,
    pub disk_rate: f64,
    pub link_rate: f64,
    pub buffer_bytes: u64,
    /// A seed has the file. Otherwise the node reads it from its origin.
    pub has_seed: bool,
    /// The origin names a version. Otherwise nothing may be discarded.
    pub has_version: bool,
    /// The node is also a seed that uploads another file from copies in its buffer.
    pub has_copies: bool,
    pub readers: Vec<Reader>,
    pub faults: Vec<(Duration, Fault)>,
}

#[derive(Debug, Clone)]
pub struct Reader {
    pub begins: Duration,
    /// The time that it takes for each piece.
    pub pause: Duration,
    pub pieces: Vec<u32>,
    /// It saves a copy of its own, as `d7y get` does.
    pub saves: bool,
}

#[derive(Debug, Clone, Copy)]
pub enum Fault {
    Restart,
    /// The buffer's limit becomes this many bytes.
    Memory(u64),
    DiskRate(f64),
    /// A pull has got a layer.
    Start,
    /// From now on the seed is down, and the origin fails with this code.
    Gone(FailureCode),
}

/// What has happened in a history that has kept the promises.
#[derive(Debug, Clone, Copy, Default)]
pub struct Outcome {
    pub discarded_bytes: u64,
    pub failed_reads: u32,
    pub origin_bytes: u64,
}

/// A reader's place in its pieces.
struct Reading {
    reader: Reader,
    next: usize,
    /// The beginning of the next read, which may be in the past.
    since: Moment,
}

impl History {
    pub fn draw(seed: u64) -> Self {
        let draws = &mut Draws(seed);
        let (pieces, disk_rate) = (scaled(draws, 17.0, 600.0) as u32, scaled(draws, 10e6, 1e9));
        let (link_rate, buffer_bytes) = (scaled(draws, 20e6, 2e9), scaled(draws, 8e6, 1e9) as u64);
        let load =
            Duration::from_secs_f64((u64::from(pieces) * PIECE_BYTES) as f64 / disk_rate.min(link_rate));
        let readers = (0..=draws.below(3)).map(|_| Reader::draw(draws, pieces, load)).collect();
        let faults = (0..draws.below(4)).map(|_| (draws.milliseconds(load), Fault::draw(draws))).collect();
        let (has_seed, has_version) = (draws.below(3) == 0, draws.below(6) > 0);
        let has_copies = draws.below(3) == 0;
        Self {
            pieces,
            disk_rate,
            link_rate,
            buffer_bytes,
            has_seed,
            has_version,
            has_copies,
            readers,
            faults,
        }
    }
}

impl Reader {
    fn draw(draws: &mut Draws, count: u32, load: Duration) -> Self {
        let kind = draws.below(5);
        let pieces = match kind {
            0 => (0..count.min(100)).map(|_| draws.below(count.into()) as u32).collect(),
            1 => (0..count).chain(0..count).collect(),
            // A download that resumes.
            4 => (draws.below(count.into()) as u32..count).collect(),
            _ => (0..count).collect(),
        };
        let (begins, pause) = (draws.milliseconds(load) * draws.one_of(&[0, 1]), scaled(draws, 0.0002, 0.3));
        Self { begins, pause: Duration::from_secs_f64(pause), pieces, saves: kind >= 3 }
    }
}

impl Fault {
    fn draw(draws: &mut Draws) -> Self {
        use FailureCode::{Changed, Misnamed, NotFound, Unauthorized};
        match draws.below(5) {
            0 => Self::Restart,
            1 => Self::Memory(scaled(draws, 1e5, 1e9) as u64),
            2 => Self::DiskRate(scaled(draws, 10e6, 1e9)),
            3 => Self::Start,
            _ => Self::Gone(draws.one_of(&[Changed, Misnamed, NotFound, Unauthorized])),
        }
    }
}

/// # Errors
/// The promise that was broken, with the moment.
pub fn play(history: &History) -> Result<Outcome, String> {
    let reading = |reader: &Reader| Reading {
        reader: reader.clone(),
        next: 0,
        since: Moment::after_start(reader.begins),
    };
    let mut readings: Vec<_> = history.readers.iter().map(reading).collect();
    let (mut node, mut faults) = (Node::new(history), history.faults.clone());
    let (mut now, mut busy_at, mut first_failure, mut failed_reads) = (Moment::START, Moment::START, None, 0);
    let mut copies = 2;
    loop {
        now += STEP;
        let broken = |promise: String| Err(format!("after {:?}: {promise}", now.since_start()));
        for (_, fault) in faults.extract_if(.., |(at, _)| *at <= now.since_start()) {
            if matches!(fault, Fault::Restart) {
                (copies, first_failure) = (copies + 1, None);
            }
            node.suffer(fault, now);
        }
        node.step(now);
        for (number, reading) in readings.iter_mut().enumerate() {
            match reading.go_on(&mut node, number, now, &mut first_failure) {
                Ok(failed) => failed_reads += u32::from(failed),
                Err(promise) => return broken(promise),
            }
        }
        let (disk, origin_bytes) = (node.disk_state(now), node.origin_bytes());
        if node.memory_bytes() > disk.limit_bytes {
            return broken(format!("the buffer exceeds its limit: {disk:?}"));
        }
        if origin_bytes > copies * u64::from(history.pieces) * PIECE_BYTES {
            return broken(format!("the origin has sent more than {copies} copies"));
        }
        if !faults.is_empty() || readings.iter().any(|it| it.next < it.reader.pieces.len()) {
            busy_at = now;
        } else if node.is_complete() || node.is_source_gone() {
            return Ok(Outcome { discarded_bytes: disk.discarded_bytes, failed_reads, origin_bytes });
        } else if now.since(busy_at) > SETTLING {
            return broken(format!("the file stays incomplete: {disk:?}"));
        }
    }
}

impl Reading {
    /// Reads as far as it can. True if a read has failed.
    fn go_on(
        &mut self,
        node: &mut Node,
        id: usize,
        now: Moment,
        first_failure: &mut Option<Moment>,
    ) -> Result<bool, String> {
        while let Some(&piece) = self.reader.pieces.get(self.next).filter(|_| self.since <= now) {
            let waited = now.since(self.since);
            // The peer answers a request that waits after half of its patience, and the client repeats it.
            let is_request = waited.as_millis() % (TIMEOUT / 2).as_millis() <= STEP.as_millis();
            match node.read(id, piece, self.reader.saves && is_request, now) {
                Ok(true) => {
                    (self.next, self.since) = (self.next + 1, self.since.max(now - STEP) + self.reader.pause)
                }
                Ok(false) if waited > DEADLINE => return Err(format!("a read of piece {piece} still waits")),
                Ok(false) => break,
                Err(code) if !node.is_source_gone() => {
                    return Err(format!("a read has failed with {code:?}"));
                }
                Err(_) => {
                    let known_since = *first_failure.get_or_insert(now);
                    let is_known = known_since < self.since && self.since.since(known_since) < TIMEOUT;
                    if is_known && waited > AT_ONCE {
                        return Err(format!("a read has waited {waited:?} for a failure that was known"));
                    }
                    // The kernel repeats a failed read once, and then the program ends.
                    let next = if known_since < self.since { self.reader.pieces.len() } else { self.next };
                    (self.next, self.since) = (next, now + STEP);
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// A number on a logarithmic scale.
fn scaled(draws: &mut Draws, least: f64, most: f64) -> f64 {
    least * (most / least).powf(draws.below(1 << 20) as f64 / f64::from(1 << 20))
}
