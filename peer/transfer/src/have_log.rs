//! The latest pieces that have arrived for one task, as read by the connections that announce them.
//!
//! A client follows a task for as long as its connection lasts, also after the task was evicted. So a log takes memory only for
//! the pieces that were written to it, and a reader only keeps its position.

use std::collections::VecDeque;

use tokio::sync::watch;

/// The writing end.
#[derive(Debug)]
pub struct HaveLog {
    entries: watch::Sender<Entries>,
    backlog: usize,
}

#[derive(Debug, Default)]
struct Entries {
    latest: VecDeque<u32>,
    /// The number of pieces that were ever written.
    written: u64,
}

/// A reading end. It gets the pieces that were written after it was made.
#[derive(Debug)]
pub struct HaveReader {
    entries: watch::Receiver<Entries>,
    position: u64,
}

/// The reason why a reader gets no pieces.
#[derive(Debug, PartialEq, Eq)]
pub enum HaveGap {
    /// It fell behind by more than the backlog. It continues with the next piece that is written.
    Lagged,
    /// The log is gone.
    Closed,
}

impl HaveLog {
    /// A log that keeps the last `backlog` pieces.
    pub fn new(backlog: usize) -> Self {
        Self { entries: watch::Sender::default(), backlog }
    }

    pub fn write(&self, number: u32) {
        self.entries.send_modify(|entries| {
            if entries.latest.len() >= self.backlog {
                entries.latest.pop_front();
            }
            entries.latest.push_back(number);
            entries.written += 1;
        });
    }

    /// Makes every reader lag, so that it sends the whole map again. No other message takes a piece back.
    pub fn invalidate(&self) {
        self.entries.send_modify(|entries| {
            entries.latest.clear();
            entries.written += 1;
        });
    }

    pub fn reader(&self) -> HaveReader {
        let entries = self.entries.subscribe();
        let position = entries.borrow().written;
        HaveReader { entries, position }
    }

    pub fn reader_count(&self) -> usize {
        self.entries.receiver_count()
    }

    /// Waits until the log has no reader.
    pub async fn unread(&self) {
        self.entries.closed().await;
    }
}

impl HaveReader {
    /// Waits for a piece, and returns it with those that have come since, `most` in all. It is safe to cancel.
    ///
    /// # Errors
    /// The reader has missed pieces, or the log is gone.
    pub async fn next(&mut self, most: usize) -> Result<Vec<u32>, HaveGap> {
        let position = self.position;
        let entries = self.entries.wait_for(|entries| entries.written > position).await;
        let entries = entries.map_err(|_| HaveGap::Closed)?;
        let unread = usize::try_from(entries.written - position).unwrap_or(usize::MAX);
        let Some(first) = entries.latest.len().checked_sub(unread) else {
            self.position = entries.written;
            return Err(HaveGap::Lagged);
        };
        let numbers: Vec<u32> = entries.latest.range(first..).take(most).copied().collect();
        self.position += numbers.len() as u64;
        Ok(numbers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn readers_get_later_pieces_in_order_until_they_lag() {
        let log = HaveLog::new(4);
        log.write(9);
        let (mut quick, mut slow) = (log.reader(), log.reader());
        (0..4).for_each(|number| log.write(number));
        assert_eq!(quick.next(3).await, Ok(vec![0, 1, 2]));
        log.write(4);
        assert_eq!(quick.next(3).await, Ok(vec![3, 4]));
        assert_eq!(slow.next(3).await, Err(HaveGap::Lagged));
        log.write(5);
        drop(log);
        assert_eq!(slow.next(3).await, Ok(vec![5]));
        assert_eq!(slow.next(3).await, Err(HaveGap::Closed));
    }

    #[tokio::test]
    async fn readers_lag_after_an_invalidation_whatever_follows_it() {
        let log = HaveLog::new(4);
        let mut reader = log.reader();
        log.invalidate();
        log.write(1);
        assert_eq!(reader.next(3).await, Err(HaveGap::Lagged));
    }

    #[test]
    fn memory_grows_with_the_pieces_up_to_the_backlog() {
        let log = HaveLog::new(4096);
        let capacity = || log.entries.borrow().latest.capacity();
        assert_eq!(capacity(), 0);
        (0..10_000).for_each(|number| log.write(number));
        assert_eq!(capacity(), 4096);
    }
}
