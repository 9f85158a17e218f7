//! Who has to wait before the next password is looked at: by address and by user name, in bounded memory.
//!
//! A try is charged when it is let in and not when it has failed, so that a thousand at once are as many as a thousand
//! in turn; a true login takes its charge back. A name under attack is closed to addresses that have failed before, never
//! to the first try of another one, and not to where its user has logged in before: guessing shuts nobody out. Pure:
//! time comes in.

use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroUsize;
use std::time::Duration;

use lru::LruCache;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

/// Wrong passwords in a series that cost nothing but their hashing.
const FREE: u32 = 10;
/// The wait after the first one beyond those; it doubles with each.
const FIRST_WAIT: Duration = Duration::from_secs(1);
/// Of an address, or of a user at a known address.
const LONGEST_WAIT: Duration = Duration::from_secs(300);
/// Of a name: a user who mistypes the password at a new address while others guess it waits as long.
const LONGEST_WAIT_BY_NAME: Duration = Duration::from_secs(10);
/// A series without a failure for this long is over.
const SERIES_ENDS_AFTER: Duration = Duration::from_secs(900);
/// Series, and known pairs, remembered at once: some 100 bytes each. The one used longest ago is forgotten first.
const REMEMBERED: usize = 4096;
/// Lines in the log about failed logins in [`LINES_EVERY`]; a crowd of addresses shall not fill the disk.
const MOST_LINES: u32 = 20;
const LINES_EVERY: Duration = Duration::from_secs(60);
/// What a home or a machine is given of IPv6.
const V6_NETWORK_BITS: u32 = 64;

/// Where a try comes from and who it says to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Try {
    source: IpAddr,
    /// A hash, as long for every name.
    name: [u8; 16],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Subject {
    Source(IpAddr),
    Name([u8; 16]),
    Known(Try),
}

#[derive(Debug, Clone, Copy)]
struct Series {
    failures: u32,
    closed_until: Instant,
    last: Instant,
}

/// A series of failed logins that is worth a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Line {
    Begins,
    /// Further tries wait.
    Throttled,
}

/// What a try that was let in has been charged to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Charge {
    of: Try,
    /// Its user has logged in from there before.
    pub known: bool,
    /// The end of the name's wait before this try. Taking the charge back must not end a wait that other tries caused.
    name_closed_until: Instant,
}

#[derive(Debug)]
pub(crate) struct Throttle {
    series: LruCache<Subject, Series>,
    known: LruCache<Try, ()>,
    lines: u32,
    lines_since: Option<Instant>,
}

impl Try {
    pub fn new(source: IpAddr, name: &str) -> Self {
        let source = match source.to_canonical() {
            IpAddr::V6(address) => {
                let mask = u128::MAX << (u128::BITS - V6_NETWORK_BITS);
                IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & mask))
            }
            v4 @ IpAddr::V4(_) => v4,
        };
        let hash = Sha256::digest(name.as_bytes());
        let mut name = [0; 16];
        name.copy_from_slice(&hash[..16]);
        Self { source, name }
    }
}

impl Default for Throttle {
    fn default() -> Self {
        let most = NonZeroUsize::new(REMEMBERED).expect("not zero");
        Self { series: LruCache::new(most), known: LruCache::new(most), lines: 0, lines_since: None }
    }
}

impl Throttle {
    /// Lets a try in, or says how long to wait.
    pub fn admit(&mut self, of: Try, now: Instant) -> Result<Charge, Duration> {
        let known = self.known.contains(&of);
        let name_closed_until =
            self.series.peek(&Subject::Name(of.name)).map_or(now, |name| name.closed_until);
        let charge = Charge { of, known, name_closed_until };
        let is_clean = !known && self.failures(Subject::Source(of.source), now) == 0;
        let subjects = charge.subjects().into_iter();
        let heeded = subjects.filter(|subject| !(is_clean && matches!(subject, Subject::Name(_))));
        let waits = heeded.filter_map(|subject| self.series.peek(&subject));
        let wait = waits.map(|series| series.closed_until.saturating_duration_since(now)).max();
        if let Some(wait) = wait.filter(|wait| !wait.is_zero()) {
            return Err(wait);
        }
        for subject in charge.subjects() {
            let failures = self.failures(subject, now).saturating_add(1);
            let closed_until = now + wait_after(subject, failures);
            self.series.put(subject, Series { failures, closed_until, last: now });
        }
        Ok(charge)
    }

