//! How often a user may ask for what costs others something: the generic cell rate algorithm (ITU-T I.371).

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A refusal, with the time after which the next request is admitted.
pub(crate) struct TooOften(pub Duration);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Cost {
    /// An audit record: a write, and room for months.
    Record,
    /// The same for a token that is not good, which anybody can send.
    Refusal,
    /// A question to schedulers or a peer.
    Question,
}

impl Cost {
    /// So many at once, then one so often.
    fn allowance(self) -> (u32, Duration) {
        match self {
            Self::Record => (1000, Duration::from_secs(1)),
            Self::Refusal => (20, Duration::from_secs(60)),
            Self::Question => (20, Duration::from_millis(300)),
        }
    }
}

/// All tokens of a user count together, and apart from the user, who can always take back one that runs wild.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Payer {
    User(i64),
    TokensOf(i64),
    /// All who are not known, together.
    Strangers,
}

/// When each has paid off what he has asked for.
#[derive(Debug, Default)]
pub(crate) struct Pace(Mutex<HashMap<(Payer, Cost), Instant>>);

impl Pace {
    pub(crate) fn admit(&self, payer: Payer, cost: Cost) -> Result<(), TooOften> {
        let ((burst, every), now, mut all) = (cost.allowance(), Instant::now(), self.0.lock());
        let paid = all.entry((payer, cost)).or_insert(now);
        let next = now.max(*paid) + every;
        if next > now + every * burst {
            return Err(TooOften(every));
        }
        *paid = next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_token_that_runs_wild_does_not_shut_its_user_out() {
        let pace = Pace::default();
        let admitted = |payer| (0..2000).filter(|_| pace.admit(payer, Cost::Record).is_ok()).count();
        assert_eq!([admitted(Payer::TokensOf(1)), admitted(Payer::User(1))], [1000, 1000]);
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!(admitted(Payer::TokensOf(1)), 3);
    }
}
