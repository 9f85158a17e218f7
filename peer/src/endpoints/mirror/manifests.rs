//! The manifests that registries have given, and what their tags last stood for. They save repeated GETs, and are served while a registry is away.
//!
//! Kept in memory, by repository. Who may have them is for `admission` to say.

use std::time::{Duration, Instant};

use bytes::Bytes;
use d7y_origin::PassedOn;
use d7y_peer_engine::bounded::Lru;
use d7y_types::Sha256Digest;
use http::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, Method};
use parking_lot::Mutex;

use super::CONTENT_DIGEST;
use super::admission::Client;
use crate::endpoints::web;

/// Tags and digests; an image of several platforms takes three.
const MAX_NAMES: usize = 4096;
/// Of all bodies; one has a few KiB as a rule.
const MAX_BYTES: usize = 32 << 20;
/// Of a tag (distribution specification, "Pulling manifests"), and of a media type (RFC 6838, section 4.2).
const MAX_WORD_BYTES: usize = 255;
/// After this time a registry that did not answer a HEAD is tried with one again. The fault may have been temporary, and GETs count as pulls.
const LACK_OF_HEAD_STANDS: Duration = Duration::from_secs(3600);

/// The source of a config that a client is about to request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ConfigSource {
    Registry,
    /// Its manifest was a kept one.
    Kept,
}

#[derive(Default)]
pub struct Manifests(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    /// By registry, repository, and tag or digest. A body lies under its digest alone, so that a tag ends with what it stands for.
    by_name: Lru<(String, String, String), Manifest, MAX_NAMES>,
    bytes: usize,
    /// The registries that answered a GET but not the HEAD before it, and when.
    without_head: Lru<String, Instant, MAX_NAMES>,
}

#[derive(Debug, Clone)]
pub struct Manifest {
    pub digest: Sha256Digest,
    pub media_type: String,
    pub length: u64,
    /// Has that digest. `None` where only a HEAD has passed.
    pub body: Option<Bytes>,
    /// The time of the registry's answer.
    pub given: Instant,
}

impl Manifests {
    /// True when a HEAD at the client's registry would only add to the GET.
    pub fn lacks_head(&self, client: &Client) -> bool {
        self.0.lock().without_head.get(&client.registry).is_some_and(|at| at.elapsed() < LACK_OF_HEAD_STANDS)
    }

    pub fn note_lack_of_head(&self, client: &Client) {
        self.0.lock().without_head.put(client.registry.clone(), Instant::now());
    }

    /// Takes the registry's 200 to a GET or HEAD of `name`. One that cannot be kept still ends what was known of a tag.
    pub fn keep(&self, client: &Client, name: &str, method: &Method, answer: &PassedOn) {
        let is_tag = !name.contains(':');
        let manifest = Manifest::of(method, answer).filter(|manifest| {
            name.len() <= MAX_WORD_BYTES && (is_tag || name == manifest.digest.to_string())
        });
        let mut kept = self.0.lock();
        match manifest {
            Some(manifest) => {
                if is_tag {
                    kept.put(key(client, name), Manifest { body: None, ..manifest.clone() });
                }
                let by_digest = key(client, &manifest.digest.to_string());
                if manifest.body.is_some() || kept.by_name.get(&by_digest).is_none() {
                    kept.put(by_digest, manifest);
                }
            }
            None if is_tag => kept.remove(&key(client, name)),
            None => {}
        }
    }

    pub fn forget(&self, client: &Client, name: &str) {
        self.0.lock().remove(&key(client, name));
    }

    /// The manifest that answers this request: of a type that the client takes, and with its body unless a HEAD asks.
    pub fn find(&self, client: &Client, name: &str, method: &Method, asked: &HeaderMap) -> Option<Manifest> {
        let mut kept = self.0.lock();
        let Manifest { digest, given, .. } = *kept.by_name.get(&key(client, name))?;
        let manifest = kept.by_name.get(&key(client, &digest.to_string()))?;
        let is_whole = manifest.body.is_some() || method == Method::HEAD;
        (is_whole && accepts(asked, &manifest.media_type)).then(|| Manifest { given, ..manifest.clone() })
    }
}

impl Kept {
    fn put(&mut self, key: (String, String, String), manifest: Manifest) {
        self.bytes += manifest.bytes();
        self.bytes -= self.by_name.push(key, manifest).map_or(0, |(_, gone)| gone.bytes());
        while self.bytes > MAX_BYTES
            && let Some((_, oldest)) = self.by_name.pop_lru()
        {
            self.bytes -= oldest.bytes();
        }
    }

    fn remove(&mut self, key: &(String, String, String)) {
        self.bytes -= self.by_name.pop(key).map_or(0, |gone| gone.bytes());
    }
}