    /// The password was right.
    pub fn succeeded(&mut self, charge: Charge, now: Instant) {
        self.take_back(charge, now);
        self.known.put(charge.of, ());
    }

    /// The password was not looked at.
    pub fn take_back(&mut self, charge: Charge, now: Instant) {
        for subject in charge.subjects() {
            match self.series.get_mut(&subject) {
                Some(series) if series.failures > 1 => {
                    series.failures -= 1;
                    series.closed_until = match subject {
                        Subject::Name(_) => charge.name_closed_until,
                        Subject::Source(_) | Subject::Known(_) => now,
                    };
                }
                Some(_) => drop(self.series.pop(&subject)),
                None => {}
            }
        }
    }

    /// Ends a user's waits after a password reset. The waits of addresses stay, because they count guesses at all names.
    pub fn release(&mut self, name: &str) {
        let name = Try::new(Ipv6Addr::UNSPECIFIED.into(), name).name;
        self.series.pop(&Subject::Name(name));
        for (known, ()) in self.known.iter().filter(|(known, ())| known.name == name) {
            self.series.pop(&Subject::Known(*known));
        }
    }

    /// The password was wrong. Returns what to log, if anything.
    pub fn failed(&mut self, charge: Charge, now: Instant) -> Option<Line> {
        let leading = charge.subjects()[0];
        let line = match self.failures(leading, now) {
            0 | 1 => Line::Begins,
            failures if failures == FREE + 1 => Line::Throttled,
            _ => return None,
        };
        if self.lines_since.is_none_or(|since| now.saturating_duration_since(since) >= LINES_EVERY) {
            (self.lines, self.lines_since) = (0, Some(now));
        }
        self.lines += 1;
        (self.lines <= MOST_LINES).then_some(line)
    }

    fn failures(&self, subject: Subject, now: Instant) -> u32 {
        let series = self.series.peek(&subject);
        let fresh = series.filter(|series| now.saturating_duration_since(series.last) < SERIES_ENDS_AFTER);
        fresh.map_or(0, |series| series.failures)
    }
}

impl Charge {
    /// The one that speaks for the series first.
    fn subjects(&self) -> Vec<Subject> {
        match self.known {
            true => vec![Subject::Known(self.of)],
            false => vec![Subject::Source(self.of.source), Subject::Name(self.of.name)],
        }
    }
}

