//! The origin and its client, and the questions whether another peer reads it again.

use std::ops::Range;
use std::time::Duration;

use d7y_peer_core::policy::{INTAKE_EVERY, PARENT_GREETS};
use d7y_peer_core::{Action, Arrival, Consent, Event, Headway, Intake, TaskEvent};
use d7y_types::{FailureCode, Moment, OpenFailure, Role};

use super::actions::parent_of;
use super::following::unavailable;
use super::{DRIP, Happening, LATENCY, Swarm, TASK};
use crate::incident::Condition;
use crate::task::Task;

/// The requests after which the origin's client fails a read: the default of `origin.retry.attempts`.
const ATTEMPTS: u32 = 6;
const THROTTLED_FOR: Duration = Duration::from_secs(5);

pub(super) struct Origin {
    condition: Condition,
    /// While it throttles, it serves no request before this moment.
    serves_at: Moment,
}

impl Origin {
    pub fn new() -> Self {
        Self { condition: Condition::Well, serves_at: Moment::START }
    }

    pub fn becomes(&mut self, condition: Condition, now: Moment) {
        (self.condition, self.serves_at) = (condition, now + THROTTLED_FOR);
    }

    /// The failure of a request, or of a response under way, and about the time that passes until the client's next request.
    fn fault(&mut self, attempt: u32, now: Moment) -> Option<(OpenFailure, Duration)> {
        let (passing, backoff) =
            (OpenFailure { passing: true, ..unavailable() }, Duration::from_millis(75 << attempt));
        match self.condition {
            Condition::Dead => Some((unavailable(), Duration::from_secs(1))),
            Condition::Stopped => Some((unavailable(), Duration::from_secs(20))),
            _ if attempt == 0 => None,
            Condition::Denying => Some((OpenFailure::new(FailureCode::NotFound, ""), Duration::ZERO)),
            Condition::Failing => Some((passing, backoff)),
            Condition::Throttling if now < self.serves_at => {
                Some((passing, backoff.max(Duration::from_secs(1))))
            }
            _ => {
                self.serves_at = now + THROTTLED_FOR;
                None
            }
        }
    }
}

impl Swarm {
    pub(super) fn ask_to_read(&mut self, asker: usize, other: usize, first: Option<u32>) {
        if self.are_in_touch(asker, other) {
            let asked = Task::AskedToRead { asker, life: self.peers[asker].life, first };
            return self.to(other, Duration::ZERO, asked);
        }
        let after = if self.peers[other].is_there() { PARENT_GREETS } else { LATENCY * 2 };
        self.to(asker, after, self.answer_of(other, Consent::Silent));
    }

    pub(super) fn asked_to_read(&mut self, peer: usize, asker: usize, life: u32, first: Option<u32>) {
        if !self.peers[peer].has_table && self.peers[peer].info.role == Role::Seed {
            self.open(peer);
        }
        let sees_to_it = match &mut self.peers[peer].process.opening {
            Some(opening) => {
                opening.is_promised = true;
                true
            }
            None => self.peers[peer].has_table && self.sees_to_it(peer, asker, first),
        };
        let answer = if sees_to_it { Consent::SeesToIt } else { Consent::Refuses };
        self.after(LATENCY * 6, Happening::To(asker, life, self.answer_of(peer, answer)));
    }

    pub(super) fn sees_to_it(&mut self, peer: usize, asker: usize, first: Option<u32>) -> bool {
        let (asker, stock) = (self.peers[asker].info.id.as_str().into(), self.peers[peer].stock());
        if !stock.is_whole {
            self.know(peer);
        }
        let process = &mut self.peers[peer].process;
        process.is_to_tick = true;
        let mut sees_to_it = false;
        for action in
            process.core.apply(Event::Task(TASK, TaskEvent::AskedToRead { asker, first, stock }), self.now)
        {
            match action {
                Action::Reply(reply) => sees_to_it = reply.is_ok(),
                other => self.carry_out(peer, other),
            }
        }
        sees_to_it
    }

