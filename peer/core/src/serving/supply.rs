//! The early word on an opening: a task can be had, or it cannot. For those who cannot wait for its end.

use std::time::Duration;

use crate::policy::{OWN_WORD, REFUSALS};

/// The evidence that an opening has given so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Signs {
    /// Somebody sends it, or it has come.
    pub supplied: bool,
    /// The number of times that a peer has refused it.
    pub refusals: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Word {
    Yes,
    No,
    /// Nothing can be said yet; look again when something has changed, or after this time.
    Later(Duration),
}

impl Signs {
    /// The word for somebody who has waited for so long, was told `Later` at `before` last, and waits no longer than `within`.
    ///
    /// A layer that waits for its turn behind others of the same repository, and was not refused itself, is as good as they are: after a
    /// moment, and at the very end. In between it may be stuck at a registry that gives the others. `neighbours_come` says whether any are
    /// on their way, and is asked then only.
    pub fn word(
        self,
        before: Duration,
        waited: Duration,
        within: Duration,
        neighbours_come: impl FnOnce() -> bool,
    ) -> Word {
        let is_asked_for = before < OWN_WORD || waited >= within;
        match within.checked_sub(waited).filter(|left| !left.is_zero()) {
            _ if self.supplied => Word::Yes,
            _ if self.refusals >= REFUSALS => Word::No,
            Some(left) if waited < OWN_WORD => Word::Later(left.min(OWN_WORD - waited)),
            _ if is_asked_for && self.refusals == 0 && neighbours_come() => Word::Yes,
            Some(left) => Word::Later(left),
            None => Word::No,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_be_had_and_what_cannot() {
        let after = |before, waited, signs: Signs, neighbours_come| {
            let [before, waited] = [before, waited].map(Duration::from_millis);
            signs.word(before, waited, Duration::from_secs(15), || neighbours_come)
        };
        let word = |supplied, refusals, neighbours_come, waited| {
            after(0, waited, Signs { supplied, refusals }, neighbours_come)
        };
        let later = |milliseconds| Word::Later(Duration::from_millis(milliseconds));
        for (what, word, expected) in [
            ("somebody sends it", word(true, 5, false, 0), Word::Yes),
            ("one refusal may be a peer that restarts", word(false, 1, false, 1000), later(14_000)),
            ("two are believed", word(false, 2, true, 0), Word::No),
            ("it speaks for itself first", word(false, 0, true, 100), later(150)),
            ("then its neighbours do", word(false, 0, true, 250), Word::Yes),
            ("not for what was refused", word(false, 1, true, 250), later(14_750)),
            ("who works and has nothing to show", word(false, 0, false, 15_000), Word::No),
        ] {
            assert_eq!(word, expected, "{what}");
        }
        let nothing = Signs::default();
        assert_eq!(after(250, 3000, nothing, true), later(12_000), "neighbours that come later");
        assert_eq!(after(3000, 15_000, nothing, true), Word::Yes, "until the end");
        let now = Duration::ZERO;
        assert_eq!(nothing.word(now, now, now, || true), Word::Yes, "who cannot wait");
    }
}
