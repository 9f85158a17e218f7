//! The progress of one incomplete layer of an image: when to try it again, and when to report it as at risk.

use std::time::Duration;

use d7y_types::{FailureCode, Moment};

use crate::policy::{
    AT_RISK_TIMES, BAD_LAYER_PAUSE, COMPLETION_PAUSE, Policy, STALLED_AFTER, WASTED_FACTOR, WASTED_PAUSE,
    doubling,
};

#[derive(Debug, Default)]
pub struct Completion {
    policy: Policy,
    /// The highest measure of progress so far, and the moment at which it was reached.
    progress: u64,
    progressed: Moment,
    next_attempt: Moment,
    pause: Duration,
    /// Nothing is downloaded before this moment, because an attempt has downloaded data in vain.
    paused_until: Moment,
    wasted_pause: Duration,
}

impl Completion {
    pub fn new(policy: Policy, now: Moment) -> Self {
        let (pause, wasted_pause) = (COMPLETION_PAUSE.start, WASTED_PAUSE.start);
        Self { policy, progressed: now, pause, wasted_pause, ..Self::default() }
    }

    /// Takes a number that grows when data of the layer arrives. Returns true for a new highest one: a download that always breaks off at
    /// the same place makes no progress.
    pub fn note_progress(&mut self, progress: u64, now: Moment) -> bool {
        let is_further = progress > self.progress;
        if is_further {
            (self.progress, self.progressed) = (progress, now);
        }
        is_further
    }

    /// Notes the failure of an attempt, once. `lost_data` is true if the attempt had received data that is now gone.
    pub fn note_failure(&mut self, code: FailureCode, lost_data: bool, now: Moment) {
        let is_bad_layer = code.is_of_content() || code == FailureCode::Changed;
        if is_bad_layer || lost_data {
            let pause = if is_bad_layer { self.wasted_pause.max(BAD_LAYER_PAUSE) } else { self.wasted_pause };
            (self.paused_until, self.wasted_pause) =
                (now + pause, (pause * WASTED_FACTOR).min(WASTED_PAUSE.end));
        }
    }

    pub fn is_paused(&self, now: Moment) -> bool {
        now < self.paused_until
    }

    pub fn is_stalled(&self, now: Moment) -> bool {
        now.since(self.progressed) >= STALLED_AFTER
    }

    /// Returns true if an attempt is due now, and schedules the next one.
    pub fn take_attempt(&mut self, now: Moment) -> bool {
        let is_due = self.is_stalled(now) && !self.is_paused(now) && now >= self.next_attempt;
        if is_due {
            self.next_attempt = now + doubling(&mut self.pause, COMPLETION_PAUSE.end);
        }
        is_due
    }

    /// A layer whose obstacle is known is reported sooner than one that is only silent.
    pub fn is_at_risk(&self, has_cause: bool, now: Moment) -> bool {
        let after = if has_cause { self.policy.timeout } else { self.policy.timeout * AT_RISK_TIMES };
        now.since(self.progressed) >= after
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::after_start(Duration::from_secs(seconds))
    }

    fn completion() -> Completion {
        Completion::new(Policy { timeout: Duration::from_secs(10) }, at(0))
    }

    fn attempts(completion: &mut Completion, seconds: std::ops::Range<u64>) -> Vec<u64> {
        seconds.filter(|second| completion.take_attempt(at(*second))).collect()
    }

    #[test]
    fn attempts_back_off_and_never_end() {
        let seconds = attempts(&mut completion(), 0..1000);
        assert_eq!(seconds, [2, 7, 17, 37, 77, 157, 317, 617, 917]);
    }

    #[test]
    fn attempts_that_download_in_vain_are_few_in_a_day() {
        for (code, expected) in [
            (FailureCode::BadReply, &[2, 3602, 32402][..]),
            (FailureCode::Unavailable, &[2, 12, 92, 732, 5852, 46812]),
        ] {
            let mut completion = completion();
            let fails = |second: &u64| {
                let is_due = completion.take_attempt(at(*second));
                if is_due {
                    completion.note_failure(code, true, at(*second));
                }
                is_due
            };
            assert_eq!((0..86_400).filter(fails).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn risk_counts_from_the_last_progress() {
        let mut completion = completion();
        let changed =
            [(7, 5), (3, 6), (7, 7)].map(|(progress, second)| completion.note_progress(progress, at(second)));
        assert_eq!(changed, [true, false, false]);
        let first = |has_cause| (0..100).find(|second| completion.is_at_risk(has_cause, at(*second)));
        assert_eq!([first(true), first(false)], [Some(15), Some(65)]);
    }
}
