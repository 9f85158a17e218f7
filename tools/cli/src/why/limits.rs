//! Names the limits that the peer has met with an image: one connection to its registry, and this node's disk.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use d7y_command::table::{amount, short};
use d7y_peer_client::{LocalClient, digest_from_wire};
use d7y_proto::local::{DiskStatus, LayerStatus};
use d7y_snapshotter::report::images::ImageView;

use crate::status::{SNAPSHOTTER, ask};

/// The report is useful without the peer's answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The sentences for the image with this manifest. Only root can ask the peer.
pub async fn explain(snapshotter: SocketAddr, peer: &Path, manifest: &str) -> Option<Vec<String>> {
    let images: Vec<ImageView> = ask(SNAPSHOTTER, snapshotter, "/images").await.ok()?;
    let image = images.into_iter().find(|image| image.manifest == manifest)?;
    // The client would wait for a peer that is down, or that this user may not reach.
    tokio::net::UnixStream::connect(peer).await.ok()?;
    let status = LocalClient::new(peer).status(ANSWER_WITHIN).await.ok()?;
    let is_of_image = |layer: &&LayerStatus| {
        let task = digest_from_wire(&layer.digest).map(|task| task.to_string());
        task.is_ok_and(|task| image.layers.iter().any(|own| own.digest == task))
    };
    let layers = || status.layers.iter().filter(is_of_image);
    let disk = status.disk.and_then(|disk| sentence(&disk, layers().map(missing_bytes).sum()));
    Some(one_connection(layers()).into_iter().chain(disk).collect())
}

fn one_connection<'a>(layers: impl Iterator<Item = &'a LayerStatus>) -> Option<String> {
    let limited = layers.filter(|layer| layer.had_one_connection);
    let names = limited.filter_map(|layer| Some(short(&digest_from_wire(&layer.digest).ok()?.to_string())));
    let names = names.collect::<Vec<_>>();
    (!names.is_empty()).then(|| {
        format!(
            "One connection to the registry limited the download of layer {}. If the registry can serve parallel ranges, add its \
             host to origin.parallelRanges on the seeds, or on this node if there are none, and restart them.\n",
            names.join(", ")
        )
    })
}

/// An estimate, because chunks differ in length.
fn missing_bytes(layer: &LayerStatus) -> u64 {
    let missing = u64::from(layer.chunks.saturating_sub(layer.chunks_present));
    layer.device_bytes / u64::from(layer.chunks.max(1)) * missing
}

fn sentence(disk: &DiskStatus, missing_bytes: u64) -> Option<String> {
    let rate = disk.write_bytes_per_second;
    (disk.is_behind() && missing_bytes > 0).then(|| {
        format!(
            "The rest of the image, about {}, waits for this node's disk, which needs {} s for it at {}/s.\n",
            amount(missing_bytes),
            missing_bytes.div_ceil(rate),
            amount(rate)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_is_named_only_while_it_is_behind_and_the_image_is_incomplete() {
        for (write_bytes_per_second, buffered_bytes, buffer_limit_bytes, missing, expected) in [
            (
                100,
                101,
                1000,
                250,
                Some("about 250 B, waits for this node's disk, which needs 3 s for it at 100 B/s.\n"),
            ),
            (100, 30, 40, 100, Some("needs 1 s for it at 100 B/s.\n")),
            (100, 100, 1000, 250, None),
            (100, 0, 0, 250, None),
            (100, 900, 1000, 0, None),
            (0, 900, 1000, 250, None),
        ] {
            let disk = DiskStatus {
                write_bytes_per_second,
                buffered_bytes,
                buffer_limit_bytes,
                ..Default::default()
            };
            let said = sentence(&disk, missing);
            assert_eq!(said.is_some(), expected.is_some(), "{disk:?}");
            assert!(said.iter().zip(expected).all(|(said, end)| said.ends_with(end)), "{said:?}");
        }
    }
}
