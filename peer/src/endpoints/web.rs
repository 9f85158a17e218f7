//! Parts of an HTTP server that mirror, proxy and the hub's endpoint have in common.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_chassis::tasks::Tasks;
use d7y_origin::StreamedBody;
use d7y_types::ByteRange;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use http::header::{
    ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, IF_RANGE, LAST_MODIFIED, RANGE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::OwnedSemaphorePermit;

use crate::endpoints::escaped::escaping;
use crate::endpoints::tunnel::Silence;

/// For the head of a request, and so for a connection that is idle.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// A client that sends or takes nothing for this long, or whose machine does not answer, is cut off: others wait for its place.
pub const STALLED_SECONDS: u32 = 120;
/// For the rest of an upload that was refused.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(10);
/// Of the head of a request. Also, no further part of a body is read while this much waits for the client.
pub const BUFFER_BYTES: usize = 64 << 10;

pub type WebAnswer = Response<StreamedBody>;

/// A client's connection. Its place among those of the listener is free when all that was spawned for it has ended.
#[derive(Clone)]
pub struct Visit {
    pub tasks: Tasks,
    pub place: Arc<OwnedSemaphorePermit>,
    pub tunnel_idle: Duration,
}

impl Visit {
    /// For a tunnel that begins now.
    pub fn silence(&self) -> Silence {
        Silence::new(self.tunnel_idle)
    }

    pub fn spawn(&self, name: &'static str, work: impl Future<Output = io::Result<()>> + Send + 'static) {
        let (place, work) = (self.place.clone(), Box::pin(work));
        self.tasks.background(name, async move {
            if let Err(error) = work.await {
                tracing::debug!(%error, "{name} ended");
            }
            drop(place);
        });
    }
}

pub async fn serve_http1(
    client: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    service: impl Service<Request<Incoming>, Response = WebAnswer, Error = Infallible, Future: Unpin> + Unpin,
) -> io::Result<()> {
    let mut server = http1::Builder::new();
    server
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(BUFFER_BYTES)
        .preserve_header_case(true);
    let mut served = server.serve_connection(TokioIo::new(escaping(client)), service).with_upgrades();
    (&mut served).await.map_err(io::Error::other)?;
    // Closing with unread input resets the connection, and a client that is still sending loses the response (RFC 9112, section 9.6).
    if let Some(mut rest) = served.into_parts().map(|parts| parts.io.into_inner()) {
        tokio::time::timeout(LINGER_TIMEOUT, tokio::io::copy(&mut rest, &mut tokio::io::sink())).await??;
    }
    Ok(())
}

pub fn whole(status: StatusCode, headers: HeaderMap, body: impl Into<Bytes>) -> WebAnswer {
    let body = Full::new(body.into()).map_err(|never: Infallible| match never {});
    let mut answer = Response::new(body.boxed_unsync());
    (*answer.status_mut(), *answer.headers_mut()) = (status, headers);
    answer
}

pub fn typed(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> WebAnswer {
    whole(status, HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))]), body)
}

pub fn json(status: StatusCode, body: &serde_json::Value) -> WebAnswer {
    typed(status, "application/json", body.to_string())
}

/// A body whose first bytes are here. Until then the client can still be told something else.
pub async fn begun(mut parts: BoxStream<'static, io::Result<Bytes>>) -> io::Result<StreamedBody> {
    let Some(first) = parts.try_next().await? else { return Ok(StreamedBody::default()) };
    Ok(StreamBody::new(stream::iter([Ok(first)]).chain(parts).map_ok(Frame::data)).boxed_unsync())
}

/// The head of the answer for a file that has these headers and this size, and the bytes that belong into its body (RFC 9110,
/// section 14). Several ranges, or one of another version, are answered with the whole.
pub fn ranged(asked: &HeaderMap, mut headers: HeaderMap, size: u64) -> (WebAnswer, ByteRange) {
    let is_current = |version: &HeaderValue| {
        !version.as_bytes().starts_with(b"W/")
            && [ETAG, LAST_MODIFIED].iter().any(|name| headers.get(name) == Some(version))
    };
    let wanted = text(asked, RANGE).filter(|wanted| wanted.starts_with("bytes=") && !wanted.contains(','));
    let wanted = wanted.filter(|_| asked.get(IF_RANGE).is_none_or(is_current));
    headers.remove(CONTENT_RANGE);
    let (status, range) = match wanted.map(|wanted| part_of(wanted, size)) {
        None => (StatusCode::OK, ByteRange::new(0, size)),
        Some(Some(part)) => {
            headers.insert(CONTENT_RANGE, value(format!("bytes {}-{}/{size}", part.offset, part.end() - 1)));
            (StatusCode::PARTIAL_CONTENT, part)
        }
        Some(None) => {
            headers.insert(CONTENT_RANGE, value(format!("bytes */{size}")));
            (StatusCode::RANGE_NOT_SATISFIABLE, ByteRange::new(0, 0))
        }
    };
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(CONTENT_LENGTH, range.length.into());
    (whole(status, headers, Bytes::new()), range)
}

