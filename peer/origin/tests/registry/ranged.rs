//! Connections that a download adds by itself.

use d7y_origin::RangedBlob;
use d7y_origin::testing::Turn;
use futures_util::TryStreamExt;

use super::*;

/// The first response is limited to 20 MB/s, and later ones get `then`. Returns the ranges that the registry was asked for.
async fn download(config: OriginConfig, then: Turn) -> Vec<String> {
    let (registry, blob) = (FakeRegistry::start().await, content(1 << 20).repeat(80));
    let layer = registry.add_blob("app", blob.clone());
    registry.then([Turn::Drip(2_000_003)]);
    registry.always(then);
    let parts = RangedBlob::open(&Origin::new(config).unwrap(), &layer, 0, None).await.unwrap().into_stream();
    assert!(parts.try_collect::<Vec<_>>().await.unwrap().concat() == blob, "other bytes");
    registry.seen().into_iter().filter_map(|seen| seen.range).collect()
}

#[tokio::test]
async fn ranges_take_over_from_a_slow_connection() {
    let ranges = download(config(), Turn::Serve).await;
    assert!(ranges.len() >= 3, "{ranges:?}");
}

#[tokio::test]
async fn the_first_connection_goes_on_if_ranges_fail_or_get_no_connection() {
    let one_slot = OriginConfig { max_connections_per_host: 1.try_into().unwrap(), ..config() };
    let cases = [(config(), Turn::IgnoreRange(1000)), (config(), Turn::status(503)), (one_slot, Turn::Serve)];
    for ranges in futures_util::future::join_all(cases.map(|(config, then)| download(config, then))).await {
        assert!(ranges.iter().all(|range| !range.ends_with('-')), "{ranges:?}");
    }
}
