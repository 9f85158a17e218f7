use std::time::Duration;

use d7y_types::Expense;
use tokio::time::{Instant, timeout};

use crate::config::RetryConfig;
use crate::error::{FEW, OriginError, Verdict, Wait};
use crate::net::contact::Contact;

/// The bytes that a connection has to bring for the next one to count as the first attempt. Some hosts and proxies end every reply
/// after so many bytes: containerd goes on as long as any come.
const WORTHWHILE_BYTES: u64 = 4 << 10;
/// A `Retry-After` of this length is waited for within the read, also for a caller that retries. The attempts are then no more
/// frequent than a seed's, and a seed that counted each one as a failure would give up after one or two.
const LONG_RETRY_AFTER: Duration = Duration::from_secs(5);

/// The longest pause before a host that could not be connected to is tried again. Such a try costs the host nothing, and the read
/// resumes soon after the link returns.
const RECONNECT: Duration = Duration::from_secs(1);

/// The waiting time and the attempts that a read has left. Only waiting for the network counts, not the time
/// that the reader takes between two calls, nor waiting for a connection slot of our own.
#[derive(Debug, Default)]
pub(crate) struct RetryPolicy {
    /// The cost of a request for a whole body in the cluster's budget.
    pub bulk_expense: Expense,
    /// The caller retries a read that a server error ends before its first byte.
    pub caller_retries: bool,
    /// The read is for all the rest of a blob. A range or a manifest is one of many requests, which the caller would all repeat.
    pub is_blob_stream: bool,
    /// A silent body is replaced after the short timeout, because every client that tries again would join it. That happens only once: if
    /// the next one is silent too, the server is slow, and may begin again for each request.
    pub replaces_silence: bool,
    retry: RetryConfig,
    no_progress: Duration,
    waited: Duration,
    /// For the announced resets of quotas. It is no part of `waited`.
    quota_waited: Duration,
    advanced_bytes: u64,
    attempts: u32,
    retry_at: Option<Instant>,
    /// `retry_at` is the reset of a quota.
    awaits_reset: bool,
    /// A request of the current attempt has left, for example to a registry that then redirected to an unreachable host.
    pub has_sent: bool,
    pub contact: Option<Contact>,
    /// The value of `waited` at which the back-off after a failed connection ends. Failed connections before that are no attempts.
    reconnects_until: Duration,
    is_worthwhile: bool,
    /// The reader has bytes that it would have to download again if the read failed.
    has_advanced: bool,
}

impl RetryPolicy {
    pub fn new(retry: RetryConfig, no_progress: Duration) -> Self {
        Self { retry, no_progress, ..Self::default() }
    }

    /// A full allowance with the same limits, for another part of the same download. Its caller does not retry.
    pub fn renewed(&self) -> Self {
        let Self { bulk_expense, replaces_silence, .. } = *self;
        Self { bulk_expense, replaces_silence, ..Self::new(self.retry.clone(), self.no_progress) }
    }

    /// Two attempts, for a range that its download repeats once the other ranges have ended.
    pub fn for_range(mut self) -> Self {
        self.retry.attempts = self.retry.attempts.min(std::num::NonZeroU32::MIN.saturating_add(1));
        self
    }

    /// The longest that an answer to this read may keep it, and others, away.
    pub fn max_retry_after(&self) -> Duration {
        self.retry.max_retry_after.get()
    }

