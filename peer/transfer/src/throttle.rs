//! A rate of bytes that many connections share, each in its turn.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Time that was not used is made up for up to this: timers are late, and a disk has its moments.
const SLACK: Duration = Duration::from_millis(10);
/// Of the rate is paced for. The slack and one [portion](Throttle::portion) are a hundredth each.
const SHARE: f64 = 0.98;

/// Without a limit by default. Clones are the same one.
#[derive(Debug, Clone, Default)]
pub struct Throttle(Arc<Mutex<Option<Pace>>>);

#[derive(Debug)]
struct Pace {
    bytes_per_second: u64,
    /// The moment at which all bytes so far are paid for.
    paid: Instant,
}

/// The moment at which some bytes are within the rate. Of two the later one is the greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Due(Option<Instant>);

impl Due {
    pub async fn reached(self) {
        if let Some(due) = self.0 {
            tokio::time::sleep_until(due).await;
        }
    }
}

impl Throttle {
    /// From now on; 0 for no limit.
    pub fn set(&self, bytes_per_second: u64) {
        let mut pace = self.0.lock();
        let paid = pace.as_ref().map_or_else(Instant::now, |pace| pace.paid);
        *pace = (bytes_per_second > 0).then_some(Pace { bytes_per_second, paid });
    }

    /// Waits until so many bytes more are within the rate.
    pub async fn pay(&self, bytes: usize) {
        self.book(bytes).reached().await;
    }

    /// Counts so many bytes more, for who may be dropped while he waits and must not pay again.
    pub fn book(&self, bytes: usize) -> Due {
        Due(self.0.lock().as_mut().and_then(|pace| {
            let (now, cost) = (Instant::now(), bytes as f64 / (pace.bytes_per_second as f64 * SHARE));
            pace.paid = pace.paid.max(now - SLACK) + Duration::from_secs_f64(cost);
            (pace.paid > now).then_some(pace.paid)
        }))
    }

    /// True while somebody has to wait for it.
    pub fn holds_back(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|pace| pace.paid > Instant::now())
    }

    /// The most that may be paid for at once if no second is to have more than the rate.
    pub fn portion(&self) -> usize {
        self.0.lock().as_ref().map_or(usize::MAX, |pace| (pace.bytes_per_second / 100).max(1) as usize)
    }
}

/// Rates that hold all at once; none by default.
#[derive(Debug, Clone, Default)]
pub struct Throttles(Option<Arc<[Throttle]>>);

impl Throttles {
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// As [`Throttle::pay`], to each.
    pub async fn pay(&self, bytes: usize) {
        let all = self.0.as_deref().unwrap_or_default();
        let due = all.iter().map(|throttle| throttle.book(bytes)).max();
        due.unwrap_or_default().reached().await;
    }
}

impl FromIterator<Throttle> for Throttles {
    fn from_iter<I: IntoIterator<Item = Throttle>>(all: I) -> Self {
        let all = Vec::from_iter(all);
        Self((!all.is_empty()).then(|| all.into()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use tokio::task::JoinSet;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    async fn send(throttle: Throttles, bytes: usize, began: Instant) -> Vec<(Duration, u64)> {
        let mut sent = Vec::new();
        while began.elapsed() < 3 * SECOND {
            throttle.pay(bytes).await;
            sent.push((began.elapsed(), bytes as u64));
        }
        sent
    }

    /// All that senders send in three seconds after a rest, each in so many hundredths of a portion, and under a higher rate besides.
    async fn sent(rate: u64, senders: Vec<usize>) -> Vec<(Duration, u64)> {
        let [throttle, higher] = [Throttle::default(), Throttle::default()];
        throttle.set(rate);
        higher.set(2 * rate);
        let (portion, both) = (throttle.portion(), Throttles::from_iter([higher, throttle]));
        tokio::time::sleep(SECOND).await;
        let began = Instant::now();
        let sending = senders.into_iter().map(|share| send(both.clone(), portion * share / 100, began));
        sending.collect::<JoinSet<_>>().join_all().await.concat()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn no_second_has_more_than_the_rate_nor_three_percent_less(rate in 1_u64 << 20..1 << 34, senders in vec(10_usize..=100, 1..6)) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
            let sent = runtime.block_on(sent(rate, senders));
            for from in (0..2000).step_by(7).map(Duration::from_millis) {
                let bytes: u64 = sent.iter().filter(|(at, _)| (from..from + SECOND).contains(at)).map(|(_, bytes)| bytes).sum();
                prop_assert!((rate / 100 * 97..=rate).contains(&bytes), "{bytes} from {from:?} on");
            }
        }

        /// Pieces of up to a second's bytes are not divided.
        #[test]
        fn whole_pieces_are_off_by_one_of_them_at_most(rate in 1_u64 << 20..1 << 34, senders in vec(100_usize..=10_000, 1..6)) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
            let sent = runtime.block_on(sent(rate, senders));
            let piece = sent.iter().map(|(_, bytes)| *bytes).max().unwrap();
            for from in (0..2000).step_by(7).map(Duration::from_millis) {
                let bytes: u64 = sent.iter().filter(|(at, _)| (from..from + SECOND).contains(at)).map(|(_, bytes)| bytes).sum();
                prop_assert!(bytes + piece >= rate / 100 * 97 && bytes <= rate + piece, "{bytes} from {from:?} on");
            }
        }
    }
}
