//! Decides when to warn that this peer has found no other member.

use std::time::Duration;

/// A peer greets its contacts at least once a second, so only a fault or an empty cluster leaves it alone for this long.
const WARN_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Isolation {
    since: Option<Duration>,
    has_warned: bool,
}

impl Isolation {
    /// Returns true once for each period of isolation that lasts [`WARN_AFTER`].
    pub fn should_warn(&mut self, is_isolated: bool, now: Duration) -> bool {
        if !is_isolated {
            *self = Self::default();
            return false;
        }
        let is_due = now >= *self.since.get_or_insert(now) + WARN_AFTER;
        is_due && !std::mem::replace(&mut self.has_warned, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_once_for_each_long_isolation() {
        let mut isolation = Isolation::default();
        let script = [
            (0, true, false),
            (9, false, false),
            (11, true, false),
            (20, true, false),
            (21, true, true),
            (500, true, false),
            (501, false, false),
            (502, true, false),
            (512, true, true),
        ];
        for (second, is_isolated, warns) in script {
            assert_eq!(isolation.should_warn(is_isolated, Duration::from_secs(second)), warns, "{second}");
        }
    }
}