    /// Runs `work` for at most `limit` and for at most what is left of the time without progress.
    pub async fn run<T>(
        &mut self,
        host: &str,
        wait: Wait,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Result<T, OriginError> {
        let left = self.no_progress.saturating_sub(self.waited);
        let (limit, wait) = if left < limit { (left, Wait::Progress) } else { (limit, wait) };
        let _watch = Stopwatch::start(&mut self.waited);
        timeout(limit, work).await.map_err(|_| OriginError::Timeout { host: host.to_owned(), wait })
    }

    /// Bytes came, be they new or such as are skipped: the host is alive.
    pub fn arrived(&mut self) {
        (self.waited, self.quota_waited, self.reconnects_until) = Default::default();
    }

    /// Bytes came that the reader had not seen: the read is worth further attempts.
    pub fn advanced(&mut self, bytes: u64) {
        self.advanced_bytes = self.advanced_bytes.saturating_add(bytes);
        if self.advanced_bytes >= WORTHWHILE_BYTES {
            self.advanced_bytes = 0;
            (self.attempts, self.is_worthwhile, self.has_advanced) = (0, true, true);
        }
    }

    /// True when a worthwhile number of new bytes has arrived since the last call.
    pub fn take_worth(&mut self) -> bool {
        std::mem::take(&mut self.is_worthwhile)
    }

    /// Before each attempt. Counted here and not at its failure: a reader may drop it half-way, and come again.
    pub fn begin(&mut self, host: &str) -> Result<(), OriginError> {
        if self.is_spent() {
            return Err(OriginError::Timeout { host: host.to_owned(), wait: Wait::Progress });
        }
        (self.attempts, self.has_sent) = (self.attempts + 1, false);
        Ok(())
    }

    /// Schedules the next attempt, or returns `error` if there is to be none.
    pub fn back_off(&mut self, error: OriginError) -> Result<(), OriginError> {
        let Some(delay) = self.next_delay(&error, rand::random()) else { return Err(error) };
        tracing::debug!(%error, ?delay, "an origin request failed; retrying");
        (self.retry_at, self.awaits_reset) =
            (Some(Instant::now() + delay), self.reset_after(&error).is_some());
        Ok(())
    }

    /// Waits until the scheduled attempt is due.
    pub async fn due(&mut self) -> &mut Self {
        if let Some(time) = self.retry_at {
            match self.awaits_reset {
                true => self.wait_for_reset(time).await,
                false => self.rest_until(time).await,
            }
            self.retry_at = None;
        }
        self
    }

    /// Makes the next [`Self::begin`] a part of the last attempt, which goes on at another address.
    pub fn continue_attempt(&mut self) {
        self.attempts = self.attempts.saturating_sub(1);
    }

    /// The delay before the next attempt after one that failed with `error`; none when there should be no
    /// further one. `jitter` is in `0.0..1.0`.
    fn next_delay(&mut self, error: &OriginError, jitter: f64) -> Option<Duration> {
        if self.is_reconnecting(error) {
            self.continue_attempt();
            return Some(self.reconnects_until.saturating_sub(self.waited).min(RECONNECT));
        }
        let delay = self.backoff(error, jitter)?;
        let is_cut = delay > RECONNECT && self.was_unsent(error);
        self.reconnects_until = if is_cut { self.waited + delay } else { Duration::ZERO };
        Some(if is_cut { RECONNECT } else { delay })
    }

    /// True when this failure is that of a further connection within one back-off.
    pub fn is_reconnecting(&self, error: &OriginError) -> bool {
        self.was_unsent(error) && self.waited < self.reconnects_until
    }

    fn was_unsent(&self, error: &OriginError) -> bool {
        matches!(error, OriginError::Connect { .. }) && !self.has_sent
    }

    fn backoff(&self, error: &OriginError, jitter: f64) -> Option<Duration> {
        if self.is_left_to_caller(error) {
            return None;
        }
        let attempts = match error.verdict() {
            Verdict::Again if matches!(error, OriginError::Connect { .. }) => self.most_attempts(),
            Verdict::Again => self.retry.attempts.get(),
            Verdict::Renew => self.retry.attempts.get().min(FEW),
            Verdict::Final => return None,
        };
        if self.attempts >= attempts || self.is_spent() {
            return None;
        }
        let backoff = match self.attempts.checked_sub(1) {
            Some(doublings) => self.retry.initial_delay.get().saturating_mul(1 << doublings.min(16)),
            // The last connection was worth it.
            None => Duration::ZERO,
        };
        let backoff = backoff.min(self.retry.max_delay.get()).mul_f64(0.5 + jitter / 2.0);
        if let Some(reset) = self.reset_after(error) {
            return Some(backoff.max(reset));
        }
        let asked = error.retry_after().unwrap_or_default().min(self.retry.max_retry_after.get());
        let delay = backoff.max(asked);
        (self.waited + delay < self.no_progress).then_some(delay)
    }

    /// True when waiting until `until` stays within the time allowed without progress.
    pub fn bears(&self, until: Instant) -> bool {
        self.waited + until.saturating_duration_since(Instant::now()) < self.no_progress
    }

    /// True when this read waits in full for a quota whose reset is this far away.
    pub fn bears_reset(&self, wait: Duration) -> bool {
        (1..=self.retry.max_quota_wait.get().as_nanos()).contains(&wait.as_nanos())
            && self.quota_waited + wait <= self.retry.all_quota_waits()
    }

    pub async fn wait_for_reset(&mut self, time: Instant) {
        let _watch = Stopwatch::start(&mut self.quota_waited);
        tokio::time::sleep_until(time).await;
    }

    fn reset_after(&self, error: &OriginError) -> Option<Duration> {
        error.quota_reset().filter(|wait| self.bears_reset(*wait))
    }

    /// Waits for the time of the next attempt.
    pub async fn rest_until(&mut self, time: Instant) {
        let _watch = Stopwatch::start(&mut self.waited);
        tokio::time::sleep_until(time).await;
    }

    /// True when the caller retries after this error. After a 429 or 503, the transport delays that retry as the host has asked.
    fn is_left_to_caller(&self, error: &OriginError) -> bool {
        let is_server_error =
            matches!(error, OriginError::Refused { status, .. } if status.is_server_error());
        let is_throttled = is_server_error || matches!(error, OriginError::RateLimited { .. });
        let asked = error.retry_after();
        let is_wait_short = asked.is_none_or(|asked| asked < LONG_RETRY_AFTER);
        let is_left =
            (is_server_error && asked.is_none()) || (is_throttled && is_wait_short && self.is_blob_stream);
        is_left && self.caller_retries && !self.has_advanced
    }

    fn is_spent(&self) -> bool {
        self.attempts >= self.most_attempts()
    }

    /// A host that has sent bytes and then refuses connections is probably restarting. More attempts cost it nothing, and a
    /// failed read would cost it those bytes again.
    fn most_attempts(&self) -> u32 {
        let attempts = self.retry.attempts.get();
        attempts.saturating_add(if self.has_advanced { attempts / 2 } else { 0 })
    }
}

/// Adds the time for which it lived, also when the future around it is dropped: a reader that comes again and again for
/// a moment must not wait for ever.
pub(crate) struct Stopwatch<'a> {
    total: &'a mut Duration,
    start: Instant,
}

