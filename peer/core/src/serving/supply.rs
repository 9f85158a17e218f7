//! The early word on an opening: a task can be had, or it cannot. For those who cannot wait for its end.

use std::time::Duration;

use d7y_types::FailureCode;

use crate::policy::REFUSALS;

/// The evidence that an opening has given so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Signs {
    /// Somebody sends it, or it has come.
    pub supplied: bool,
    /// Since the last refusal, its download has waited behind others of its repository.
    pub is_queued: bool,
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
    /// Decides whether a pull can rely on the layer. The pull has `waited` so far, and waits at most `within`.
    ///
    /// Only a layer's own bytes end the wait early. At its end, a layer that still waits for its turn is accepted, because containerd
    /// would otherwise download it a second time. `neighbours_come` says whether other layers of its repository are arriving.
    pub fn word(self, waited: Duration, within: Duration, neighbours_come: impl FnOnce() -> bool) -> Word {
        match within.checked_sub(waited).filter(|left| !left.is_zero()) {
            _ if self.supplied => Word::Yes,
            _ if self.refusals >= REFUSALS && !self.is_queued => Word::No,
            Some(left) => Word::Later(left),
            None if self.is_queued || (self.refusals == 0 && neighbours_come()) => Word::Yes,
            None => Word::No,
        }
    }

    /// True when an opening has failed for good. A seed that has not refused it may only be away, and still hold the layer.
    pub fn is_lost(failure: FailureCode, refusals: u32, has_seeds: bool) -> bool {
        matches!(failure, FailureCode::NotFound | FailureCode::BadReply | FailureCode::Misnamed)
            && (refusals > 0 || !has_seeds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_be_had_and_what_cannot() {
        let word = |signs: Signs, neighbours_come, waited| {
            signs.word(Duration::from_secs(waited), Duration::from_secs(15), || neighbours_come)
        };
        let refused = |refusals| Signs { refusals, ..Signs::default() };
        let queued = |refusals| Signs { is_queued: true, ..refused(refusals) };
        let later = |seconds| Word::Later(Duration::from_secs(seconds));
        for (what, word, expected) in [
            ("its bytes have come", word(Signs { supplied: true, ..refused(5) }, false, 0), Word::Yes),
            ("one refusal may be a peer that restarts", word(refused(1), false, 1), later(14)),
            ("two end the wait", word(refused(2), true, 0), Word::No),
            ("its neighbours do not end the wait", word(refused(0), true, 1), later(14)),
            ("nor does its place in the queue", word(queued(0), true, 1), later(14)),
            ("another source has queued it", word(queued(2), false, 1), later(14)),
            ("still queued at the end", word(queued(2), false, 15), Word::Yes),
            ("still behind its neighbours at the end", word(refused(0), true, 15), Word::Yes),
            ("not if it was refused", word(refused(1), true, 15), Word::No),
            ("no bytes and no queue at the end", word(refused(0), false, 15), Word::No),
        ] {
            assert_eq!(word, expected, "{what}");
        }
    }
}
