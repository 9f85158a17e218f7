//! The two kinds of keys: of a blob's end, and of its middle and end.

use d7y_transfer::{AccessKey, Open};

use super::bob::key_of;
use super::{Bob, Tenants};
use crate::SOON;
use crate::layer::TestLayer;

const PART_BYTES: usize = 64 << 10;

/// The key of the end, and that of the middle and the end, of a blob of at most 2 MiB.
fn keys(blob: &[u8]) -> [AccessKey; 2] {
    let end = &blob[blob.len() - PART_BYTES..];
    [key_of(&[end]), key_of(&[&blob[..PART_BYTES], end])]
}

/// The reference of each layer claims gzip.
#[tokio::test(flavor = "multi_thread")]
async fn the_end_alone_opens_only_a_compressed_layer_and_both_parts_open_any() {
    let tenants = Tenants::new().await;
    let seed = tenants.seed().await;
    for (layer, expected) in
        [(TestLayer::noise(4, 100_000), [true, true]), (TestLayer::plain(1), [false, true])]
    {
        let reference = layer.push(&tenants.registry);
        seed.client.open_layer(&reference, SOON).await.unwrap();
        for (key, opens) in keys(&layer.blob).into_iter().zip(expected) {
            assert_eq!(
                Bob::called("alice").gets_by_open(&seed, &Open::new(&reference), Some(key)).await,
                opens
            );
        }
    }
}