impl<'a> Stopwatch<'a> {
    pub fn start(total: &'a mut Duration) -> Self {
        Self { total, start: Instant::now() }
    }
}

impl Drop for Stopwatch<'_> {
    fn drop(&mut self) {
        *self.total += self.start.elapsed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Detail;

    fn refused(status: u16, retry_after_s: Option<u64>) -> OriginError {
        OriginError::Refused {
            host: "registry.example".into(),
            speaker: crate::error::Speaker::Registry,
            status: http::StatusCode::from_u16(status).unwrap(),
            retry_after: retry_after_s.map(Duration::from_secs),
            detail: Detail::default(),
        }
    }

    fn retry_policy() -> RetryPolicy {
        RetryPolicy::new(RetryConfig::default(), Duration::from_secs(120))
    }

    #[test]
    fn delays_double_to_a_limit_and_attempts_end() {
        let mut retry_policy = retry_policy();
        let delays: Vec<_> = std::iter::from_fn(|| {
            retry_policy.begin("registry.example").ok()?;
            retry_policy.next_delay(&refused(500, None), 1.0)
        })
        .map(|delay| delay.as_millis())
        .collect();
        assert_eq!(delays, [200, 400, 800, 1600, 3200]);
    }

    #[test]
    fn an_unreachable_host_is_tried_every_second_for_all_of_the_backoff() {
        let source = std::sync::Arc::new(std::io::Error::from(std::io::ErrorKind::ConnectionRefused));
        let error = OriginError::Connect { host: "registry.example".into(), source };
        // A read that has begun outlasts a restart of the registry. An attempt that has cost a request keeps its back-off.
        for (received, has_sent, all_ms, longest_ms) in
            [(0, false, 3_100, 1_000), (1 << 20, false, 16_300, 1_000), (1 << 20, true, 16_300, 5_000)]
        {
            let mut retry_policy = retry_policy();
            retry_policy.advanced(received);
            let delays = std::iter::from_fn(|| {
                retry_policy.begin("registry.example").ok()?;
                retry_policy.has_sent = has_sent;
                let delay = retry_policy.next_delay(&error, 0.0)?;
                retry_policy.waited += delay;
                Some(delay.as_millis())
            });
            assert_eq!((delays.max(), retry_policy.waited.as_millis()), (Some(longest_ms), all_ms));
        }
    }

    #[test]
    fn a_caller_that_retries_gets_the_first_server_error_unless_bytes_would_be_lost() {
        for (error, received, retries) in [
            (refused(503, None), 0, false),
            (refused(503, Some(1)), 0, true),
            (refused(503, None), 1 << 20, true),
        ] {
            let mut retry_policy = RetryPolicy { caller_retries: true, ..retry_policy() };
            retry_policy.begin("registry.example").unwrap();
            retry_policy.advanced(received);
            assert_eq!(retry_policy.next_delay(&error, 0.0).is_some(), retries, "{error}");
        }
    }

    #[test]
    fn throttling_is_left_to_the_caller_for_a_short_wait_before_a_streams_first_byte() {
        let limited = |retry_after_s: Option<u64>| OriginError::RateLimited {
            host: "registry.example".into(),
            retry_after: retry_after_s.map(Duration::from_secs),
            detail: Detail::default(),
        };
        for (error, is_blob_stream, received, retries) in [
            (limited(None), true, 0, false),
            (limited(Some(4)), true, 0, false),
            (refused(503, Some(1)), true, 0, false),
            (limited(Some(5)), true, 0, true),
            (refused(503, Some(30)), true, 0, true),
            (limited(None), true, 1 << 20, true),
            (limited(None), false, 0, true),
            (refused(408, None), true, 0, true),
        ] {
            let mut retry_policy = RetryPolicy { caller_retries: true, is_blob_stream, ..retry_policy() };
            retry_policy.begin("registry.example").unwrap();
            retry_policy.advanced(received);
            assert_eq!(retry_policy.next_delay(&error, 0.0).is_some(), retries, "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_quota_is_waited_out_for_two_windows() {
        // A reset that lies too far ahead is retried until the time without progress ends.
        for (reset_s, expected_s) in [(280, vec![280, 280, 30, 30, 30]), (86_400, vec![30, 30, 30])] {
            let retry_after = Some(Duration::from_secs(reset_s));
            let error = OriginError::FileRateLimited { host: "hub.example".into(), retry_after };
            let (mut retry_policy, mut waits) = (retry_policy(), Vec::new());
            while retry_policy
                .begin("hub.example")
                .and_then(|()| retry_policy.back_off(error.clone()))
                .is_ok()
            {
                let began = Instant::now();
                retry_policy.due().await;
                waits.push(began.elapsed().as_secs());
            }
            assert_eq!(waits, expected_s);
        }
    }

    #[test]
    fn one_delay() {
        let cases = [
            (refused(500, None), 0.0, Some(100)),
            (refused(503, Some(7)), 0.0, Some(7_000)),
            (refused(503, Some(86_400)), 0.0, Some(30_000)),
            (refused(404, None), 0.0, None),
        ];
        for (error, jitter, expected_ms) in cases {
            let mut retry_policy = retry_policy();
            retry_policy.begin("registry.example").unwrap();
            let delay = retry_policy.next_delay(&error, jitter).map(|delay| delay.as_millis());
            assert_eq!(delay, expected_ms, "{error}");
        }
    }

    #[test]
    fn only_progress_buys_new_attempts() {
        let count = |bytes: u64| {
            let mut retry_policy = retry_policy();
            let mut attempts = 0;
            while attempts < 10_000 && retry_policy.begin("registry.example").is_ok() {
                attempts += 1;
                retry_policy.advanced(bytes);
            }
            attempts
        };
        assert_eq!(count(0), 6);
        assert_eq!(count(1), 6);
        assert_eq!(count(WORTHWHILE_BYTES), 10_000, "a proxy that ends every reply early");
    }

    #[tokio::test]
    async fn waiting_ends_when_nothing_advances_over_several_attempts() {
        let ms = Duration::from_millis;
        let mut retry_policy = RetryPolicy::new(RetryConfig::default(), ms(50));
        for expected in [Wait::Body, Wait::Progress] {
            let stalled = std::future::pending::<()>();
            let error = retry_policy.run("registry.example", Wait::Body, ms(30), stalled).await.unwrap_err();
            assert!(matches!(error, OriginError::Timeout { wait, .. } if wait == expected), "{error}");
        }
        assert_eq!(retry_policy.next_delay(&refused(500, None), 0.0), None);
    }
}
