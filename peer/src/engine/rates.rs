use std::collections::HashMap;
use std::num::{NonZeroU64, NonZeroUsize};

use d7y_transfer::Throttle;
use d7y_types::{Content, TaskId};
use lru::LruCache;
use parking_lot::Mutex;

/// Tasks with a limit; of more, the one that was slowed down longest ago has none any more.
const MAX_TASKS: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");

/// The rates of this host, those of applications, and those of single tasks for which somebody has named one.
#[derive(Debug)]
pub struct Rates {
    pub upload: Throttle,
    pub download: Throttle,
    pub back_to_source: Throttle,
    limits: Mutex<Limited>,
}

#[derive(Debug)]
struct Limited {
    tasks: LruCache<TaskId, Rate>,
    applications: HashMap<String, Rate>,
    /// The application that has asked for a task last, where it has a rate.
    payers: LruCache<TaskId, String>,
}

#[derive(Debug, Clone)]
struct Rate {
    bytes_per_second: NonZeroU64,
    throttle: Throttle,
}

impl Rate {
    /// What has been received at the rate before is still to be paid for.
    fn after(before: Option<Self>, bytes_per_second: NonZeroU64) -> Self {
        let throttle = before.map(|before| before.throttle).unwrap_or_default();
        throttle.set(bytes_per_second.get());
        Self { bytes_per_second, throttle }
    }
}

impl Limited {
    fn of_application(&mut self, task: TaskId) -> Option<Rate> {
        self.applications.get(self.payers.get(&task)?).cloned()
    }

    /// The rates that a task keeps to.
    fn of(&mut self, task: TaskId) -> impl Iterator<Item = Rate> + use<> {
        self.tasks.get(&task).cloned().into_iter().chain(self.of_application(task))
    }
}

impl Default for Rates {
    fn default() -> Self {
        let [upload, download, back_to_source] = Default::default();
        let (tasks, payers) = (LruCache::new(MAX_TASKS), LruCache::new(MAX_TASKS));
        let limits = Mutex::new(Limited { tasks, applications: HashMap::new(), payers });
        Self { upload, download, back_to_source, limits }
    }
}

impl Rates {
    /// From now on; nothing for no limit.
    pub fn set(&self, task: TaskId, bytes_per_second: Option<NonZeroU64>) {
        let tasks = &mut self.limits.lock().tasks;
        let before = tasks.pop(&task);
        if let Some(rate) = bytes_per_second {
            tasks.put(task, Rate::after(before, rate));
        }
    }

    /// Replaces the rates of all applications.
    pub fn set_applications(&self, rates: impl Iterator<Item = (String, NonZeroU64)>) {
        let applications = &mut self.limits.lock().applications;
        let mut before = std::mem::take(applications);
        applications.extend(rates.map(|(name, rate)| {
            let rate = Rate::after(before.remove(&name), rate);
            (name, rate)
        }));
    }

    /// From now on a task keeps to the rate of the application that asks for it, and no longer to another one's.
    pub fn charge(&self, content: &Content) {
        let mut limits = self.limits.lock();
        if limits.applications.contains_key(content.application()) {
            limits.payers.put(content.task(), content.application().to_owned());
        } else if !limits.payers.is_empty() {
            limits.payers.pop(&content.task());
        }
    }

    /// The rate that a task shares with the others of its application.
    pub fn of_application(&self, task: TaskId) -> Option<Throttle> {
        self.limits.lock().of_application(task).map(|rate| rate.throttle)
    }

    /// Waits until so many bytes may have been received.
    pub async fn pay(&self, task: TaskId, bytes: u64) {
        let rates = self.limits.lock().of(task);
        futures_util::future::join_all(rates.map(async |rate| rate.throttle.pay(bytes as usize).await)).await;
    }

    /// The number of bytes to request at a time; nothing for no limit.
    pub fn portion(&self, task: TaskId) -> Option<u64> {
        self.limits.lock().of(task).map(|rate| (rate.bytes_per_second.get() / 4).max(1)).min()
    }
}

#[cfg(test)]
mod tests {
    use d7y_types::{FileRef, FileVersion, Sha256Digest};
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

    #[tokio::test(start_paused = true)]
    async fn the_tasks_of_an_application_share_its_rate_and_the_lower_of_two_holds() {
        let rates = Rates::default();
        rates.set_applications(NonZeroU64::new(1000).map(|rate| ("a".to_owned(), rate)).into_iter());
        let [one, two, free] = [("1", "a"), ("2", "a"), ("3", "b")].map(|(url, application)| {
            let file = FileRef::new(format!("http://h/{url}"), FileVersion::default());
            let content = Content::from(FileRef { application: application.into(), ..file });
            rates.charge(&content);
            content.task()
        });
        rates.set(one, NonZeroU64::new(2000));
        assert_eq!([one, free].map(|task| rates.portion(task)), [Some(250), None]);
        let began = Instant::now();
        for task in [one, two, free, one, two] {
            rates.pay(task, 500).await;
        }
        assert!((2000..2060).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
        rates.set_applications(std::iter::empty());
        assert_eq!([one, two].map(|task| rates.portion(task)), [Some(500), None]);
    }
}
