//! Translates a stored time to the present setting of the wall clock.
//!
//! The wall clock minus the uptime is the time of the boot. That value changes only when the clock is set, and by the same amount.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

use crate::disk::BOOT;

/// A smaller difference may come from reading the two clocks one after the other.
const MIN_STEP: Duration = Duration::from_secs(5);

/// The time of a mark by the present wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MarkTime {
    pub at: SystemTime,
    /// The clock was set after the mark was made. The mark's time will be wrong after a reboot, unless the mark is made again.
    pub is_translated: bool,
}

/// The setting of the wall clock during one boot.
pub(crate) struct WallClock {
    boot: String,
    /// In seconds since 1970.
    booted_at: i64,
}

impl WallClock {
    pub fn now() -> Self {
        let wall =
            SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs().cast_signed());
        Self { boot: BOOT.clone(), booted_at: wall - clock_gettime(ClockId::Boottime).tv_sec }
    }

    /// The line's end shows that it was written completely.
    pub fn parse(text: &str) -> Option<Self> {
        let (boot, booted_at) = text.strip_suffix('\n')?.split_once(' ')?;
        Some(Self { boot: boot.to_owned(), booted_at: booted_at.parse().ok()? })
    }

    /// Translates a `time` that was read from the clock `then`. A time of another boot or of an unknown clock is taken as it is.
    pub fn translate(&self, time: SystemTime, then: Option<&Self>) -> MarkTime {
        let translated = then.filter(|then| then.boot == self.boot).and_then(|then| {
            let step = Duration::from_secs(self.booted_at.abs_diff(then.booted_at));
            let moved =
                if self.booted_at > then.booted_at { time.checked_add(step) } else { time.checked_sub(step) };
            moved.filter(|_| step >= MIN_STEP)
        });
        MarkTime { at: translated.unwrap_or(time), is_translated: translated.is_some() }
    }
}

impl fmt::Display for WallClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} {}", self.boot, self.booted_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_follows_the_clock_only_within_its_boot() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let now = WallClock { boot: "a".into(), booted_at: 1000 };
        for (then, expected) in [
            (now.to_string().as_str(), 5000),
            ("a 999\n", 5000),
            ("a 400\n", 5600),
            ("a -400\n", 6400),
            ("a 1600\n", 4400),
            ("b 400\n", 5000),
            ("a 40", 5000),
            ("", 5000),
        ] {
            let time = now.translate(at(5000), WallClock::parse(then).as_ref());
            assert_eq!(time, MarkTime { at: at(expected), is_translated: expected != 5000 }, "{then:?}");
        }
    }
}
