use std::time::Duration;

/// The waits between attempts to reach somebody: each about twice as long as the one before, within a bound, and no two processes
/// wait equally long. A thousand that have lost the same server would else come back to it in step.
#[derive(Debug)]
pub struct Backoff {
    first: Duration,
    most: Duration,
    next: Duration,
}

impl Backoff {
    pub fn new(first: Duration, most: Duration) -> Self {
        Self { first, most, next: first }
    }

    /// Somebody was reached.
    pub fn reset(&mut self) {
        self.next = self.first;
    }

    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = (delay * 2).min(self.most);
        delay.mul_f64(rand::random_range(0.5..=1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_to_their_bound_and_differ() {
        let (first, most) = (Duration::from_millis(200), Duration::from_secs(5));
        let mut backoffs: Vec<_> = (0..100).map(|_| Backoff::new(first, most)).collect();
        for expected in [200, 400, 800, 1600, 3200, 5000, 5000] {
            let mut waits: Vec<_> = backoffs.iter_mut().map(Backoff::next_delay).collect();
            waits.sort_unstable();
            let (least, longest) = (waits[0].as_millis(), waits[99].as_millis());
            assert!(least >= expected / 2 && longest <= expected, "{expected}: {least} to {longest}");
            assert!(longest - least > expected / 5, "{expected}: in step, {least} to {longest}");
        }
        backoffs[0].reset();
        assert!(backoffs[0].next_delay() <= first);
    }
}
