//! The table of answers, walked over HTTP: each answer once, and for ever, on the only host and on a mirror.

use d7y_origin::testing::{Access, Ending, FakeRegistry, Login, Turn};
use d7y_origin::{Answer, Origin, RegistryConfig, Speaker, TABLE, Verdict};
use d7y_types::LayerRef;

use crate::{config, content, kind, read};

const SIZE: usize = 100_000;
const ATTEMPTS: u32 = 5;
/// See `docs/reference/registry-responses.md`.
const FEW: usize = 3;

/// How a fake gives an answer; none for those that have tests of their own, named here.
fn turn(speaker: Speaker, answer: Answer) -> Option<Turn> {
    let status = |code| Some(Turn::Status(code, vec![("retry-after", "0".to_owned())], String::new()));
    let encoded = || Turn::Status(200, vec![("content-encoding", "br".to_owned())], "blob".to_owned());
    let of_body = speaker != Speaker::TokenService;
    match answer {
        Answer::LoginRefused => status(401),
        Answer::Forbidden => status(403),
        Answer::NotFound => status(404),
        Answer::RateLimited => status(429),
        Answer::RequestTimeout => status(408),
        Answer::ClientError => status(400),
        Answer::ServerError => status(503),
        Answer::OddStatus => status(204),
        Answer::NoToken => Some(Turn::Status(200, vec![], "{".to_owned())),
        Answer::WrongRange => of_body.then(|| Turn::ContentRange("bytes 5-9/100000".into())),
        Answer::Encoded => of_body.then(encoded),
        Answer::TooLong => of_body.then_some(Turn::Length(SIZE + 1)),
        Answer::Short => of_body.then_some(Turn::Cut(0)),
        Answer::RedirectLoop => (speaker == Speaker::Registry).then_some(Turn::RedirectToSelf),
        Answer::RedirectNowhere => of_body.then(|| Turn::status(307)),
        // access::a_403_to_what_was_good_has_the_file_read_again_at_once
        Answer::KeptRefused => None,
        // access::a_token_that_is_refused_at_once_is_made_anew_and_the_read_goes_on
        Answer::TokenRefused => None,
        // blobs::ranges_ignored_over_and_over_are_not_read_over_and_over
        Answer::IgnoresRange => None,
        // tls::https_is_not_left_for_http
        Answer::RedirectDowngrade | Answer::UnsafeRealm => None,
        // blobs::nobody_there, blobs::stalls, tls::cve_2025_59347_certificates_and_schemes
        Answer::Unreachable | Answer::Silent | Answer::Tls => None,
    }
}

/// A registry, the storage that it may redirect to, and a layer.
struct Site {
    speaker: Speaker,
    registry: FakeRegistry,
    storage: FakeRegistry,
    layer: LayerRef,
}

impl Site {
    async fn start(speaker: Speaker) -> Self {
        let access = match speaker {
            Speaker::TokenService => Access::Token { login: Login::Anybody, uses: 99 },
            _ => Access::Open,
        };
        let registry = FakeRegistry::start_with(access, Ending::Orderly).await;
        let storage = FakeRegistry::start().await;
        let layer = registry.add_blob("app", content(SIZE));
        storage.add_blob("app", content(SIZE));
        if speaker == Speaker::Storage {
            let url = format!("http://{}/v2/app/blobs/{}", storage.host(), layer.digest);
            registry.always(Turn::Redirect(url));
        }
        Self { speaker, registry, storage, layer }
    }

    fn once(&self, turn: Turn) {
        match self.speaker {
            Speaker::Registry => self.registry.then([turn]),
            Speaker::TokenService => self.registry.tokens_then([turn]),
            Speaker::Storage => self.storage.then([turn]),
        }
    }

    fn always(&self, turn: Turn) {
        match self.speaker {
            Speaker::Registry => self.registry.always(turn),
            Speaker::TokenService => self.registry.always_tokens(turn),
            Speaker::Storage => self.storage.always(turn),
        }
    }

    fn asked(&self) -> usize {
        match self.speaker {
            Speaker::Registry => self.registry.seen().len(),
            Speaker::TokenService => self.registry.seen().iter().filter(|seen| !seen.is_blob()).count(),
            Speaker::Storage => self.storage.seen().len(),
        }
    }
}

fn origin(mirror: Option<(&Site, &Site)>) -> Origin {
    let mut config = config();
    config.retry.attempts = ATTEMPTS.try_into().unwrap();
    if let Some((mirror, registry)) = mirror {
        let mirrors = vec![mirror.registry.host()];
        config.registries.push(RegistryConfig { mirrors, ..RegistryConfig::new(registry.registry.host()) });
    }
    Origin::new(config).unwrap()
}

async fn check(speaker: Speaker, answer: Answer, verdict: Verdict, turn: Turn) {
    let name = format!("{speaker:?} {answer:?} {verdict:?}");
    let site = Site::start(speaker).await;
    site.once(turn.clone());
    let (received, outcome) = read(&origin(None), &site.layer, 0).await;
    // A single redirect to the same URL is no loop, and is followed.
    let mends = verdict != Verdict::NextHost || answer == Answer::RedirectLoop;
    assert_eq!(outcome.is_ok(), mends, "{name}, once: {outcome:?}");
    assert!(!mends || received == content(SIZE), "{name}, once");

    let site = Site::start(speaker).await;
    site.always(turn.clone());
    let (_, outcome) = read(&origin(None), &site.layer, 0).await;
    assert!(outcome.is_err(), "{name}, always");
    let attempts = match verdict {
        Verdict::Again => ATTEMPTS as usize,
        Verdict::Renew | Verdict::Resolve => FEW,
        Verdict::NextHost => 1,
    };
    let hops = if answer == Answer::RedirectLoop { 2 } else { 1 };
    assert_eq!(site.asked(), attempts * hops, "{name}, always: {}", kind(&outcome));

    let (mirror, site) = (Site::start(speaker).await, Site::start(speaker).await);
    mirror.always(turn);
    let (received, outcome) = read(&origin(Some((&mirror, &site))), &site.layer, 0).await;
    assert!(outcome.is_ok() && received == content(SIZE), "{name}, at a mirror: {outcome:?}");
    assert_eq!(mirror.asked(), hops, "{name}, at a mirror");
}

#[tokio::test]
async fn every_answer_is_dealt_with_as_the_table_says() {
    let mut walked = 0;
    for row in TABLE {
        for speaker in row.speakers {
            if let Some(turn) = turn(*speaker, row.answer) {
                check(*speaker, row.answer, row.verdict, turn).await;
                walked += 1;
            }
        }
    }
    assert!(walked >= 30, "{walked}");
}
