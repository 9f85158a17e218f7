//! Generated histories of a seed that uploads a file from a slow disk, and may read it from its origin again.
//!
//! The seed runs the core's [`ColdRanges`] and the write buffer's rules. [`play_cold`] checks these promises:
//!
//! - The buffer stays within its limit, and the origin sends each piece at most once more.
//! - The upload is never much slower than the disk, whatever the origin does.
//! - With a fast origin, a stall costs a few seconds at the disk's rate.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use d7y_peer_core::{Bits, BufferRules, ColdRanges, ColdUpload};
use d7y_types::Moment;

use super::store::{FILE, bytes_of};
use super::{PIECE_BYTES, scaled};
use crate::scenario::Draws;

/// The waits for late ranges may add this share to the disk's time, and one wait.
const WAITS: (f64, Duration) = (0.25, Duration::from_secs(3));
/// The time at the disk's rate that a stall of the origin may cause, besides its own length.
const RECOVERY: Duration = Duration::from_secs(10);
const FIRST_BYTE: Duration = Duration::from_millis(30);

/// What a seed has drawn. Rates are in bytes per second.
#[derive(Debug, Clone)]
pub struct ColdHistory {
    pub pieces: u32,
    pub disk_rate: f64,
    pub origin_rate: f64,
    pub buffer_bytes: u64,
    /// The origin sends nothing during this time.
    pub stall: Range<Duration>,
    /// Ranges that begin at this piece or later fail.
    pub fails_from: Option<u32>,
}

struct Seed<'a> {
    history: &'a ColdHistory,
    ranges: ColdRanges<()>,
    buffer: BufferRules<()>,
    requested: Bits,
    /// With the moments of their arrival. The origin sends one after the other.
    coming: VecDeque<(Range<u32>, Moment)>,
    now: Moment,
}

impl ColdHistory {
    pub fn draw(seed: u64) -> Self {
        let draws = &mut Draws(seed);
        let (pieces, disk_rate) = (scaled(draws, 17.0, 4000.0) as u32, scaled(draws, 1e6, 200e6));
        let (origin_rate, buffer_bytes) =
            (disk_rate * scaled(draws, 0.02, 50.0), scaled(draws, 16e6, 4e9) as u64);
        let begins = draws.milliseconds(time_of(pieces, origin_rate.max(disk_rate)));
        let stall = begins..begins + draws.milliseconds(Duration::from_secs(5));
        let fails_from = (draws.below(4) == 0).then(|| draws.below(pieces.into()) as u32);
        Self { pieces, disk_rate, origin_rate, buffer_bytes, stall, fails_from }
    }
}

/// Uploads the file in order.
///
/// # Errors
/// The promise that was broken.
pub fn play_cold(history: &ColdHistory) -> Result<(), String> {
    let ((ranges, buffer, coming, now), requested) = (Default::default(), Bits::new(history.pieces));
    let mut seed = Seed { history, ranges, buffer, requested, coming, now };
    seed.buffer.set_limit(history.buffer_bytes, now);
    (0..history.pieces).try_for_each(|number| seed.upload(number))?;
    let (took, disk_time) = (seed.now.since_start(), time_of(history.pieces, history.disk_rate));
    let one_range = time_of(16, history.disk_rate);
    let mut most = disk_time.mul_f64(1.0 + WAITS.0) + WAITS.1 + one_range * 8;
    if history.fails_from.is_none() && history.origin_rate > history.disk_rate {
        let origin_time = time_of(history.pieces, history.origin_rate) + FIRST_BYTE * history.pieces;
        most = most.min(origin_time + (history.stall.end - history.stall.start) + RECOVERY + one_range);
    }
    if took > most {
        Err(format!("the upload has taken {took:?}, and the disk {disk_time:?}"))
    } else {
        Ok(())
    }
}

impl Seed<'_> {
    fn upload(&mut self, number: u32) -> Result<(), String> {
        self.receive();
        while let Some(deadline) = self.ranges.wait((), number, || false, self.now) {
            self.now = self.coming.iter().map(|(_, arrival)| *arrival).fold(deadline, Ord::min);
            self.receive();
        }
        self.buffer.update_lag(self.now);
        if self.buffer.memory_bytes() > self.history.buffer_bytes {
            return Err(format!("the buffer exceeds its limit at piece {number}"));
        }
        let has_copy = self.buffer.copies.send((FILE, number)).is_some();
        self.request_after(number)?;
        self.now += if has_copy { Duration::ZERO } else { time_of(1, self.history.disk_rate) };
        Ok(())
    }

    fn request_after(&mut self, number: u32) -> Result<(), String> {
        let ColdHistory { pieces: piece_count, disk_rate, origin_rate, buffer_bytes, ref stall, .. } =
            *self.history;
        let upload = ColdUpload {
            file: (),
            number,
            piece_count,
            piece_bytes: PIECE_BYTES,
            disk_bytes_per_second: disk_rate,
            buffer_bytes,
            room_bytes: self.buffer.copies.room_bytes(),
        };
        while let Some(pieces) = self.ranges.begin(&upload, |piece| !self.requested.get(piece), self.now) {
            if let Some(again) = pieces.clone().find(|piece| self.requested.get(*piece)) {
                return Err(format!("piece {again} is requested a third time"));
            }
            pieces.clone().for_each(|piece| self.requested.set(piece));
            let begins =
                self.coming.iter().map(|(_, arrival)| *arrival).fold(self.now + FIRST_BYTE, Ord::max);
            let arrival = begins + time_of(pieces.len() as u32, origin_rate);
            let is_stalled = stall.contains(&arrival.since_start());
            self.coming
                .push_back((pieces, if is_stalled { Moment::after_start(stall.end) } else { arrival }));
        }
        Ok(())
    }

    fn receive(&mut self) {
        while let Some((pieces, _)) = self.coming.pop_front_if(|(_, arrival)| *arrival <= self.now) {
            let has_failed = self.history.fails_from.is_some_and(|first| pieces.start >= first);
            let is_needed = self.ranges.end((), &pieces, has_failed, self.now);
            for number in pieces.filter(|_| !has_failed) {
                self.buffer.copies.add((FILE, number), bytes_of(number), self.now);
                (!is_needed).then(|| self.buffer.copies.send((FILE, number)));
            }
        }
    }
}

fn time_of(pieces: u32, bytes_per_second: f64) -> Duration {
    Duration::from_secs_f64((u64::from(pieces) * PIECE_BYTES) as f64 / bytes_per_second)
}
