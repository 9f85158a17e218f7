//! The rules of a shared cache (RFC 9111), for a cache that downloads without the client's headers.
//!
//! The origin is asked for the head of the file as a seed will ask for its body: as nobody. So the swarm holds only what anybody gets
//! who knows the URL. If the client sends a header that could select other content, the origin has to show the same version for that too.
//! A head is used again for as long as the origin says, and never by a guess.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use d7y_origin::{
    FileAccess, Forwarder, SignedUrl, is_same_for_both, is_small_and_dated, serves_ranges, version_of,
    with_samples,
};
use d7y_peer_engine::bounded::Lru;
use d7y_types::{FileRef, FileVersion};
use http::header::{
    ACCEPT, AGE, AUTHORIZATION, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, COOKIE, IF_MATCH,
    IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_UNMODIFIED_SINCE, LAST_MODIFIED, PRAGMA, RANGE, SET_COOKIE,
    TRANSFER_ENCODING, UPGRADE, VARY,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_cache_semantics::{CacheOptions, CachePolicy};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::rules::{Shared, Target};
use crate::endpoints::gateway::{Bypass, Offer, end_to_end};
use crate::endpoints::web;

const MAX_HEADS: usize = 2048;
/// A longer head is no file's.
const MAX_HEAD_BYTES: usize = 8 << 10;
/// Answers to a HEAD of a URL that is signed for GET. A URL that does not implement HEAD (405, 501) is passed on without a GET of one
/// byte, because it may be valid for one GET.
const NO_HEAD: [u16; 2] = [400, 403];
/// Request headers that every client sends, or that are about the transfer. Any other one may be a credential or select content.
const NEUTRAL: [&str; 10] = [
    "accept-encoding",
    "cache-control",
    "content-length",
    "host",
    "if-range",
    "pragma",
    "range",
    "user-agent",
    "via",
    "want-digest",
];

pub struct Sharing {
    forwarder: Arc<Forwarder>,
    /// By the hash of the whole URL.
    heads: Mutex<Lru<blake3::Hash, Arc<Head>, MAX_HEADS>>,
}

/// The origin's word on a file that may be shared.
pub struct Head {
    version: FileVersion,
    /// The version with the hash of the file's samples, once a request has needed it.
    sampled: OnceCell<FileVersion>,
    serves_ranges: bool,
    headers: HeaderMap,
    came: Instant,
    fresh_for: Duration,
}

impl Sharing {
    pub fn new(forwarder: Arc<Forwarder>) -> Self {
        Self { forwarder, heads: Mutex::default() }
    }

    /// The version of a file that answers a GET with these headers.
    pub async fn offer(&self, target: &Target, shared: Shared, asked: &HeaderMap) -> Result<Offer, Bypass> {
        let Shared { file, is_immutable, priority, is_prefetched } = shared;
        is_anybodys(asked)?;
        let has_wishes = asked.contains_key(CACHE_CONTROL) || asked.contains_key(PRAGMA);
        let known = self.heads.lock().get(&key(target)).cloned();
        let head = match known.filter(|head| !has_wishes && head.came.elapsed() < head.fresh_for) {
            Some(head) => head,
            None => {
                self.forget(target);
                let head = Arc::new(self.ask(target, HeaderMap::new()).await?);
                // A date that is too recent to identify a version will be old enough soon.
                let is_unsettled =
                    !is_immutable && !head.version.is_named() && head.headers.contains_key(LAST_MODIFIED);
                // A signature ends when it says, whatever is said of the content.
                if !head.fresh_for.is_zero()
                    && !is_unsettled
                    && FileRef::ignorable(&file.url, &file.ignored_parameters).is_empty()
                {
                    self.heads.lock().put(key(target), head.clone());
                }
                head
            }
        };
        head.suits(asked)?;
        let has_version = head.version.is_named() && !is_small_and_dated(&head.version);
        Bypass::first_of([("no-version", !is_immutable && !has_version)])?;
        let selecting = selecting(asked);
        if !selecting.is_empty() {
            let own = self.ask(target, selecting).await?;
            own.suits(asked)?;
            let is_same = is_same_for_both(&own.version, &head.version)
                || (is_immutable && own.version == head.version);
            Bypass::first_of([("varies", !is_same)])?;
        }
        let mut file = FileRef { version: head.version.clone(), ..file };
        if !is_immutable {
            let sample = || self.sampled(target, &file, head.serves_ranges);
            file.version = head.sampled.get_or_try_init(sample).await?.clone();
        }
        let mut headers = head.headers.clone();
        let age: u64 = web::text(&headers, AGE).and_then(|age| age.parse().ok()).unwrap_or_default();
        headers.insert(AGE, age.saturating_add(head.came.elapsed().as_secs()).into());
        Ok(Offer { file, access: FileAccess::of_stranger(), headers, priority, is_prefetched, renewal: None })
    }

    /// RFC 9111, section 4.4.
    pub fn forget(&self, target: &Target) {
        self.heads.lock().pop(&key(target));
    }

    async fn sampled(
        &self,
        target: &Target,
        file: &FileRef,
        serves_ranges: bool,
    ) -> Result<FileVersion, Bypass> {
        let url = SignedUrl::new(target.url.to_string(), None);
        let direct = self
            .forwarder
            .direct(file.clone(), FileAccess::of_stranger(), url)
            .map_err(|_| Bypass("failed"))?;
        Box::pin(with_samples(file.version.clone(), serves_ranges, |range| direct.part(range)))
            .await
            .map_err(|_| Bypass("failed"))
    }

    async fn ask(&self, target: &Target, mut headers: HeaderMap) -> Result<Head, Bypass> {
        let ask = async |method, headers| {
            let answer = self.forwarder.ask(method, target.url.as_str(), headers).await;
            answer.map(|answer| answer.into_parts().0).map_err(|_| Bypass("failed"))
        };
        // A signature is for one method, and one for HEAD is not to open the body.
        if target.url.query().is_none() {
            let answer = ask(Method::HEAD, headers.clone()).await?;
            if !NO_HEAD.contains(&answer.status.as_u16()) {
                return Head::of(answer.status, answer.headers);
            }
        }
        headers.insert(RANGE, HeaderValue::from_static("bytes=0-0"));
        let answer = ask(Method::GET, headers).await?;
        Head::of(answer.status, answer.headers)
    }
}

impl Head {
    pub fn of(status: StatusCode, mut headers: HeaderMap) -> Result<Self, Bypass> {
        end_to_end(&mut headers);
        let (version, now) = (version_of(status, &headers), SystemTime::now());
        let (policy, serves_ranges) = (policy(&headers, now), serves_ranges(status, &headers));
        Bypass::first_of([
            ("status", ![StatusCode::OK, StatusCode::PARTIAL_CONTENT].contains(&status)),
            ("private", !policy.is_storable() || headers.contains_key(SET_COOKIE)),
            ("varies", headers.contains_key(CONTENT_ENCODING)),
            ("no-length", version.bytes.is_none()),
        ])?;
        // They are of one message's body, which ours need not be.
        headers.remove("content-md5");
        headers.remove("content-digest");
        let headers = web::cached(&headers, MAX_HEAD_BYTES).ok_or(Bypass("status"))?;
        Ok(Self {
            version,
            sampled: OnceCell::new(),
            serves_ranges,
            headers,
            came: Instant::now(),
            fresh_for: policy.time_to_live(now),
        })
    }

    /// The origin would have chosen the same for a request with these headers (RFC 9111, section 4.1).
    pub fn suits(&self, asked: &HeaderMap) -> Result<(), Bypass> {
        let differs = |name: &String| match name.as_str() {
            "*" | "user-agent" => true,
            // Everybody takes a file as it is.
            "accept-encoding" => false,
            "accept" => asked.get_all(name).iter().any(|kinds| kinds != "*/*"),
            _ => asked.contains_key(name),
        };
        Bypass::first_of([("varies", web::list(&self.headers, VARY).iter().any(differs))])
    }
}

/// The client's headers that could make the origin choose other content.
fn selecting(asked: &HeaderMap) -> HeaderMap {
    let mut headers = asked.clone();
    end_to_end(&mut headers);
    for name in NEUTRAL {
        headers.remove(name);
    }
    if web::list(&headers, ACCEPT) == ["*/*"] {
        headers.remove(ACCEPT);
    }
    headers
}

fn is_anybodys(asked: &HeaderMap) -> Result<(), Bypass> {
    let has = |names: &[_]| names.iter().any(|name| asked.contains_key::<&http::HeaderName>(name));
    Bypass::first_of([
        (
            "private",
            has(&[AUTHORIZATION, COOKIE]) || web::list(asked, CACHE_CONTROL).contains(&"no-store".into()),
        ),
        (
            "method",
            has(&[UPGRADE, TRANSFER_ENCODING])
                || asked.get(CONTENT_LENGTH).is_some_and(|length| length != "0"),
        ),
        ("conditional", has(&[IF_MATCH, IF_NONE_MATCH, IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE])),
        ("ranges", web::list(asked, RANGE).len() > 1),
    ])
}

fn policy(headers: &HeaderMap, now: SystemTime) -> CachePolicy {
    let mut answer = Response::new(());
    *answer.headers_mut() = headers.clone();
    // The crate reads directives in lower case and in ASCII only.
    if headers.contains_key(CACHE_CONTROL) {
        let directives = web::list(headers, CACHE_CONTROL).join(",");
        let directives = directives.parse().ok().filter(|_| directives.is_ascii());
        answer
            .headers_mut()
            .insert(CACHE_CONTROL, directives.unwrap_or(HeaderValue::from_static("no-store")));
    }
    let options = CacheOptions {
        cache_heuristic: 0.0,
        immutable_min_time_to_live: Duration::ZERO,
        ..CacheOptions::default()
    };
    CachePolicy::new_options(&Request::new(()), &answer, now, options)
}

fn key(target: &Target) -> blake3::Hash {
    blake3::hash(target.url.as_str().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &str) -> HeaderMap {
        let pairs = lines.split('|').filter_map(|line| line.split_once(": "));
        pairs.map(|(name, value)| (name.parse().unwrap(), value.as_bytes().try_into().unwrap())).collect()
    }

    /// The request, the answer, and for how many seconds the origin is not asked again.
    #[test]
    fn nothing_is_shared_that_rfc_9111_keeps_from_a_shared_cache() {
        let dates = "date: Thu, 24 Dec 2026 10:00:00 GMT|expires: Thu, 24 Dec 2026 10:01:00 GMT";
        for (asked, answered, expected) in [
            ("", "last-modified: Thu, 01 Jan 2015 00:00:00 GMT", Ok(0)),
            ("", "cache-control: max-age=60|age: 20", Ok(40)),
            ("", "cache-control: max-age=60|age: 18446744073709551615", Ok(0)),
            ("", "cache-control: max-age=60, s-maxage=5", Ok(5)),
            ("", "cache-control: max-age=60|cache-control: No-Cache", Ok(0)),
            ("", dates, Ok(60)),
            ("", "expires: 0", Ok(0)),
            ("", "cache-control: PRIVATE, max-age=60", Err("private")),
            ("", "cache-control: no-store", Err("private")),
            ("", "cache-control: private, é", Err("private")),
            ("", "cache-control: public|set-cookie: a=b", Err("private")),
            ("authorization: Bearer a", "cache-control: public", Err("private")),
            ("cookie: a=b", "", Err("private")),
            ("cache-control: No-Store", "", Err("private")),
            ("accept: */*|accept-encoding: gzip", "vary: Accept, Accept-Encoding|vary: Origin", Ok(0)),
            ("accept: application/json", "vary: Accept", Err("varies")),
            ("x-tenant: a", "vary: X-Tenant", Err("varies")),
            ("", "vary: origin, *", Err("varies")),
            ("", "vary: User-Agent", Err("varies")),
            ("", "content-encoding: gzip", Err("varies")),
            ("", "transfer-encoding: chunked", Err("no-length")),
            ("if-none-match: \"1\"", "", Err("conditional")),
            ("range: bytes=0-5,1-6", "", Err("ranges")),
            ("content-length: 4", "", Err("method")),
            ("upgrade: websocket", "", Err("method")),
        ] {
            let assess = || {
                is_anybodys(&headers(asked))?;
                let head =
                    Head::of(StatusCode::OK, headers(&format!("etag: \"1\"|content-length: 9|{answered}")))?;
                head.suits(&headers(asked)).map(|()| head.fresh_for.as_secs())
            };
            assert_eq!(assess(), expected.map_err(Bypass), "{asked} -> {answered}");
        }
    }
}
