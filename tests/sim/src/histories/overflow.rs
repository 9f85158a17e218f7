//! Generated histories of a seed's overflow (`docs/adr/0055`).
//!
//! Chunks of three layers arrive, the disk takes some, and other programs take and free memory. [`play_overflow`] checks these promises:
//!
//! - A chunk is taken exactly while it fits into half of the available memory, and the overflow never keeps more than two thirds.
//! - Nothing is discarded unless other programs have taken memory.
//! - Each chunk is written, discarded or waiting, and the buffer stays free for other downloads.

use d7y_peer_core::{BufferRules, OfferedPiece, Piece};
use d7y_types::Moment;

use super::store::bytes_of;
use super::{PIECE_BYTES, scaled};
use crate::scenario::Draws;

const NOW: Moment = Moment::START;
const STEPS: u32 = 400;
const LAYERS: u64 = 3;
/// A file that is downloaded beside the layers.
const OTHER_TASK: u64 = LAYERS;

#[derive(Default)]
struct Seed {
    rules: BufferRules<()>,
    /// The memory that was free at the last measurement, and that the overflow had then.
    available_bytes: u64,
    unwritten_bytes: u64,
}

/// Returns the bytes that were discarded.
///
/// # Errors
/// The promise that was broken.
pub fn play_overflow(seed: u64) -> Result<u64, &'static str> {
    let (draws, mut seed) = (&mut Draws(seed), Seed::default());
    seed.rules.set_limit(16 * PIECE_BYTES, NOW);
    seed.rules.pieces.add_task(OTHER_TASK);
    let least_free = scaled(draws, 1e5, 1e9);
    for number in 0..STEPS {
        match draws.below(20) {
            0 => seed.measure(scaled(draws, least_free, 1e9) as u64)?,
            1..5 => seed.write(),
            _ => seed.offer(draws.below(LAYERS), number, 1 + draws.below(PIECE_BYTES))?,
        }
        seed.check()?;
    }
    Ok(seed.rules.pieces.discarded_bytes())
}

impl Seed {
    fn overflow_bytes(&self) -> u64 {
        self.rules.state(NOW).buffered_bytes
    }

    fn measure(&mut self, free_bytes: u64) -> Result<(), &'static str> {
        let before = self.overflow_bytes();
        let has_shrunk = self.rules.set_spare(free_bytes, NOW);
        self.available_bytes = free_bytes + before;
        ensure(self.overflow_bytes() <= self.available_bytes * 2 / 3, "the overflow keeps too much memory")?;
        ensure(!has_shrunk || before > free_bytes, "chunks were discarded without need")
    }

    fn offer(&mut self, key: u64, number: u32, length: u64) -> Result<(), &'static str> {
        let fits = self.overflow_bytes() + length <= self.available_bytes / 2;
        let form = Some(bytes_of(number).slice(..length as usize));
        let piece =
            Piece { frame: form.clone(), data: form, is_overflow: true, raw_bytes: Some(PIECE_BYTES) };
        let is_taken =
            self.rules.offer(OfferedPiece { key, number, piece, may_discard: false, layer: None }, NOW);
        self.unwritten_bytes += PIECE_BYTES * u64::from(is_taken);
        ensure(is_taken == fits, "a chunk was taken beyond the limit, or refused within it")
    }

    fn write(&mut self) {
        let Some((key, number)) = self.rules.next_to_write(true, NOW) else { return };
        let piece = self.rules.pieces.task(key).and_then(|task| task.piece(number)).cloned();
        self.rules.pieces.note_written(key, number, &piece.expect("the rules name a buffered piece"));
        self.unwritten_bytes -= PIECE_BYTES;
    }

    fn check(&self) -> Result<(), &'static str> {
        let (rules, pieces) = (&self.rules, &self.rules.pieces);
        ensure(
            pieces.stored_bytes + pieces.discarded_bytes() == self.unwritten_bytes,
            "a chunk is not counted",
        )?;
        ensure(rules.has_work() == (pieces.stored_bytes > 0), "chunks wait for a thread that has ended")?;
        ensure(
            rules.memory_bytes() == 0 && rules.has_room(OTHER_TASK, PIECE_BYTES, NOW),
            "another download waits",
        )
    }
}

fn ensure(holds: bool, broken: &'static str) -> Result<(), &'static str> {
    holds.then_some(()).ok_or(broken)
}
