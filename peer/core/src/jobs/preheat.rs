//! The retries and the progress of a preheat's tasks.

use std::time::Duration;

use d7y_types::Moment;

use crate::policy::{ORDERED_AGAIN, REFUSED_FOR, RIDE_OUT_FIRST, RIDE_OUT_MOST, doubling};

/// The reason for which a task is not here after an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lack {
    /// It may be here after a while: a preheat has all the time that its job has.
    Passing,
    /// The origin refuses who asks.
    Refused,
    /// Asking again will not help.
    Lasting,
}

/// The credentials that open a private task for a preheat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Login {
    /// This peer's own.
    Own,
    /// Tokens that come with the job, newer ones before the old ones end.
    Renewed,
}

/// The attempts of one preheat at one task.
#[derive(Debug)]
pub struct Attempts {
    login: Login,
    refused_since: Option<Moment>,
    pause: Duration,
}

impl Attempts {
    pub fn new(login: Login) -> Self {
        Self { login, refused_since: None, pause: RIDE_OUT_FIRST }
    }

    /// The pause before the next one; nothing when there is none.
    pub fn next(&mut self, lack: Lack, now: Moment) -> Option<Duration> {
        match lack {
            Lack::Lasting => return None,
            Lack::Passing => self.refused_since = None,
            Lack::Refused => {
                let since = *self.refused_since.get_or_insert(now);
                if self.login == Login::Own || now.since(since) > REFUSED_FOR {
                    return None;
                }
            }
        }
        Some(doubling(&mut self.pause, RIDE_OUT_MOST))
    }
}

/// The time in which nothing more has come of a task.
#[derive(Debug, Clone, Copy)]
pub struct Standstill {
    have: u64,
    since: Moment,
}

impl Standstill {
    pub fn new(have: u64, now: Moment) -> Self {
        Self { have, since: now }
    }

    /// Takes how much is here now; gives how long that has been so.
    pub fn note(&mut self, have: u64, now: Moment) -> Duration {
        if have > self.have {
            *self = Self::new(have, now);
        }
        now.since(self.since)
    }
}

/// The progress of one task of a preheat. The fraction never falls, although attempts fail and the unit changes with the index.
#[derive(Debug, Clone, Copy, Default)]
pub struct TaskProgress {
    done: u64,
    /// 0 while it is not known.
    total: u64,
    /// The part of `done` that stands for a parent's download.
    waited: u64,
}

impl TaskProgress {
    pub fn new(size: Option<u64>) -> Self {
        Self { total: size.unwrap_or(0), ..Self::default() }
    }

    /// Takes the bytes that have reached this peer and its parent before the index. The parent's count half, because they must still come here.
    pub fn note_opening(&mut self, here: u64, at_parent: u64) {
        self.waited = self.waited.max(at_parent / 2);
        self.done = self.done.max(self.waited).max(here);
    }

    /// Takes the present and the total bytes of the index's pieces.
    pub fn note_pieces(&mut self, here: u64, all: u64) {
        if self.total == 0 {
            self.total = all;
        }
        let rest = self.total.saturating_sub(self.waited);
        let part = (u128::from(rest) * u128::from(here)).checked_div(all.into());
        self.done = self.done.max(self.waited + part.map_or(rest, |part| part as u64));
    }

    /// The bytes that count as done, and all bytes or 0.
    pub fn bytes(&self) -> (u64, u64) {
        (if self.total == 0 { self.done } else { self.done.min(self.total) }, self.total)
    }
}

/// True when a preheat has ended while there was no session: the scheduler repeats its orders in each session, and says nothing of those
/// that are over.
pub fn is_preheat_over(ordered: Moment, session: Moment, now: Moment) -> bool {
    ordered < session && now.since(session) >= ORDERED_AGAIN
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::after_start(Duration::from_secs(seconds))
    }

    /// Each attempt ends at that second for that reason; the next one follows so many milliseconds later.
    fn play(login: Login, ends: &[(u64, Lack, Option<u64>)]) {
        let mut attempts = Attempts::new(login);
        for (second, lack, expected) in ends {
            let pause = attempts.next(*lack, at(*second));
            assert_eq!(pause, expected.map(Duration::from_millis), "{lack:?} at {second} s");
        }
    }

    #[test]
    fn a_refusal_is_final_unless_a_newer_token_may_come() {
        play(Login::Own, &[(0, Lack::Passing, Some(1000)), (1, Lack::Refused, None)]);
        let twenty_seconds = [(0, Lack::Refused, Some(1000)), (20, Lack::Refused, Some(2000))];
        play(Login::Renewed, &[&twenty_seconds[..], &[(21, Lack::Refused, None)]].concat());
        let was_let_in = [(20, Lack::Passing, Some(4000)), (21, Lack::Refused, Some(5000))];
        play(Login::Renewed, &[&twenty_seconds[..], &was_let_in].concat());
    }

    #[test]
    fn what_may_come_is_asked_for_as_long_as_it_takes() {
        let seconds = [(0, 1000), (1, 2000), (3, 4000), (20, 5000), (100_000, 5000)];
        play(Login::Own, &seconds.map(|(second, pause)| (second, Lack::Passing, Some(pause))));
        play(Login::Renewed, &[(0, Lack::Lasting, None)]);
    }

    #[test]
    fn progress_never_falls() {
        // Bytes here and at the parent, then present and total bytes of the pieces, and the result of each step.
        for (size, opening, pieces, expected) in [
            (Some(100), [(40, 0), (10, 0)], [(0, 300), (300, 300)], [40, 40, 40, 100]),
            (Some(100), [(0, 40), (0, 100)], [(150, 300), (0, 300)], [20, 50, 75, 75]),
            (Some(100), [(0, 0), (0, 900)], [(0, 300), (300, 300)], [0, 100, 100, 100]),
            (Some(100), [(0, 0), (0, 0)], [(0, 0), (0, 0)], [0, 0, 100, 100]),
            (None, [(30, 0), (60, 0)], [(60, 100), (100, 100)], [30, 60, 60, 100]),
        ] {
            let (mut progress, mut done) = (TaskProgress::new(size), Vec::new());
            for (here, at_parent) in opening {
                progress.note_opening(here, at_parent);
                done.push(progress.bytes().0);
            }
            for (here, all) in pieces {
                progress.note_pieces(here, all);
                done.push(progress.bytes().0);
            }
            assert_eq!((done, progress.bytes().1), (expected.to_vec(), 100));
        }
    }

    #[test]
    fn whatever_comes_ends_a_standstill() {
        let mut stands = Standstill::new(5, at(0));
        let lasts =
            [(5, 3), (6, 4), (6, 9), (2, 10)].map(|(have, second)| stands.note(have, at(second)).as_secs());
        assert_eq!(lasts, [3, 0, 5, 6]);
    }

    #[test]
    fn what_a_new_session_does_not_order_again_is_over() {
        let again = ORDERED_AGAIN.as_secs();
        for (ordered, session, now, over) in [
            (0, 5, 5 + again, true),
            (0, 5, 4 + again, false),
            (6, 5, 5 + again, false),
            (6, 5, 500 + again, false),
        ] {
            assert_eq!(is_preheat_over(at(ordered), at(session), at(now)), over, "{ordered} {session} {now}");
        }
    }
}
