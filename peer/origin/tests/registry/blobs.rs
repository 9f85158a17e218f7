use std::time::Duration;

use d7y_origin::testing::{Access, Ending, FakeRegistry, Turn};
use d7y_origin::{Origin, RangedBlob, RegistryConfig};
use d7y_types::Sha256Digest;
use futures_util::future::join_all;

use crate::scripted::NOBODY;
use crate::{assert_reads, content, everything, kind, origin, quick_retries, read, serving};

const SIZE: usize = 1 << 20;
const ALL: usize = usize::MAX;

struct Case {
    name: &'static str,
    offset: u64,
    turns: Vec<Turn>,
    /// The answer after the turns.
    always: Turn,
    outcome: &'static str,
    requests: usize,
}

fn case(name: &'static str, turns: Vec<Turn>, outcome: &'static str, requests: usize) -> Case {
    Case { name, offset: 0, turns, always: Turn::Serve, outcome, requests }
}

fn from(offset: usize, case: Case) -> Case {
    Case { offset: offset as u64, ..case }
}

fn always(name: &'static str, turn: Turn, outcome: &'static str, requests: usize) -> Case {
    Case { name, offset: 0, turns: Vec::new(), always: turn, outcome, requests }
}

/// Whatever happens, what arrives is the blob from the offset on; the outcome and the number of requests are as said.
async fn check(origin: &Origin, case: Case, ending: Ending) {
    let registry = FakeRegistry::start_with(Access::Open, ending).await;
    let blob = content(SIZE);
    let layer = registry.add_blob("app/base", blob.clone());
    registry.then(case.turns);
    registry.always(case.always);
    let (received, outcome) = read(origin, &layer, case.offset).await;
    let expected = &blob[case.offset as usize..];
    let name = format!("{} ({ending:?}): {:?}", case.name, outcome.as_ref().map_err(everything));
    assert!(expected.starts_with(&received), "{name}: wrong bytes");
    assert_eq!(kind(&outcome), case.outcome, "{name}");
    assert_eq!(outcome.is_ok(), received.len() == expected.len() && case.outcome == "ok", "{name}: length");
    assert_eq!(registry.seen().len(), case.requests, "{name}: {:?}", registry.seen());
}

async fn check_all(cases: Vec<Case>) {
    let origin = &origin();
    join_all(cases.into_iter().map(|case| check(origin, case, Ending::Orderly))).await;
}

fn limited(retry_after: &str) -> Turn {
    Turn::Status(429, vec![("retry-after", retry_after.to_owned())], String::new())
}

#[tokio::test]
async fn a_retrying_caller_gets_the_first_throttled_response() {
    let busy = Turn::Status(503, vec![("retry-after", "1".to_owned())], String::new());
    for case in [
        always("429", Turn::status(429), "rate-limited", 1),
        always("429 with a short wait", limited("1"), "rate-limited", 1),
        always("503 with a short wait", busy, "refused 503", 1),
        always("429 with a long wait", limited("60"), "rate-limited", 3),
    ] {
        check(&origin().for_retrying_caller(), case, Ending::Orderly).await;
    }
}

#[tokio::test]
async fn statuses() {
    check_all(vec![
        case("a good registry", vec![], "ok", 1),
        case("500, then good", vec![Turn::status(500)], "ok", 2),
        case("408, 503, then good", vec![Turn::status(408), Turn::status(503)], "ok", 3),
        case("429 with a Retry-After", vec![limited("1")], "ok", 2),
        case("429 with one that is cut", vec![limited("86400")], "ok", 2),
        always("always 429", limited("0"), "rate-limited", 3),
        always("always 500", Turn::status(500), "refused 500", 3),
        always("400", Turn::status(400), "refused 400", 1),
        always("401 without a challenge", Turn::status(401), "unauthorized 401", 1),
        always("403", Turn::status(403), "unauthorized 403", 1),
        always("404", Turn::status(404), "not-found", 1),
        always("204", Turn::status(204), "protocol Status(204)", 3),
        always("206 without being asked", Turn::Part(SIZE), "ok", 1),
        always("a part without being asked", Turn::Part(SIZE / 2), "ok", 2),
        always("206 of another blob", Turn::ContentRange("bytes 0-9/10".into()), "truncated", 3),
        always("said to be compressed, with the right length", Turn::Encoded, "ok", 1),
        always("compressed in transit", Turn::Gzipped, "ok", 1),
        case("cut, then compressed", vec![Turn::Cut(1000), Turn::Gzipped], "ok", 2),
        case("a wrong range, once", vec![Turn::Cut(1000), Turn::Shifted(1)], "ok", 3),
        case("a length too large, once", vec![Turn::Length(SIZE + 1)], "ok", 2),
    ])
    .await;
}

