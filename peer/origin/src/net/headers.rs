//! Parses the response headers that all HTTP origins share.

use std::time::{Duration, SystemTime};

use http::HeaderMap;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, RETRY_AFTER, TRANSFER_ENCODING};

/// The time for which the host asks us to stay away.
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let asked = headers.get(RETRY_AFTER).and_then(|value| delay(value.to_str().ok()?, SystemTime::now()));
    let quotas = headers.get_all("ratelimit").into_iter().filter_map(|value| value.to_str().ok());
    let in_one_header = || quotas.flat_map(|value| value.split(',')).filter_map(until_reset).max();
    asked.or_else(in_one_header).or_else(|| ["", "x-"].iter().find_map(|it| until_plain_reset(headers, it)))
}

/// The same from `RateLimit-Remaining` and `RateLimit-Reset`. Some hosts send a Unix time in place of the seconds.
fn until_plain_reset(headers: &HeaderMap, prefix: &str) -> Option<Duration> {
    let number = |name| digits(headers.get(format!("{prefix}ratelimit-{name}"))?.to_str().ok()?);
    let reset = number("reset").filter(|_| number("remaining") == Some(0))?;
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let seconds = if reset > now / 2 { reset.saturating_sub(now) } else { reset };
    Some(Duration::from_secs(seconds.saturating_add(1)))
}

/// The time until a used-up quota such as `"resolvers";r=0;t=55` is reset. One second is added because `t` is rounded.
fn until_reset(quota: &str) -> Option<Duration> {
    let number =
        |name: &str| quota.split(';').find_map(|part| part.trim().strip_prefix(name)?.parse::<u64>().ok());
    let seconds = number("t=").filter(|_| number("r=") == Some(0))?;
    Some(Duration::from_secs(seconds.saturating_add(1)))
}

/// Seconds, or a date (RFC 9110, section 10.2.3); one that is over asks for no delay.
fn delay(text: &str, now: SystemTime) -> Option<Duration> {
    let text = text.trim();
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    seconds.or_else(|| Some(httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default()))
}

pub(crate) struct ContentRange {
    pub first: u64,
    pub last: u64,
    pub total: Option<u64>,
}

/// `bytes first-last/total`, where the total may be `*` (RFC 9110, section 14.4).
pub(crate) fn content_range(headers: &HeaderMap) -> Option<ContentRange> {
    let text = headers.get(CONTENT_RANGE)?.to_str().ok()?;
    let (_, text) = text.split_once(' ').filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"))?;
    let (range, total) = text.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    let total = if total == "*" { None } else { Some(digits(total)?) };
    let (first, last) = (digits(first)?, digits(last)?);
    (first <= last).then_some(ContentRange { first, last, total })
}

/// `None` beside `Transfer-Encoding`, which overrides it (RFC 9112, section 6.3).
pub(crate) fn content_length(headers: &HeaderMap) -> Option<u64> {
    let length = headers.get(CONTENT_LENGTH).filter(|_| !headers.contains_key(TRANSFER_ENCODING))?;
    digits(length.to_str().ok()?.trim())
}

/// Without the sign that `parse` would take.
pub(crate) fn digits(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_reset_may_be_a_unix_time() {
        let reset = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() + 1000;
        let headers = [("x-ratelimit-remaining", 0), ("x-ratelimit-reset", reset)];
        let headers =
            headers.map(|(name, value)| (name.parse().unwrap(), value.into())).into_iter().collect();
        assert!((1..=1001).contains(&super::retry_after(&headers).unwrap().as_secs()));
    }

    #[test]
    fn content_ranges() {
        let cases = [
            ("bytes 5-9/10", Some((5, 9, Some(10)))),
            ("bytes 0-0/*", Some((0, 0, None))),
            ("bytes 9-5/10", None),
            ("bytes +5-9/10", None),
            ("bytes */10", None),
            ("bytes 5-/10", None),
            ("bytes 5-9", None),
            ("bytes=5-9/10", None),
            ("items 5-9/10", None),
            ("bytes 5-99999999999999999999/*", None),
            ("", None),
        ];
        for (text, expected) in cases {
            let headers = HeaderMap::from_iter([(CONTENT_RANGE, HeaderValue::from_static(text))]);
            let parsed = content_range(&headers).map(|range| (range.first, range.last, range.total));
            assert_eq!(parsed, expected, "{text:?}");
        }
    }

    #[test]
    fn retry_after() {
        let now = httpdate::parse_http_date("Fri, 31 Dec 2027 23:59:50 GMT").unwrap();
        let cases = [
            ("7", Some(7)),
            (" 0 ", Some(0)),
            ("-1", None),
            ("Fri, 31 Dec", None),
            ("", None),
            ("Fri, 31 Dec 2027 23:59:59 GMT", Some(9)),
            ("Friday, 31-Dec-27 23:59:59 GMT", Some(9)),
            ("Fri, 31 Dec 2027 23:00:00 GMT", Some(0)),
        ];
        for (text, expected) in cases {
            assert_eq!(delay(text, now), expected.map(Duration::from_secs), "{text:?}");
        }
    }
}