impl Manifest {
    /// `None` for what is no manifest, such as a page for logging in, or has another digest than the registry says.
    fn of(method: &Method, answer: &PassedOn) -> Option<Self> {
        let media_type = web::text(&answer.headers, CONTENT_TYPE)?.split(';').next()?.trim();
        if !media_type.ends_with("json") || media_type.len() > MAX_WORD_BYTES {
            return None;
        }
        let said =
            web::text(&answer.headers, CONTENT_DIGEST).map(str::parse::<Sha256Digest>).transpose().ok()?;
        let (digest, length, body) = if method == Method::HEAD {
            (said?, web::text(&answer.headers, CONTENT_LENGTH)?.parse().ok()?, None)
        } else {
            let body = Bytes::copy_from_slice(&answer.body);
            (Sha256Digest::of(&body), body.len() as u64, Some(body))
        };
        let (media_type, given) = (media_type.to_owned(), Instant::now());
        said.is_none_or(|said| said == digest).then_some(Self { digest, media_type, length, body, given })
    }

    fn bytes(&self) -> usize {
        self.body.as_ref().map_or(0, Bytes::len)
    }
}

fn key(client: &Client, name: &str) -> (String, String, String) {
    (client.registry.clone(), client.repository.clone(), name.to_owned())
}

/// RFC 9110, section 12.5.1, without weights.
pub fn accepts(asked: &HeaderMap, media_type: &str) -> bool {
    let ranges = web::list(asked, ACCEPT);
    let mut types = ranges.iter().filter_map(|range| range.split(';').next()).map(str::trim);
    ranges.is_empty() || types.any(|one| one == "*/*" || one.eq_ignore_ascii_case(media_type))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client() -> Client {
        Client { registry: "registry.example".into(), repository: "app".into(), authorization: None }
    }

    fn answer(media_type: &str, said: Option<&str>, body: &[u8]) -> PassedOn {
        let mut headers = HeaderMap::from_iter([(CONTENT_TYPE, web::value(media_type))]);
        headers.insert(CONTENT_LENGTH, body.len().into());
        headers.extend(said.map(|digest| (CONTENT_DIGEST, web::value(digest))));
        PassedOn { status: http::StatusCode::OK, headers, body: body.to_vec() }
    }

    fn digest(body: &[u8]) -> String {
        Sha256Digest::of(body).to_string()
    }

    #[test]
    fn a_name_stands_for_its_last_answer_or_for_nothing() {
        let (old, new, json) = (&*digest(b"old"), &*digest(b"new"), "a/b+json; charset=utf-8");
        // After `old` was given for tag 1: an answer, and then what a GET of that name finds, and whether a HEAD finds anything.
        for (method, name, answer_then, expected) in [
            (Method::GET, "1", answer(json, Some(new), b"new"), (Some("new"), true)),
            (Method::GET, "1", answer(json, None, b"new"), (Some("new"), true)),
            (Method::GET, "1", answer(json, Some(old), b"new"), (None, false)),
            (Method::GET, "1", answer("text/html", None, b"new"), (None, false)),
            (Method::HEAD, "1", answer(json, Some(old), b"old"), (Some("old"), true)),
            (Method::HEAD, "1", answer(json, Some(new), b"new"), (None, true)),
            (Method::HEAD, "1", answer(json, None, b"new"), (None, false)),
            (Method::GET, new, answer(json, None, b"new"), (Some("new"), true)),
            (Method::GET, new, answer(json, None, b"forged"), (None, false)),
            (Method::GET, old, answer(json, Some(old), b"forged"), (Some("old"), true)),
            (Method::GET, &*"1".repeat(256), answer(json, None, b"new"), (None, false)),
        ] {
            let manifests = Manifests::default();
            manifests.keep(&client(), "1", &Method::GET, &answer(json, Some(old), b"old"));
            manifests.keep(&client(), name, &method, &answer_then);
            let [get, head] = [Method::GET, Method::HEAD]
                .map(|method| manifests.find(&client(), name, &method, &HeaderMap::new()));
            let body = get.map(|found| String::from_utf8(found.body.unwrap().into()).unwrap());
            assert_eq!((body.as_deref(), head.is_some()), expected, "{method} {name}: {answer_then:?}");
        }
    }

    #[test]
    fn a_client_is_given_only_a_type_that_it_takes() {
        for (accept, expected) in [("a/c, A/b+json;q=0.5", true), ("a/c, */*", true), ("a/c+json", false)] {
            assert_eq!(accepts(&HeaderMap::from_iter([(ACCEPT, web::value(accept))]), "a/b+json"), expected);
        }
    }

    #[test]
    fn the_oldest_go_when_there_are_too_many_bytes_or_names() {
        let mut kept = Manifests::default().0.into_inner();
        let small = Manifest::of(&Method::GET, &answer("a/json", None, b"{}")).unwrap();
        let large = Manifest { body: Some(vec![0; MAX_BYTES / 4].into()), ..small.clone() };
        for name in ["1", "2", "3", "4", "5", "5"] {
            kept.put(key(&client(), name), large.clone());
        }
        assert_eq!((kept.by_name.len(), kept.bytes), (4, MAX_BYTES));
        assert!(!kept.by_name.contains(&key(&client(), "1")));
        (0..2 * MAX_NAMES).for_each(|name| kept.put(key(&client(), &name.to_string()), small.clone()));
        assert_eq!(kept.bytes, 2 * MAX_NAMES);
    }
}