#[tokio::test]
async fn offsets() {
    check_all(vec![
        from(1, case("the second byte", vec![], "ok", 1)),
        from(SIZE - 1, case("the last byte", vec![], "ok", 1)),
        from(SIZE, case("nothing", vec![], "ok", 0)),
        from(SIZE / 2, case("range ignored", vec![Turn::IgnoreRange(ALL)], "ok", 1)),
        from(SIZE / 2, case("shifted, once", vec![Turn::Shifted(1)], "ok", 2)),
        from(SIZE / 2, always("416", Turn::status(416), "refused 416", 1)),
        from(1, always("in parts", Turn::Part(300 << 10), "ok", 4)),
        from(
            5,
            always(
                "more than said",
                Turn::ContentRange("bytes 5-9/1048576".into()),
                "protocol ContentRange",
                3,
            ),
        ),
        from(5, always("no numbers", Turn::ContentRange("bytes */9".into()), "protocol ContentRange", 3)),
        from(
            5,
            always("too much", Turn::ContentRange("bytes 5-1048576/*".into()), "protocol ContentRange", 3),
        ),
        from(5, always("longer", Turn::ContentRange("bytes 5-9/1048577".into()), "too-long", 3)),
        from(5, always("shorter", Turn::ContentRange("bytes 5-9/10".into()), "truncated", 3)),
    ])
    .await;
}

#[tokio::test]
async fn broken_connections() {
    let cases = || {
        let piecemeal = (0..9).map(|_| Turn::Cut(100 << 10)).collect();
        vec![
            case("cut once", vec![Turn::Cut(1000)], "ok", 2),
            case("cut before the first byte", vec![Turn::Cut(0)], "ok", 2),
            case("cut before the last byte", vec![Turn::Cut(SIZE - 1)], "ok", 2),
            case("cut, then range ignored", vec![Turn::Cut(1000), Turn::IgnoreRange(ALL)], "ok", 2),
            case("cut, then 500", vec![Turn::Cut(1000), Turn::status(500)], "ok", 3),
            always("no byte ever", Turn::Cut(0), "truncated", 3),
            // A reset may take bytes with it that were sent before: these two need them.
            case("cut again and again, with progress", piecemeal, "ok", 10),
            case("cut, then shifted", vec![Turn::Cut(1000), Turn::Shifted(1)], "ok", 3),
            always("drops that are no progress", Turn::Cut(9), "truncated", 3),
        ]
    };
    check_all(cases()).await;
    for case in cases().into_iter().take(6) {
        check(&origin(), case, Ending::Reset).await;
    }
}

#[tokio::test]
async fn ranges_ignored_over_and_over_are_not_read_over_and_over() {
    let part = |percent: usize| SIZE * percent / 100;
    let turns = vec![Turn::Cut(part(70)), Turn::IgnoreRange(part(75)), Turn::IgnoreRange(ALL)];
    check_all(vec![case("three times", turns, "protocol IgnoresRange", 3)]).await;
}

#[tokio::test]
async fn lengths() {
    check_all(vec![
        always("shorter than the manifest says", Turn::Length(SIZE - 1), "truncated", 3),
        always("longer", Turn::Length(SIZE + 1), "too-long", 3),
        always("endless", Turn::Endless, "ok", 1),
    ])
    .await;
}

#[tokio::test]
async fn stalls() {
    let origin = &Origin::new(quick_retries()).unwrap();
    let cases = [
        case("in the body, once", vec![Turn::Stall(1000)], "ok", 2),
        case("before the head, once", vec![Turn::StallHead], "ok", 2),
        always("in the body", Turn::Stall(10), "timeout Body", 3),
        always("before the head", Turn::StallHead, "timeout Response", 3),
        always("complete, but never over", Turn::Unfinished, "ok", 1),
    ];
    join_all(cases.into_iter().map(|case| check(origin, case, Ending::Orderly))).await;
}

