//! A property test: for generated origins and callers, d7y returns what a direct request returns, or fails.
//!
//! All bodies have one length, and validators are as weak as RFC 9110 and RFC 9111 allow. `D7Y_SEED` selects other origins.

use std::sync::Arc;

use d7y_types::Ids;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::{OLD, chunked, cut_off, on_loopback};
use crate::endpoints::scripted::{Message, Scripted};
use crate::endpoints::site::Site;
use crate::rig::Peer;

const ORIGINS: u64 = 48;
/// The origin refuses the last one.
const REQUESTS: usize = 5;
const AT_ONCE: usize = 4;
/// Three pieces, so that half of a response leaves one in the store.
const BYTES: usize = 150_000;
const CALLERS: [&str; 4] = ["", "Authorization: a", "Authorization: b", "X-Api-Key: c"];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Validator {
    StrongTag,
    Date,
    WeakTag,
    WeakTagAndFixedDate,
    Nothing,
    /// Each GET makes new content.
    Generated,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Redirect {
    Nowhere,
    /// To a path for each generation. All of them have the same validators.
    Release,
    /// The same with the generation in the query.
    ReleaseByQuery,
    /// To two servers in turn, each with its own ETag.
    Mirrors,
    Signed,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Audience {
    Everyone,
    /// Each caller has other content, under other ETags and without `Vary`.
    EachCaller,
    /// The same under the same ETags, with `Vary`.
    EachCallerByVary,
    SignInPage,
    Unauthorized,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Cut,
    Change,
    CutThenChange,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Client {
    Get(&'static str),
    GetWithDigest,
    GetWithoutPeer,
    Proxy,
}

#[derive(Debug)]
struct Model {
    seed: u64,
    validator: Validator,
    redirect: Redirect,
    audience: Audience,
    cache_control: &'static str,
    has_length: bool,
    has_ranges: bool,
    generation: usize,
    redirects: usize,
    /// Of the next GET.
    fault: Option<Fault>,
    /// The status of every response after the file is withdrawn.
    refusal: Option<&'static str>,
}

fn pick<T: Copy>(random: &Ids, choices: &[T]) -> T {
    choices[(random.request().raw() % choices.len() as u64) as usize]
}

impl Model {
    fn new(seed: u64, random: &Ids) -> Self {
        use {Audience::*, Redirect::*, Validator::*};
        let validators =
            [StrongTag, StrongTag, StrongTag, Date, WeakTag, WeakTagAndFixedDate, Nothing, Generated];
        Self {
            seed,
            validator: pick(random, &validators),
            redirect: pick(random, &[Nowhere, Nowhere, Release, ReleaseByQuery, Mirrors, Signed]),
            audience: pick(
                random,
                &[Everyone, Everyone, EachCaller, EachCallerByVary, SignInPage, Unauthorized],
            ),
            cache_control: pick(random, &["no-cache", "no-cache", "public", "public", "private", "no-store"]),
            has_length: pick(random, &[true, true, true, false]),
            has_ranges: pick(random, &[true, true, false]),
            generation: 0,
            redirects: 0,
            fault: None,
            refusal: None,
        }
    }

    /// What a direct request of this caller returns; nothing where it is refused.
    fn body(&self, caller: usize, generation: usize) -> Option<Vec<u8>> {
        let variant = match (self.audience, caller) {
            _ if self.refusal.is_some() => return None,
            (Audience::Unauthorized, 0) => return None,
            (Audience::SignInPage, 0) => return Some(vec![b' '; BYTES]),
            (Audience::EachCaller | Audience::EachCallerByVary, _) => caller,
            _ => 0,
        };
        let line = format!("origin {} caller {variant} generation {generation}\n", self.seed);
        Some(line.repeat(BYTES / line.len() + 1).as_bytes()[..BYTES].to_vec())
    }

    fn answer(&mut self, request: &Message) -> Message {
        let sends = |line: &&str| {
            line.split_once(": ").is_some_and(|(name, value)| request.header(name) == Some(value))
        };
        let caller = CALLERS.iter().position(sends).unwrap_or(0);
        let is_download = request.method() == "GET" && request.header("range") != Some("bytes=0-0");
        match (self.body(caller, 0), self.audience, caller) {
            (None, ..) => return Message::new(self.refusal.unwrap_or("401"), ""),
            (Some(page), Audience::SignInPage, 0) => return chunked(Message::new("200", page), false),
            _ => {}
        }
        if request.path() == "/file.bin"
            && let Some(target) = self.target()
        {
            return Message::new(&format!("302\nLocation: {target}"), "");
        }
        let fault = self.fault.take_if(|_| is_download);
        if fault == Some(Fault::Change) || (is_download && self.validator == Validator::Generated) {
            self.generation += 1;
        }
        let release =
            ["/release/", "/release?v="].iter().find_map(|start| request.target().strip_prefix(start));
        let release = release.map(|number| number.parse().unwrap());
        let generation = release.unwrap_or(self.generation);
        let headers = self.headers(request.path(), caller, if release.is_some() { 0 } else { generation });
        let body = self.body(caller, generation).unwrap();
        let response = match self.has_ranges {
            true => request.file(&headers, &body),
            false => Message::new(&format!("200\n{headers}"), body),
        };
        self.generation += usize::from(fault == Some(Fault::CutThenChange));
        match (self.has_length, matches!(fault, Some(Fault::Cut | Fault::CutThenChange))) {
            (false, cut) => chunked(response, cut),
            (true, true) => cut_off(response),
            (true, false) => response,
        }
    }

    fn target(&mut self) -> Option<String> {
        self.redirects += 1;
        match self.redirect {
            Redirect::Nowhere => None,
            Redirect::Release => Some(format!("/release/{}", self.generation)),
            Redirect::ReleaseByQuery => Some(format!("/release?v={}", self.generation)),
            Redirect::Mirrors => Some(format!("/mirror{}/file.bin", self.redirects % 2)),
            Redirect::Signed => Some(format!("/store/file.bin?Expires=1&Signature={}", self.redirects)),
        }
    }

    fn headers(&self, path: &str, caller: usize, generation: usize) -> String {
        let mirror = path.starts_with("/mirror1");
        let tag = format!(
            "\"{generation}-{mirror}-{}\"",
            if self.audience == Audience::EachCaller { caller } else { 0 }
        );
        let validator = match self.validator {
            Validator::StrongTag => format!("\nETag: {tag}"),
            Validator::Date => format!("\nLast-Modified: Mon, 01 Jun 2020 10:{generation:02}:00 GMT"),
            Validator::WeakTag => "\nETag: W/\"1\"".to_owned(),
            Validator::WeakTagAndFixedDate => format!("\nETag: W/{tag}\n{OLD}"),
            Validator::Nothing | Validator::Generated => String::new(),
        };
        let vary =
            if self.audience == Audience::EachCallerByVary { "\nVary: Authorization, X-Api-Key" } else { "" };
        format!("Cache-Control: {}{validator}{vary}", self.cache_control)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn d7y_returns_what_a_direct_request_returns_or_fails() {
    let first: u64 = std::env::var("D7Y_SEED").map_or(0, |seed| seed.parse().unwrap());
    let site = Site::start().await;
    let [_seed, one, _two] = site.swarm(on_loopback).await;
    stream::iter(first..first + ORIGINS).for_each_concurrent(AT_ONCE, |seed| check(&site, &one, seed)).await;
}

async fn check(site: &Site, proxy: &Peer, seed: u64) {
    let random = Ids::new(seed);
    let model = Arc::new(Mutex::new(Model::new(seed, &random)));
    let answering = model.clone();
    let origin = Scripted::start(move |request| answering.lock().answer(request));
    let mut history = Vec::new();
    for request in 1..=REQUESTS {
        let caller = pick(&random, &[0, 0, 1, 2, 3]);
        let (one, two) = (Client::Get("one"), Client::Get("two"));
        let client =
            pick(&random, &[one, one, two, Client::GetWithDigest, Client::GetWithoutPeer, Client::Proxy]);
        let fault = pick(
            &random,
            &[None, None, None, Some(Fault::Cut), Some(Fault::Change), Some(Fault::CutThenChange)],
        );
        let (before, current) = {
            let mut model = model.lock();
            model.generation += pick(&random, &[0, 0, 1]);
            model.fault = fault;
            model.refusal =
                (request == REQUESTS).then(|| pick(&random, &["400", "402", "403", "410", "451"]));
            (model.generation, model.body(caller, model.generation))
        };
        history.push((client, CALLERS[caller], fault, before));
        let header = if caller == 0 { String::new() } else { format!("-H '{}'", CALLERS[caller]) };
        let digest = hex::encode(Sha256::digest(current.as_deref().unwrap_or_default()));
        let command = match client {
            Client::Get(node) => format!("d7y get --peer {node}.yaml"),
            Client::GetWithDigest => format!("d7y get --peer two.yaml --digest sha256:{digest}"),
            Client::GetWithoutPeer => "d7y get --peer one.yaml -e none.sock".to_owned(),
            Client::Proxy => "curl -fsSL".to_owned(),
        };
        let (url, out) = (format!("http://{}/file.bin", origin.address), format!("got{seed}"));
        let script = format!("rm -f {out}; {command} {header} {url} -o {out} 2>&1 || rm -f {out}");
        let said = site.sh((client == Client::Proxy).then_some(proxy), &script).await;
        let model = model.lock();
        let context = format!("D7Y_SEED={seed}: {model:?}\n{history:?}\n{said}");
        match std::fs::read(site.path(&out)) {
            Ok(got) => {
                let is_it = |generation| model.body(caller, generation).as_ref() == Some(&got);
                assert!((before..=model.generation).any(is_it), "wrong bytes; {context}");
            }
            Err(_) => {
                let may_miss_digest = client == Client::GetWithDigest
                    && (model.validator == Validator::Generated || model.redirect == Redirect::Mirrors);
                // A peer remembers a task's failure for a while.
                let has_had_fault = history.iter().any(|(_, _, fault, _)| fault.is_some());
                assert!(
                    current.is_none() || has_had_fault || may_miss_digest,
                    "no reason to fail; {context}"
                );
            }
        }
    }
}
