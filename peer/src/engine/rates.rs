use std::num::{NonZeroU64, NonZeroUsize};

use d7y_transfer::Throttle;
use d7y_types::TaskId;
use lru::LruCache;
use parking_lot::Mutex;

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
    throttle: Throttle,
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
                let known = rates.get_or_insert_mut(task, || Rate {
                    bytes_per_second: rate,
                    throttle: Throttle::default(),
                });
                known.bytes_per_second = rate;
                known.throttle.set(rate.get());
            }
        }
    }

    /// Waits until so many bytes may have been received.
    pub async fn pay(&self, task: TaskId, bytes: u64) {
        let throttle = self.tasks.lock().get(&task).map(|rate| rate.throttle.clone());
        if let Some(throttle) = throttle {
            throttle.pay(bytes as usize).await;
        }
    }

    /// The number of bytes to request at a time; nothing for no limit.
    pub fn portion(&self, task: TaskId) -> Option<u64> {
        let rates = self.tasks.lock();
        rates.peek(&task).map(|rate| (rate.bytes_per_second.get() / 4).max(1))
    }
}

#[cfg(test)]
mod tests {
    use d7y_types::Sha256Digest;
    use tokio::time::Instant;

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
        let took = began.elapsed();
        assert!((2500..2575).contains(&took.as_millis()), "{took:?}");
        rates.set(slow, None);
        rates.pay(slow, 1 << 30).await;
        assert_eq!(began.elapsed(), took);
    }
}