/// A virus scanner trickles a response while it scans the blob, and would begin again for another request.
#[tokio::test]
async fn a_response_that_trickles_is_read_to_its_end() {
    let (registry, layer) = serving(Access::Open, 20).await;
    registry.always(Turn::Drip(1));
    let mut config = crate::config();
    config.timeouts.no_progress = Duration::from_millis(1500).into();
    assert_reads(&Origin::new(config).unwrap(), &layer, &content(20)).await;
    assert_eq!(registry.seen().len(), 1);
}

#[tokio::test]
async fn a_mirror_that_falls_silent_is_left_for_the_registry() {
    let ((registry, layer), (mirror, _)) =
        (serving(Access::Open, SIZE).await, serving(Access::Open, SIZE).await);
    mirror.always(Turn::Stall(1000));
    let mut config = crate::config();
    config.timeouts.no_progress = Duration::from_secs(2).into();
    config
        .registries
        .push(RegistryConfig { mirrors: vec![mirror.host()], ..RegistryConfig::new(registry.host()) });
    assert_reads(&Origin::new(config).unwrap(), &layer, &content(SIZE)).await;
    assert_eq!((mirror.seen().len(), registry.seen().len()), (1, 1));
}

#[tokio::test]
async fn a_refusal_holds_back_its_own_repository_and_no_other() {
    for status in [429, 503] {
        let (registry, refused) = serving(Access::Open, 1).await;
        let [same, other] = ["app", "other"].map(|repository| registry.add_blob(repository, content(2)));
        registry.then([Turn::Status(status, vec![("retry-after", "3600".to_owned())], String::new())]);
        let mut config = crate::config();
        config.retry.max_retry_after = Duration::from_secs(3600).into();
        let origin = Origin::new(config).unwrap();
        assert!(read(&origin, &refused, 0).await.1.is_err());
        assert_eq!(kind(&read(&origin, &same, 0).await.1), "rate-limited");
        assert_reads(&origin, &other, &content(2)).await;
        assert_eq!(registry.seen().len(), 2, "{status}");
    }
}

#[tokio::test]
async fn a_repository_gets_three_downloads_at_once() {
    let (registry, layer) = serving(Access::Open, SIZE).await;
    let (origin, mut open) = (origin(), Vec::new());
    for _ in 0..3 {
        assert_eq!(origin.is_behind_others(&layer), !open.is_empty());
        open.push(RangedBlob::open(&origin, &layer, 0, None).await.unwrap());
    }
    let mut fourth = std::pin::pin!(RangedBlob::open(&origin, &layer, 0, None));
    let others = async {
        RangedBlob::open(&origin, &registry.add_blob("other", content(9)), 0, None).await.unwrap();
        assert_reads(&origin, &layer, &content(SIZE)).await;
        assert!(origin.is_queued(&layer));
    };
    tokio::select! {
        biased;
        _ = &mut fourth => panic!("a fourth download has begun"),
        () = others => assert_eq!(registry.seen().len(), 5),
    }
    open.pop();
    fourth.await.unwrap();
    assert!(!origin.is_queued(&layer));
}