/// One range of bytes (RFC 9110, section 14.2); nothing where there is none of it, or more than one is asked for.
pub fn part_of(wanted: &str, size: u64) -> Option<ByteRange> {
    let (first, last) = wanted.strip_prefix("bytes=")?.split_once('-')?;
    // Any number of digits (section 14.1.1).
    let position = |digits: &str| {
        digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().unwrap_or(u64::MAX))
    };
    let range = match (first.trim(), last.trim()) {
        ("", "") => return None,
        (first, "") => position(first)?..size,
        ("", length) => size.saturating_sub(position(length)?)..size,
        (first, last) => position(first)?..position(last)?.min(size.checked_sub(1)?) + 1,
    };
    (range.start < range.end).then(|| ByteRange::new(range.start, range.end - range.start))
}

/// A copy of the headers for a cache, unless they are too long. Each original value would keep its connection's whole buffer alive.
pub fn cached(headers: &HeaderMap, most_bytes: usize) -> Option<HeaderMap> {
    let bytes: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    let copy = |(name, value): (&HeaderName, &HeaderValue)| {
        Some((name.clone(), HeaderValue::from_bytes(value.as_bytes()).ok()?))
    };
    (bytes <= most_bytes).then(|| headers.iter().filter_map(copy).collect())
}

pub fn text(headers: &HeaderMap, name: impl http::header::AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// The members of a header that is a list (RFC 9110, section 5.6.1), in lower case.
pub fn list(headers: &HeaderMap, name: HeaderName) -> Vec<String> {
    let members =
        headers.get_all(name).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let members = members.map(|member| String::from_utf8_lossy(member).trim().to_ascii_lowercase());
    members.filter(|member| !member.is_empty()).collect()
}

pub fn value(of: impl ToString) -> HeaderValue {
    HeaderValue::from_bytes(of.to_string().as_bytes())
        .expect("digits, digests and our own words fit in a header")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_part_at_a_time() {
        let table = [
            ("bytes=0-0", Some((0, 1))),
            ("bytes=5-", Some((5, 95))),
            ("bytes=90-200", Some((90, 10))),
            ("bytes=-10", Some((90, 10))),
            ("bytes=-200", Some((0, 100))),
            ("bytes=100-", None),
            ("bytes=9-8", None),
            ("bytes=0-1,5-6", None),
            ("bytes=-0", None),
            ("items=0-1", None),
        ];
        for (wanted, expected) in table {
            let found = part_of(wanted, 100).map(|range| (range.offset, range.length));
            assert_eq!(found, expected, "{wanted}");
        }
        assert_eq!(part_of("bytes=0-", 0), None);
    }

    /// RFC 9110, section 14.1.1: positions are digits, and any number of them.
    #[test]
    fn a_position_is_digits_however_many() {
        let huge = "9".repeat(30);
        for (wanted, expected) in [
            (format!("bytes=90-{}", u64::MAX), Some((90, 10))),
            (format!("bytes=90-{huge}"), Some((90, 10))),
            (format!("bytes=-{huge}"), Some((0, 100))),
            (format!("bytes={huge}-"), None),
            (format!("bytes={}5-6", "0".repeat(30)), Some((5, 2))),
            (format!("bytes=0-{huge},5-6"), None),
            ("bytes=+5-6".into(), None),
            ("bytes=--5".into(), None),
            ("bytes=0x5-".into(), None),
            ("bytes=-".into(), None),
        ] {
            assert_eq!(part_of(&wanted, 100).map(|range| (range.offset, range.length)), expected, "{wanted}");
        }
    }

    /// RFC 9110, sections 13.1.5, 14.2 and 14.4.
    #[test]
    fn a_part_is_given_only_of_the_version_that_the_client_has() {
        let (modified, later) = ("Thu, 01 Jan 2015 00:00:00 GMT", "Thu, 01 Jan 2015 00:00:01 GMT");
        let (all, part) = ((200, None, 100), (206, Some("bytes 90-99/100"), 10));
        for (tag, range, if_range, expected) in [
            ("\"1\"", "bytes=90-", None, part),
            ("\"1\"", "bytes=90-", Some("\"1\""), part),
            ("\"1\"", "bytes=90-", Some(modified), part),
            ("\"1\"", "bytes=90-", Some(later), all),
            ("\"1\"", "bytes=90-", Some("1"), all),
            ("W/\"1\"", "bytes=90-", Some("\"1\""), all),
            ("W/\"1\"", "bytes=90-", Some("W/\"1\""), all),
            ("\"1\"", "bytes=0-", None, (206, Some("bytes 0-99/100"), 100)),
            ("\"1\"", "bytes=100-", None, (416, Some("bytes */100"), 0)),
            ("\"1\"", "bytes=100-", Some("\"0\""), all),
            ("\"1\"", "bytes=0-1,5-6", None, all),
            ("\"1\"", "items=0-1", None, all),
        ] {
            let mut asked = HeaderMap::from_iter([(RANGE, value(range))]);
            asked.extend(if_range.map(|version| (IF_RANGE, value(version))));
            // The origin was asked for one byte.
            let said = [
                (ETAG, tag),
                (LAST_MODIFIED, modified),
                (CONTENT_RANGE, "bytes 0-0/100"),
                (CONTENT_LENGTH, "1"),
            ];
            let (answer, bytes) =
                ranged(&asked, HeaderMap::from_iter(said.map(|(name, text)| (name, value(text)))), 100);
            let found = (answer.status().as_u16(), text(answer.headers(), CONTENT_RANGE), bytes.length);
            assert_eq!(found, expected, "{range} if {if_range:?} of {tag}");
            assert_eq!(answer.headers()[CONTENT_LENGTH], bytes.length.to_string());
        }
    }
}
