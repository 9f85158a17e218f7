//! Tells the user that a download makes no progress. Retries can take a minute, and without a terminal there is no progress bar.

use std::time::{Duration, Instant};

use indicatif::ProgressBar;

use super::progress::notice;

/// The time without progress before the first message. It doubles with each message.
const FIRST_MESSAGE_AFTER: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Runs `download`, and prints a message whenever `bar` has not advanced for a while.
pub async fn reported<T>(download: impl Future<Output = T>, bar: &ProgressBar) -> T {
    let watching = async {
        let mut stall = Stall::new(0, Instant::now());
        loop {
            tokio::time::sleep(POLL_EVERY).await;
            let is_complete =
                bar.is_finished() || bar.length().is_some_and(|all| (1..=bar.position()).contains(&all));
            if let Some(waited) = stall.note(bar.position(), Instant::now()).filter(|_| !is_complete) {
                let (name, seconds) = (bar.prefix(), waited.as_secs());
                notice(format_args!("{name}: no progress for {seconds} s; still trying"));
            }
        }
    };
    tokio::select! {
        biased;
        done = download => done,
        never = watching => never,
    }
}

struct Stall {
    /// A download that starts again makes no progress until it passes this position.
    furthest: u64,
    since: Instant,
    message_after: Duration,
}

impl Stall {
    fn new(furthest: u64, since: Instant) -> Self {
        Self { furthest, since, message_after: FIRST_MESSAGE_AFTER }
    }

    /// Returns the time without progress when a message is due.
    fn note(&mut self, position: u64, now: Instant) -> Option<Duration> {
        if position > self.furthest {
            *self = Self::new(position, now);
        }
        let waited = Some(now - self.since).filter(|waited| *waited >= self.message_after)?;
        self.message_after = waited * 2;
        Some(waited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_get_rarer_and_only_new_bytes_are_progress() {
        let start = Instant::now();
        let mut stall = Stall::new(0, start);
        for (second, position, expected) in [
            (4, 100, None),
            (8, 0, None),
            (9, 100, Some(5)),
            (13, 50, None),
            (14, 100, Some(10)),
            (24, 101, None),
            (29, 101, Some(5)),
        ] {
            let waited = stall.note(position, start + Duration::from_secs(second));
            assert_eq!(waited, expected.map(Duration::from_secs), "after {second} s");
        }
    }
}
