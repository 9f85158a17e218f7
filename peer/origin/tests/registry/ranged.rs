//! Connections that a download adds by itself.

use d7y_origin::RangedBlob;
use d7y_origin::testing::Turn;
use futures_util::TryStreamExt;

use super::*;

const SIZE: usize = 80 << 20;

/// The responses are `first`, then `then`. The reader only waits, so more connections are tried. Returns the `Range` header of each request.
async fn download(config: OriginConfig, first: Turn, then: Turn) -> Vec<Option<String>> {
    let (registry, blob) = (FakeRegistry::start().await, content(1 << 20).repeat(SIZE >> 20));
    let layer = registry.add_blob("app", blob.clone());
    registry.then([first]);
    registry.always(then);
    let parts = RangedBlob::open(&Origin::new(config).unwrap(), &layer, 0, None).await.unwrap().into_stream();
    assert!(parts.try_collect::<Vec<_>>().await.unwrap().concat() == blob, "other bytes");
    registry.seen().into_iter().map(|seen| seen.range).collect()
}

#[tokio::test]
async fn ranges_follow_the_first_section_and_request_each_byte_once() {
    let one_slot = OriginConfig { max_connections_per_host: 1.try_into().unwrap(), ..config() };
    for config in [config(), one_slot] {
        let parse = |header: Option<String>| {
            let header = header.expect("a range");
            let (first, last) = header.strip_prefix("bytes=").unwrap().split_once('-').unwrap();
            (first.parse::<usize>().unwrap(), last.parse().map_or(SIZE, |last: usize| last + 1))
        };
        let mut ranges: Vec<_> =
            download(config, Turn::Serve, Turn::Serve).await.into_iter().map(parse).collect();
        ranges.sort_unstable();
        assert!(ranges.len() >= 4, "{ranges:?}");
        assert!(ranges.windows(2).all(|pair| pair[0].1 == pair[1].0), "{ranges:?}");
    }
}

#[tokio::test]
async fn a_server_without_ranges_sends_the_blob_in_one_response() {
    assert_eq!(download(config(), Turn::IgnoreRange(usize::MAX), Turn::status(500)).await.len(), 1);
    assert_eq!(download(config(), Turn::status(416), Turn::Serve).await[1..], [None]);
}

#[tokio::test]
async fn one_request_fetches_the_rest_if_ranges_fail() {
    let ranges = download(config(), Turn::Serve, Turn::IgnoreRange(usize::MAX)).await;
    let rest = Some(format!("bytes={}-", 32 << 20));
    assert_eq!(ranges.iter().filter(|range| **range == rest).count(), 1, "{ranges:?}");
}

#[tokio::test]
async fn a_429_ends_the_ranges_of_the_next_download_too() {
    let (registry, blob) = (FakeRegistry::start().await, content(1 << 20).repeat(SIZE >> 20));
    let (layer, origin) = (registry.add_blob("app", blob.clone()), Origin::new(config()).unwrap());
    registry.then([Turn::Serve, Turn::Status(429, vec![("retry-after", "1".into())], String::new())]);
    let mut requests = Vec::new();
    for _ in 0..2 {
        let parts = RangedBlob::open(&origin, &layer, 0, None).await.unwrap().into_stream();
        assert!(parts.try_collect::<Vec<_>>().await.unwrap().concat() == blob, "other bytes");
        requests.push(registry.seen().len());
    }
    // One connection requests the first section and then the rest.
    assert!(requests[1] - requests[0] <= 2, "{:?}", registry.seen());
}
