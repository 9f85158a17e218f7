//! Load shedding: the files that a peer does not begin while it is short of processor.
//!
//! The sign is a timer that fires late, for that is what containers' reads meet too, whoever has taken the processor. Most looks of a round
//! have to be late, so one pause sheds nothing; shedding grows by one priority a round, and goes back slowly, for it is what has brought the calm.

use std::time::Duration;

use d7y_types::Priority;

use crate::policy::{CALM_ROUNDS, LOAD_LOOK_EVERY, LOOKS_OF_ROUND};

#[derive(Debug)]
pub struct Shedder {
    /// A look that is later than this is late.
    limit: Duration,
    least: Priority,
    looks: u32,
    late_looks: u32,
    calm_rounds: u32,
}

impl Shedder {
    pub fn new(limit: Duration) -> Self {
        Self { limit, least: Priority::Low, looks: 0, late_looks: 0, calm_rounds: 0 }
    }

    /// The least time until a priority that is shed comes back.
    pub fn recovery_time() -> Duration {
        LOAD_LOOK_EVERY * LOOKS_OF_ROUND * CALM_ROUNDS
    }

    /// Takes the delay of one look, and gives the lowest priority that is begun from now on.
    pub fn look(&mut self, delay: Duration) -> Priority {
        self.looks += 1;
        self.late_looks += u32::from(delay > self.limit);
        if self.looks == LOOKS_OF_ROUND {
            self.looks = 0;
            let is_overloaded = std::mem::take(&mut self.late_looks) > LOOKS_OF_ROUND / 2;
            self.calm_rounds = if is_overloaded { 0 } else { (self.calm_rounds + 1) % CALM_ROUNDS };
            self.least = match (is_overloaded, self.calm_rounds, self.least) {
                (true, _, Priority::Low) | (false, 0, Priority::High) => Priority::Normal,
                (true, ..) => Priority::High,
                (false, 0, _) => Priority::Low,
                (false, _, least) => least,
            };
        }
        self.least
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each digit is a round with so many late looks; each letter the lowest priority after it.
    #[test]
    fn shedding_grows_by_the_round_and_goes_back_after_five_calm_ones() {
        for (what, rounds, expected) in [
            ("pauses", "5050505", "lllllll"),
            ("one bad second", "6000000", "nnnnnll"),
            ("overload", "99900000000000", "nhhhhhhnnnnnll"),
            ("a calm that does not last", "99000090000", "nhhhhhhhhhh"),
        ] {
            let mut shedder = Shedder::new(Duration::from_millis(50));
            let after = |late: char| {
                let delays =
                    (0..LOOKS_OF_ROUND).map(|look| 50 + u64::from(look < late.to_digit(10).unwrap()));
                match delays.fold(Priority::Low, |_, ms| shedder.look(Duration::from_millis(ms))) {
                    Priority::Low => 'l',
                    Priority::Normal => 'n',
                    Priority::High => 'h',
                }
            };
            assert_eq!(rounds.chars().map(after).collect::<String>(), expected, "{what}");
        }
    }
}
