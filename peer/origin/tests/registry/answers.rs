//! The table of answers, walked over HTTP: each answer once, and for ever, on the only host and on a mirror.

use d7y_origin::testing::{Access, Ending, FakeRegistry, Login, Turn};
use d7y_origin::{Origin, RegistryConfig, Speaker};
use d7y_types::LayerRef;

use crate::{config, content, kind, read};

const SIZE: usize = 100_000;
const ATTEMPTS: u32 = 5;
/// See `docs/reference/registry-responses.md`.
const FEW: usize = 3;

/// The verdict on a host that always gives the same answer.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Verdict {
    Again,
    Renew,
    Final,
}

/// These answers have tests of their own:
///
/// - a refused token: `access::a_403_to_what_was_good_has_the_file_read_again_at_once` and
///   `access::a_token_that_is_refused_at_once_is_made_anew_and_the_read_goes_on`
/// - an ignored range: `blobs::ranges_ignored_over_and_over_are_not_read_over_and_over`
/// - a downgrade, an unsafe realm, a certificate: `tls::https_is_not_left_for_http`, `tls::cve_2025_59347_certificates_and_schemes`
/// - no connection, silence: `blobs::nobody_there`, `blobs::stalls`
fn table() -> Vec<(&'static str, &'static [Speaker], Turn, Verdict)> {
    use Speaker::{Registry, Storage, TokenService};
    const ALL: &[Speaker] = &[Registry, TokenService, Storage];
    const SERVICES: &[Speaker] = &[Registry, TokenService];
    const OF_BLOB: &[Speaker] = &[Registry, Storage];
    let status = |code| Turn::Status(code, vec![("retry-after", "0".to_owned())], String::new());
    let encoded = Turn::Status(200, vec![("content-encoding", "br".to_owned())], "blob".to_owned());
    vec![
        ("400", SERVICES, status(400), Verdict::Final),
        ("401", SERVICES, status(401), Verdict::Final),
        ("403", SERVICES, status(403), Verdict::Final),
        ("404", SERVICES, status(404), Verdict::Final),
        ("400", &[Storage], status(400), Verdict::Renew),
        ("401", &[Storage], status(401), Verdict::Renew),
        ("403", &[Storage], status(403), Verdict::Renew),
        ("404", &[Storage], status(404), Verdict::Renew),
        ("408", ALL, status(408), Verdict::Again),
        ("429", ALL, status(429), Verdict::Again),
        ("503", ALL, status(503), Verdict::Again),
        ("204", ALL, status(204), Verdict::Renew),
        ("no token", &[TokenService], Turn::Status(200, vec![], "{".to_owned()), Verdict::Renew),
        ("a wrong range", OF_BLOB, Turn::ContentRange("bytes 5-9/100000".into()), Verdict::Renew),
        ("an encoding", OF_BLOB, encoded, Verdict::Renew),
        ("too long", OF_BLOB, Turn::Length(SIZE + 1), Verdict::Renew),
        ("too short", OF_BLOB, Turn::Cut(0), Verdict::Again),
        ("a loop", &[Registry], Turn::RedirectToSelf, Verdict::Final),
        ("a redirect without a URL", OF_BLOB, Turn::status(307), Verdict::Final),
    ]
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

async fn check(speaker: Speaker, answer: &str, verdict: Verdict, turn: Turn) {
    let (name, is_loop) =
        (format!("{speaker:?} {answer:?} {verdict:?}"), matches!(turn, Turn::RedirectToSelf));
    let site = Site::start(speaker).await;
    site.once(turn.clone());
    let (received, outcome) = read(&origin(None), &site.layer, 0).await;
    // A single redirect to the same URL is no loop, and is followed.
    let repairs = verdict != Verdict::Final || is_loop;
    assert_eq!(outcome.is_ok(), repairs, "{name}, once: {outcome:?}");
    assert!(!repairs || received == content(SIZE), "{name}, once");

    let site = Site::start(speaker).await;
    site.always(turn.clone());
    let (_, outcome) = read(&origin(None), &site.layer, 0).await;
    assert!(outcome.is_err(), "{name}, always");
    let attempts = match verdict {
        Verdict::Again => ATTEMPTS as usize,
        Verdict::Renew => FEW,
        Verdict::Final => 1,
    };
    let hops = if is_loop { 2 } else { 1 };
    assert_eq!(site.asked(), attempts * hops, "{name}, always: {}", kind(&outcome));

    let (mirror, site) = (Site::start(speaker).await, Site::start(speaker).await);
    mirror.always(turn);
    let (received, outcome) = read(&origin(Some((&mirror, &site))), &site.layer, 0).await;
    assert!(outcome.is_ok() && received == content(SIZE), "{name}, at a mirror: {outcome:?}");
    assert_eq!(mirror.asked(), hops, "{name}, at a mirror");
}

#[tokio::test]
async fn every_answer_is_dealt_with_as_the_table_says() {
    for (answer, speakers, turn, verdict) in table() {
        for speaker in speakers {
            check(*speaker, answer, verdict, turn.clone()).await;
        }
    }
}
