use std::collections::HashMap;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;

use d7y_image::Chunk;
use d7y_transfer::{Due, Throttle, Throttles};
use d7y_types::TaskId;
use parking_lot::Mutex;

use crate::bounded::Lru;
use crate::origin::names::MAX_TASKS;

/// The rates of this host, those of applications, and those of single tasks for which somebody has named one.
/// Of more than [`MAX_TASKS`] tasks, the one that was slowed down longest ago loses its limit.
#[derive(Debug, Default)]
pub struct Rates {
    pub upload: Throttle,
    pub download: Throttle,
    pub back_to_source: Throttle,
    limits: Mutex<Limited>,
    uploads: Mutex<UploadRates>,
}

#[derive(Debug, Default)]
struct UploadRates {
    /// The rate of each of the tasks.
    of_each: Option<NonZeroU64>,
    tasks: Lru<TaskId, Throttle, MAX_TASKS>,
    applications: HashMap<String, Rate>,
}

#[derive(Debug, Default)]
struct Limited {
    tasks: Lru<TaskId, Rate, MAX_TASKS>,
    applications: HashMap<String, Rate>,
    /// The application that has asked for a task last, where it has a rate.
    payers: Lru<TaskId, String, MAX_TASKS>,
    /// The pieces that were paid for last.
    booked: Lru<TaskId, (RangeInclusive<u32>, Due), MAX_TASKS>,
}

#[derive(Debug, Clone)]
struct Rate {
    bytes_per_second: NonZeroU64,
    throttle: Throttle,
}

impl Rate {
    /// The debt of the rate before stays.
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

    fn book(&mut self, task: TaskId, bytes: u64) -> Due {
        self.of(task).map(|rate| rate.throttle.book(bytes as usize)).max().unwrap_or_default()
    }

    fn portion(&mut self, task: TaskId) -> Option<u64> {
        self.of(task).map(|rate| (rate.bytes_per_second.get() / 4).max(1)).min()
    }

    fn book_pieces(&mut self, task: TaskId, wanted: &[u32], table: &[Chunk]) -> Option<(usize, Due)> {
        let (first, most) = (*wanted.first()?, self.portion(task)?);
        if let Some((paid, due)) = self.booked.get(&task).filter(|(paid, _)| paid.contains(&first)) {
            return Some((wanted.iter().take_while(|number| paid.contains(number)).count(), *due));
        }
        let (mut count, mut bytes) = (0, 0);
        while count < wanted.len() && bytes < most {
            bytes += u64::from(table[wanted[count] as usize].frame_bytes);
            count += 1;
        }
        let due = self.book(task, bytes);
        self.booked.put(task, (first..=wanted[count - 1], due));
        Some((count, due))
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
        replace(&mut self.limits.lock().applications, rates);
    }

    /// From now on a task keeps to the rate of the application that asks for it, and no longer to another one's.
    pub fn charge(&self, task: TaskId, application: &str) {
        let mut limits = self.limits.lock();
        if limits.applications.contains_key(application) {
            limits.payers.put(task, application.to_owned());
        } else if !limits.payers.is_empty() {
            limits.payers.pop(&task);
        }
    }

    /// Replaces the rates at which each task is sent, and the tasks of each application together.
    pub fn set_uploads(
        &self,
        of_each: Option<NonZeroU64>,
        of_applications: impl Iterator<Item = (String, NonZeroU64)>,
    ) {
        let mut uploads = self.uploads.lock();
        replace(&mut uploads.applications, of_applications);
        uploads.of_each = of_each;
        uploads.tasks.iter().for_each(|(_, throttle)| throttle.set(of_each.map_or(0, NonZeroU64::get)));
    }

    /// The rates at which a task is sent to other peers, besides the host's.
    pub fn of_upload(&self, task: TaskId, application: &str) -> Throttles {
        let mut uploads = self.uploads.lock();
        let own = uploads
            .of_each
            .map(|rate| uploads.tasks.get_or_insert(task, || Rate::after(None, rate).throttle).clone());
        own.into_iter()
            .chain(uploads.applications.get(application).map(|rate| rate.throttle.clone()))
            .collect()
    }

    /// The rate that a task shares with the others of its application.
    pub fn of_application(&self, task: TaskId) -> Option<Throttle> {
        self.limits.lock().of_application(task).map(|rate| rate.throttle)
    }

    /// Waits until so many bytes may have been received.
    pub async fn pay(&self, task: TaskId, bytes: u64) {
        let due = self.limits.lock().book(task, bytes);
        due.reached().await;
    }

    /// Waits until the first of these pieces, which are in their order, may be asked for, and says how many. A caller that is cancelled and asks
    /// again waits for the same booking.
    pub async fn pay_ahead(&self, task: TaskId, wanted: &[u32], table: &[Chunk]) -> usize {
        let booked = self.limits.lock().book_pieces(task, wanted, table);
        let (count, due) = booked.unwrap_or((wanted.len(), Due::default()));
        due.reached().await;
        count
    }

    /// The number of bytes to request at a time; nothing for no limit.
    pub fn portion(&self, task: TaskId) -> Option<u64> {
        self.limits.lock().portion(task)
    }
}

/// A rate that has gone no longer holds back who still has it.
fn replace(applications: &mut HashMap<String, Rate>, rates: impl Iterator<Item = (String, NonZeroU64)>) {
    let mut before = std::mem::take(applications);
    applications.extend(rates.map(|(name, rate)| {
        let rate = Rate::after(before.remove(&name), rate);
        (name, rate)
    }));
    before.values().for_each(|gone| gone.throttle.set(0));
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

    #[tokio::test(start_paused = true)]
    async fn the_tasks_of_an_application_share_its_rate_and_the_lower_of_two_holds() {
        let rates = Rates::default();
        rates.set_applications(NonZeroU64::new(1000).map(|rate| ("a".to_owned(), rate)).into_iter());
        let [one, two, free] = [(1, "a"), (2, "a"), (3, "b")].map(|(number, application)| {
            let task = Sha256Digest([number; 32]);
            rates.charge(task, application);
            task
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