fn wait_after(subject: Subject, failures: u32) -> Duration {
    let longest = match subject {
        Subject::Name(_) => LONGEST_WAIT_BY_NAME,
        Subject::Source(_) | Subject::Known(_) => LONGEST_WAIT,
    };
    let Some(beyond) = failures.checked_sub(FREE + 1) else { return Duration::ZERO };
    FIRST_WAIT.saturating_mul(2_u32.saturating_pow(beyond)).min(longest)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn at(last: u8, name: &str) -> Try {
        Try::new(Ipv4Addr::new(192, 0, 2, last).into(), name)
    }

    /// Wrong tries at `now` until one has to wait: how many were let in, and how long the next waits.
    fn fail(throttle: &mut Throttle, of: Try, now: Instant) -> (u32, Duration) {
        for let_in in 0.. {
            match throttle.admit(of, now) {
                Ok(charge) => drop(throttle.failed(charge, now)),
                Err(wait) => return (let_in, wait),
            }
        }
        unreachable!("a series is closed some time")
    }

    #[tokio::test]
    async fn waits_double_to_a_limit_and_end_with_the_series() {
        let (mut throttle, mut now) = (Throttle::default(), Instant::now());
        assert_eq!(fail(&mut throttle, at(1, "root"), now), (FREE + 1, FIRST_WAIT));
        for seconds in [2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
            now += throttle.admit(at(1, "root"), now).unwrap_err();
            assert_eq!(fail(&mut throttle, at(1, "root"), now), (1, Duration::from_secs(seconds)));
        }
        assert!(throttle.admit(at(1, "ann"), now).is_err(), "the address waits, whatever the name");
        now += SERIES_ENDS_AFTER;
        assert_eq!(fail(&mut throttle, at(1, "root"), now).0, FREE + 1);
    }

    #[tokio::test]
    async fn guessing_at_a_name_shuts_out_nobody_else() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let home = throttle.admit(at(9, "root"), now).unwrap();
        throttle.succeeded(home, now);
        for last in 1..=8 {
            fail(&mut throttle, at(last, "root"), now);
        }
        let new = throttle.admit(at(10, "root"), now).expect("a new address has one try");
        assert!(!new.known);
        throttle.failed(new, now);
        assert!(throttle.admit(at(10, "root"), now).unwrap_err() <= LONGEST_WAIT_BY_NAME);
        for _ in 0..3 * FREE {
            let home = throttle.admit(at(9, "root"), now).expect("the user logs in where it did before");
            assert!(home.known);
            throttle.succeeded(home, now);
        }
        let other = throttle.admit(at(10, "ann"), now).expect("another user at that address");
        throttle.succeeded(other, now);
        assert_eq!(fail(&mut throttle, at(9, "root"), now).0, FREE + 1, "known places are guessed at too");
    }

    #[tokio::test]
    async fn true_logins_and_tries_not_looked_at_cost_nothing_and_hide_nothing() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for _ in 0..3 * FREE {
            let charge = throttle.admit(at(1, "ann"), now).unwrap();
            throttle.take_back(charge, now);
        }
        let mut wrong = 0;
        while let Ok(charge) = throttle.admit(at(1, "root"), now) {
            throttle.failed(charge, now);
            wrong += 1;
            if let Ok(own) = throttle.admit(at(1, "ann"), now) {
                throttle.succeeded(own, now);
            }
        }
        assert_eq!(wrong, FREE + 1, "a login of one's own does not begin a series anew");
    }

    #[tokio::test]
    async fn a_try_that_is_taken_back_leaves_its_name_closed() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let first = throttle.admit(at(1, "root"), now).unwrap();
        throttle.failed(first, now);
        fail(&mut throttle, at(2, "root"), now);
        let wait = throttle.admit(at(1, "root"), now).unwrap_err();
        let busy = throttle.admit(at(3, "root"), now).expect("a new address has one try");
        throttle.take_back(busy, now);
        assert_eq!(throttle.admit(at(1, "root"), now).unwrap_err(), wait);
    }

    #[tokio::test]
    async fn one_line_as_a_series_begins_and_one_as_it_is_throttled() {
        let (mut throttle, mut now) = (Throttle::default(), Instant::now());
        let mut lines = Vec::new();
        for _ in 0..40 {
            match throttle.admit(at(1, "root"), now) {
                Ok(charge) => lines.extend(throttle.failed(charge, now)),
                Err(wait) => now += wait,
            }
        }
        assert_eq!(lines, [Line::Begins, Line::Throttled]);
        let mut crowd = 0;
        for last in 0..200 {
            let of = Try::new(Ipv4Addr::new(198, 51, 100, last).into(), "root");
            if let Ok(charge) = throttle.admit(of, now) {
                crowd += u32::from(throttle.failed(charge, now).is_some());
            }
        }
        assert_eq!(crowd, MOST_LINES);
    }

    #[tokio::test]
    async fn memory_is_bounded_and_networks_are_one_source() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for n in 0..3 * u32::try_from(REMEMBERED).unwrap() {
            let of = Try::new(Ipv4Addr::from_bits(n).into(), &"x".repeat(n as usize % 100));
            throttle.admit(of, now).unwrap();
        }
        assert_eq!(throttle.series.len(), REMEMBERED);
        let v6 = |text: &str| Try::new(text.parse().unwrap(), "root");
        assert_eq!(v6("2001:db8::1"), v6("2001:db8::ffff:1"));
        assert_ne!(v6("2001:db8::1"), v6("2001:db8:0:1::1"));
        assert_eq!(v6("::ffff:192.0.2.1"), at(1, "root"));
    }
}
