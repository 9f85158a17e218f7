use http::StatusCode;
use serde::Deserialize;

use crate::error::{Detail, OriginError, ProtocolFault, Speaker, safe_to_print};
use crate::net::{Reply, RetryPolicy, retry_after};
use crate::registry::token::Target;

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
pub(crate) async fn refusal(target: Target<'_>, reply: Reply, retry_policy: &mut RetryPolicy) -> OriginError {
    let Reply { host, speaker, status, headers, body, .. } = reply;
    let registry = target.endpoint.name.clone();
    let repository = target.repository.to_owned();
    let retry_after = retry_after(&headers);
    let body = body.read_document(MAX_ERROR_BODY_BYTES, retry_policy).await.unwrap_or_default();
    let detail = detail(&body);
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if speaker != Speaker::Storage => {
            OriginError::Unauthorized { registry, repository, status, detail, is_of_new_token: false }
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

/// The first error of the body that has a text, fit for a log: one line, no control characters, nothing long enough to
/// be a secret.
fn detail(body: &[u8]) -> Detail {
    let Ok(body) = serde_json::from_slice::<ErrorBody>(body) else { return Detail::default() };
    let mut texts = body.errors.into_iter().map(|entry| match (entry.code, entry.message) {
        (Some(code), Some(message)) => format!("{code} {message}"),
        (code, message) => code.or(message).unwrap_or_default(),
    });
    safe_to_print(&texts.find(|text| !text.trim().is_empty()).unwrap_or_default())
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
}
