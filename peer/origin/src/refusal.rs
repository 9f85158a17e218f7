use std::time::{Duration, SystemTime};

use http::header::RETRY_AFTER;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;

use crate::answer::{Answer, Speaker};
use crate::error::{Detail, OriginError, ProtocolFault};
use crate::patience::Patience;
use crate::printable::safe_to_print;
use crate::token::Target;
use crate::transport::Reply;

/// Registries answer with a few hundred bytes; web servers before them with a page that says nothing.
const MAX_ERROR_BODY_BYTES: usize = 4096;

/// Distribution specification, "Error codes".
#[derive(Deserialize)]
struct ErrorBody {
    errors: Vec<ErrorEntry>,
}

#[derive(Deserialize)]
struct ErrorEntry {
    code: Option<String>,
    message: Option<String>,
}

/// Turns an unsuccessful answer into the error that says what to do about it.
pub(crate) async fn refusal(
    target: Target<'_>,
    speaker: Speaker,
    reply: Reply,
    patience: &mut Patience,
) -> OriginError {
    let Reply { host, status, headers, body, .. } = reply;
    let registry = target.endpoint.name.clone();
    let repository = target.repository.to_owned();
    let retry_after = retry_after(&headers);
    let body = body.read_whole(MAX_ERROR_BODY_BYTES, patience).await.unwrap_or_default();
    let detail = detail(&body);
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if speaker != Speaker::Storage => {
            OriginError::Unauthorized {
                registry,
                repository,
                status,
                detail,
                answer: Answer::of_status(status),
            }
        }
        StatusCode::NOT_FOUND if speaker == Speaker::Registry => {
            OriginError::NotFound { registry, repository, detail }
        }
        StatusCode::TOO_MANY_REQUESTS => OriginError::RateLimited { host, retry_after, detail },
        status if status.is_client_error() || status.is_server_error() => {
            OriginError::Refused { host, speaker, status, retry_after, detail }
        }
        status => OriginError::Protocol { host, fault: ProtocolFault::Status(status) },
    }
}

/// The time for which the host asks us to stay away.
pub(crate) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let asked = headers.get(RETRY_AFTER).and_then(|value| delay(value.to_str().ok()?, SystemTime::now()));
    let quotas = headers.get_all("ratelimit").into_iter().filter_map(|value| value.to_str().ok());
    asked.or_else(|| quotas.flat_map(|value| value.split(',')).filter_map(until_reset).max())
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
    let seconds = text.parse().ok().map(Duration::from_secs);
    seconds.or_else(|| Some(httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default()))
}

/// The first error of the body that has a text, fit for a log: one line, no control characters, nothing long enough to
/// be a secret.
fn detail(body: &[u8]) -> Detail {
    let Ok(body) = serde_json::from_slice::<ErrorBody>(body) else { return Detail::default() };
    let text = body.errors.into_iter().map(|entry| match (entry.code, entry.message) {
        (Some(code), Some(message)) => format!("{code} {message}"),
        (code, message) => code.or(message).unwrap_or_default(),
    });
    let text = text.into_iter().find(|text| !text.trim().is_empty()).unwrap_or_default();
    safe_to_print(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_are_safe_to_print() {
        let token = "x".repeat(100);
        let long = "word ".repeat(100);
        let cases = [
            (r#"{"errors":[{"code":"DENIED","message":"no access"}]}"#.to_owned(), "DENIED no access"),
            (r#"{"errors":[{"code":"DENIED","message":null,"detail":{"a":1}}]}"#.into(), "DENIED"),
            (r#"{"errors":[{"message":"a\u001b[31m\nb\u202ec"}]}"#.into(), "a [31m b c"),
            (format!(r#"{{"errors":[{{"message":"token {token} expired"}}]}}"#), "token [...] expired"),
            (r#"{"errors":[{"message":"see https://s/?sig=1"}]}"#.into(), "see [...]"),
            (r#"{"errors":[{},{"code":"X"}]}"#.into(), "X"),
            (r#"{"errors":[]}"#.into(), ""),
            ("<html>no</html>".into(), ""),
            (String::new(), ""),
            (format!(r#"{{"errors":[{{"message":"{long}"}}]}}"#), &long[..200]),
        ];
        for (body, expected) in cases {
            assert_eq!(detail(body.as_bytes()).0, *expected, "{body}");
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
