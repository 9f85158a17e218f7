//! Waits for a hub that limits requests or fails for a moment (<https://huggingface.co/docs/hub/rate-limits>).

use std::time::Duration;

use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::net::retry_after;

/// Retries of one request.
const MAX_RETRIES: u32 = 5;
/// Doubles with each retry, to 7.75 s in all.
const AFTER_SERVER_ERROR: Duration = Duration::from_millis(250);
/// For a 429 that names no time. Doubles with each retry, to 310 s in all: the hub's window is five minutes.
const AFTER_RATE_LIMIT: Duration = Duration::from_secs(10);
/// A hub that asks for a longer wait fails the request at once.
const MAX_WAIT: Duration = Duration::from_secs(15 * 60);

/// The pause that all requests of one command to one hub share.
#[derive(Debug)]
pub(super) struct Pause {
    until: Mutex<Instant>,
    /// The end of the last pause that a 429 has caused.
    quota_reset: Mutex<Option<Instant>>,
    report: fn(StatusCode, Duration),
}

impl Pause {
    pub fn new(report: fn(StatusCode, Duration)) -> Self {
        Self { until: Mutex::new(Instant::now()), quota_reset: Mutex::default(), report }
    }

    pub async fn wait(&self) {
        let until = *self.until.lock();
        tokio::time::sleep_until(until).await;
    }

    pub fn quota_reset(&self) -> Option<Instant> {
        *self.quota_reset.lock()
    }

    /// Begins or extends the pause. Returns false if the response is final.
    pub fn begin(&self, status: StatusCode, headers: &HeaderMap, retries: u32) -> bool {
        let Some(delay) = delay(status, headers, retries) else { return false };
        let (now, mut until) = (Instant::now(), self.until.lock());
        if *until <= now {
            (self.report)(status, delay);
        }
        *until = (*until).max(now + delay);
        if status == StatusCode::TOO_MANY_REQUESTS {
            *self.quota_reset.lock() = Some(*until);
        }
        true
    }
}

fn delay(status: StatusCode, headers: &HeaderMap, retries: u32) -> Option<Duration> {
    let first = match status.as_u16() {
        _ if retries >= MAX_RETRIES => return None,
        429 => AFTER_RATE_LIMIT,
        408 | 500 | 502..=504 => AFTER_SERVER_ERROR,
        _ => return None,
    };
    let delay = retry_after(headers).map_or(first * (1 << retries), |asked| asked.max(AFTER_SERVER_ERROR));
    (delay <= MAX_WAIT).then_some(delay)
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    #[test]
    fn hub_delay_follows_status_and_headers() {
        for (status, header, retries, expected_ms) in [
            (429, r#"ratelimit:"resolvers";r=0;t=200"#, 0, Some(201_000)),
            (429, r#"ratelimit:"api";r=9;t=280, "resolvers"; t=3; r=0"#, 4, Some(4_000)),
            (429, r#"ratelimit:"api";r=0;t=18446744073709551615"#, 0, None),
            (429, "retry-after:7", 0, Some(7_000)),
            (429, "retry-after:0", 0, Some(250)),
            (429, "retry-after:86400", 0, None),
            (429, "retry-after:7", 5, None),
            (429, "ratelimit:soon", 2, Some(40_000)),
            (503, r#"ratelimit:"resolvers";r=12;t=200"#, 1, Some(500)),
            (501, "a:b", 0, None),
            (404, "retry-after:7", 0, None),
        ] {
            let (name, value) = header.split_once(':').unwrap();
            let headers = HeaderMap::from_iter([(HeaderName::from_static(name), value.parse().unwrap())]);
            let found = delay(StatusCode::from_u16(status).unwrap(), &headers, retries);
            assert_eq!(found, expected_ms.map(Duration::from_millis), "{status} {header}");
        }
    }
}
