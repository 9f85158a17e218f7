//! The patience of a preheat with a task that does not come.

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