    /// The first of these pieces has come. A first read keeps nothing before its end.
    pub(super) fn read(&mut self, number: usize, pieces: Range<u32>, attempt: u32) {
        self.tally.origin_requests += usize::from(attempt > 0 && self.origin.condition != Condition::Dead);
        let fault = self.origin.fault(attempt, self.now);
        let opening = self.peers[number].process.opening.as_mut();
        let is_repeated = opening.is_some_and(|opening| {
            opening.is_flowing = fault.is_none();
            opening.is_repeated && pieces.start == 0
        });
        if let Some((failure, pause)) = fault {
            return match attempt >= ATTEMPTS || failure.code.is_definite() || (failure.passing && is_repeated)
            {
                true => self.fail_read(number, failure),
                false => self.expect_piece(number, pause, pieces, attempt + 1),
            };
        }
        let (bytes, process) = (u64::from(self.settings.piece_bytes), &mut self.peers[number].process);
        (self.tally.origin_bytes, process.origin_bytes) =
            (self.tally.origin_bytes + bytes, process.origin_bytes + bytes);
        self.tally.most_origin_bytes = self.tally.most_origin_bytes.max(process.origin_bytes);
        self.note_progress();
        let wait = self.write(number, pieces.start);
        match &mut self.peers[number].process.opening {
            Some(opening) => {
                (opening.signs, opening.word.supplied) = (opening.signs + 1, true);
                if self.settings.streams_ahead {
                    self.stage(number, pieces.start);
                }
            }
            None => self.arrive(number, pieces.start, None, Arrival::Kept),
        }
        if pieces.len() > 1 && self.peers[number].complete_at.is_none() {
            let time = self.time_of_origin_piece(number, self.origin_rate(number));
            let time = self.in_order(number, pieces.start + 1, time).max(wait);
            return self.expect_piece(number, time, pieces.start + 1..pieces.end, 0);
        }
        if self.peers[number].has_table {
            return self.tell(number, TaskEvent::OriginRead(Ok(()), self.peers[number].stock()));
        }
        (0..self.settings.pieces).for_each(|piece| self.keep(number, piece));
        self.has_table(number);
    }

    /// The time until a piece is next in order, if it takes `time` on the network. Only a first read waits for the order.
    fn in_order(&self, peer: usize, piece: u32, time: Duration) -> Duration {
        let share = if self.peers[peer].has_table { 1.0 } else { 1.0 - self.settings.origin_trail };
        let is_in_last_ranges = f64::from(piece) >= share * f64::from(self.settings.pieces);
        if is_in_last_ranges { Duration::ZERO } else { time.div_f64(share) }
    }

    pub(super) fn expect_piece(&mut self, peer: usize, after: Duration, pieces: Range<u32>, attempt: u32) {
        let read = self.peers[peer].process.ended_reads;
        let after = if attempt > 0 { after + self.settings.origin_delay } else { after };
        self.to(peer, after, Task::Read { piece: pieces.start, end: pieces.end, attempt, read });
    }

    /// Drops what is still to come of a read, or of the pause after it. Returns the number of the next one.
    pub(super) fn end_read(&mut self, peer: usize) -> u32 {
        let process = &mut self.peers[peer].process;
        (process.ended_reads, process.origin_bytes) = (process.ended_reads + 1, 0);
        process.ended_reads
    }

    fn fail_read(&mut self, peer: usize, failure: OpenFailure) {
        self.end_read(peer);
        let event = match self.peers[peer].has_table {
            false => TaskEvent::Opening(Headway::ReadFailed(failure)),
            true if self.origin.condition == Condition::Dead => TaskEvent::OriginUnreachable(failure),
            true => TaskEvent::OriginRead(Err(failure), self.peers[peer].stock()),
        };
        self.tell(peer, event);
    }

    pub(super) fn report_intake(&mut self, peer: usize, bytes: u64) {
        let more = (INTAKE_EVERY.as_secs_f64()
            * self.origin_rate(peer).min(self.rate_of_origin_connections(peer))) as u64;
        let process = &mut self.peers[peer].process;
        let Some(opening) = &mut process.opening else { return };
        opening.signs += 1;
        let next =
            Task::Intake { bytes: bytes + more * u64::from(opening.is_flowing), read: process.ended_reads };
        self.to(peer, INTAKE_EVERY, next);
        let intake = Intake {
            bytes,
            total_bytes: Some(self.settings.task_bytes()),
            waits_for_origin: true,
            is_resumable: false,
            waiting_peers: self.settings.nodes as u32,
        };
        self.tell(peer, TaskEvent::Opening(Headway::Intake(intake)));
    }

    /// A link that drips slows a first read down, for which all wait.
    fn origin_rate(&self, peer: usize) -> f64 {
        let drips = self.peers[peer].condition == Condition::Dripping && !self.peers[peer].has_table;
        if drips { DRIP } else { self.settings.origin_rate }
    }

    fn answer_of(&self, peer: usize, answer: Consent) -> Task {
        Task::feed(Event::Task(TASK, TaskEvent::Answered(parent_of(&self.peers[peer].info), answer)))
    }
}