#[tokio::test]
async fn each_image_of_a_repository_gets_three_downloads() {
    let (registry, layer) = serving(Access::Open, SIZE).await;
    let (origin, mut open) = (origin(), Vec::new());
    for image in [1, 2].map(|number| origin.for_image(Sha256Digest([number; 32]))) {
        for _ in 0..3 {
            let opened =
                tokio::time::timeout(Duration::from_secs(60), RangedBlob::open(&image, &layer, 0, None));
            open.push(opened.await.expect("it waits for no other image").unwrap());
        }
        let queued = async {
            while !origin.is_queued(&layer) {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            _ = RangedBlob::open(&image, &layer, 0, None) => panic!("a fourth download has begun"),
            () = queued => assert_eq!(registry.seen().len(), open.len()),
        }
    }
}

#[tokio::test]
async fn a_blob_behind_unanswered_requests_is_not_on_its_way() {
    let (registry, layer) = serving(Access::Open, SIZE).await;
    registry.always(Turn::StallHead);
    let origin = origin();
    let downloads = join_all((0..4).map(|_| RangedBlob::open(&origin, &layer, 0, None)));
    let queued = async {
        while registry.seen().len() < 3 || !origin.is_queued(&layer) {
            tokio::task::yield_now().await;
        }
        assert!(!origin.is_behind_others(&layer));
    };
    tokio::select! {
        _ = downloads => panic!("the downloads have ended"),
        () = queued => {}
    }
}

/// By its address as image names have it, and as containerd's labels do: without brackets and port.
#[tokio::test]
async fn a_registry_with_an_ipv6_address() {
    let Ok(listener) = tokio::net::TcpListener::bind("[::1]:0").await else {
        d7y_skip::test("IPv6");
        return;
    };
    let registry = FakeRegistry::listen(listener, Access::Open, Ending::Orderly);
    let layer = registry.add_blob("app", content(SIZE));
    let mut config = crate::config();
    config.registries.push(d7y_origin::RegistryConfig::new(registry.host()));
    let origin = Origin::new(config).unwrap();
    for name in [registry.host(), "::1".to_owned(), "[::1]".to_owned()] {
        let named = d7y_types::LayerRef { registry: name.clone(), ..layer.clone() };
        let (received, outcome) = read(&origin, &named, 0).await;
        assert_eq!((kind(&outcome), received.len()), ("ok".into(), SIZE), "{name}");
    }
}

#[tokio::test]
async fn nobody_there() {
    let (registry, mut layer) = serving(Access::Open, 10).await;
    let cases = [
        (NOBODY.to_owned(), "app", 0, "connect"),
        ("a registry".to_owned(), "app", 0, "name"),
        (registry.host(), "../app", 0, "name"),
        (registry.host(), "app", 11, "beyond-end"),
    ];
    for (host, repository, offset, expected) in cases {
        (layer.registry, layer.repository) = (host, repository.to_owned());
        let (_, outcome) = read(&origin(), &layer, offset).await;
        assert_eq!(kind(&outcome), expected, "{layer:?}");
    }
    assert_eq!(registry.seen(), []);
}

#[tokio::test]
async fn a_read_that_is_dropped_while_it_waits_loses_nothing() {
    let (registry, layer) = serving(Access::Open, SIZE).await;
    registry.then([Turn::Stall(1000), Turn::Stall(1000)]);
    let mut config = quick_retries();
    config.retry.attempts = 99.try_into().unwrap(); // one that is dropped before the head has come counts
    let mut stream = Origin::new(config).unwrap().open_blob(&layer, 0).await.unwrap();
    let mut received = Vec::new();
    loop {
        let nap = Duration::from_millis(20);
        match tokio::time::timeout(nap, stream.next()).await {
            Err(_) => continue,
            Ok(None) => break,
            Ok(Some(bytes)) => received.extend_from_slice(&bytes.unwrap()),
        }
        assert_eq!(stream.position(), received.len() as u64);
        if received.len() == 1000 || received.len() == 2000 {
            assert!(tokio::time::timeout(nap, stream.next()).await.is_err(), "the registry does not stall");
        }
    }
    assert!(received == content(SIZE));
}

#[tokio::test]
async fn blobs_share_the_connections_of_a_host_and_probes_do_not_wait_for_them() {
    let (registry, layer) = serving(Access::Open, SIZE).await;
    let mut config = crate::config();
    config.max_connections_per_host = 1.try_into().unwrap();
    config.timeouts.queue = Duration::from_millis(50).into();
    let origin = Origin::new(config).unwrap();
    let first = origin.open_blob(&layer, 0).await.unwrap();
    origin.probe(&layer).await.unwrap();
    let second = origin.open_blob(&layer, 0).await.map(drop);
    assert_eq!(kind(&second), "timeout Queue");
    drop(first);
    let (received, outcome) = read(&origin, &layer, 0).await;
    assert_eq!((received.len(), kind(&outcome)), (SIZE, "ok".into()));
    let stats = origin.stats();
    let [host] = stats.as_slice() else { panic!("{stats:?}") };
    assert_eq!((host.host.clone(), host.requests), (registry.host(), 3));
    assert!((SIZE as u64..2 * SIZE as u64).contains(&host.bytes), "{host:?}");
}
