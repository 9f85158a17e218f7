use std::num::{NonZeroU64, NonZeroUsize};
use std::time::Duration;

use d7y_transfer::Throttle;
use d7y_types::TaskId;
use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Tasks with a limit; of more, the one that was slowed down longest ago has none any more.
const MAX_TASKS: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");

/// The rates of this host, and those of single tasks for which somebody has named one.
#[derive(Debug)]
pub struct Rates {
    pub upload: Throttle,
    pub download: Throttle,
    pub back_to_source: Throttle,
    tasks: Mutex<LruCache<TaskId, Rate>>,
}

#[derive(Debug)]
struct Rate {
    bytes_per_second: NonZeroU64,
    /// When all that was received so far is paid for.
    paid: Instant,
}

impl Default for Rates {
    fn default() -> Self {
        let [upload, download, back_to_source] = Default::default();
        Self { upload, download, back_to_source, tasks: Mutex::new(LruCache::new(MAX_TASKS)) }
    }
}

impl Rates {
    /// From now on; nothing for no limit.
    pub fn set(&self, task: TaskId, bytes_per_second: Option<NonZeroU64>) {
        let mut rates = self.tasks.lock();
        match bytes_per_second {
            None => drop(rates.pop(&task)),
            Some(rate) => {
                let new = || Rate { bytes_per_second: rate, paid: Instant::now() };
                rates.get_or_insert_mut(task, new).bytes_per_second = rate;
            }
        }
    }

    /// Waits until so many bytes may have been received.
    pub async fn pay(&self, task: TaskId, bytes: u64) {
        let paid = self.tasks.lock().get_mut(&task).map(|rate| {
            let time = Duration::from_secs_f64(bytes as f64 / rate.bytes_per_second.get() as f64);
            rate.paid = rate.paid.max(Instant::now()) + time;
            rate.paid
        });
        if let Some(paid) = paid {
            tokio::time::sleep_until(paid).await;
        }
    }

    /// How many bytes to ask for at a time; nothing for all.
    pub fn portion(&self, task: TaskId) -> Option<u64> {
        let rates = self.tasks.lock();
        rates.peek(&task).map(|rate| (rate.bytes_per_second.get() / 4).max(1))
    }
}

#[cfg(test)]
mod tests {
    use d7y_types::Sha256Digest;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_task_is_slowed_down_and_no_other() {
        let (rates, slow, free) = (Rates::default(), Sha256Digest([1; 32]), Sha256Digest([2; 32]));
        rates.set(slow, NonZeroU64::new(1000));
        let began = Instant::now();
        for _ in 0..5 {
            rates.pay(free, 1 << 30).await;
            rates.pay(slow, 500).await;
        }
        assert_eq!(began.elapsed().as_millis(), 2500);
        rates.set(slow, None);
        rates.pay(slow, 1 << 30).await;
        assert_eq!(began.elapsed().as_millis(), 2500);
    }
}
