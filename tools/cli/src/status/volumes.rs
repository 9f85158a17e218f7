//! The model volumes of this node's pods, for `d7y status` and `d7y why`.

use std::net::SocketAddr;

use d7y_command::table::{amount, counted, left_aligned, percent};
use d7y_snapshotter::volumes::VolumeView;
use d7y_volume::Progress;

/// An older snapshotter has none.
pub async fn at(snapshotter: SocketAddr) -> Vec<VolumeView> {
    super::ask(super::SNAPSHOTTER, snapshotter, "/volumes").await.unwrap_or_default()
}

/// Empty if there are none.
pub fn table(volumes: &[VolumeView]) -> String {
    let row = |volume: &VolumeView| {
        let of =
            |cell: fn(&Progress) -> String| volume.progress.as_ref().map_or_else(|| "-".to_owned(), cell);
        let (present, size) = (of(|it| percent(it.share())), of(|it| amount(it.bytes)));
        [volume.source.clone(), present, size, pod(volume), volume.state()]
    };
    let table = left_aligned(["MODEL", "PRESENT", "SIZE", "POD", "STATE"], volumes.iter().map(row));
    if volumes.is_empty() { String::new() } else { format!("\n{table}") }
}

/// True for the volume's pod, and for a part of its source.
pub fn is_meant(volume: &VolumeView, name: &str) -> bool {
    let name = name.strip_prefix("pod/").unwrap_or(name);
    volume.pod.name == name || pod(volume) == name || (name.contains('/') && volume.source.contains(name))
}

/// The time that the pod has waited for the volume, and the sources of its files.
pub fn explain(volume: &VolumeView) -> String {
    let seconds = |ms: u64| format!("{:.1} s", ms as f64 / 1000.0);
    let start = match volume.published_ms {
        Some(ms) => format!("delayed the start by {}", seconds(ms)),
        None => "still delays the start".to_owned(),
    };
    let mut text = format!("The volume {} of {} {start}; {}.\n", volume.source, pod(volume), volume.state());
    let Some(progress) = &volume.progress else { return text };
    let [origin, seeds, nodes] =
        [progress.origin_bytes, progress.seed_bytes, progress.node_bytes].map(amount);
    text += &format!(
        "{} in {} is on this node: {origin} came from the origin, {seeds} from seeds and {nodes} from nodes.\n",
        progress.summary(),
        counted(progress.files as usize, "file")
    );
    text + &match progress.waited_reads {
        0 => "No read of it had to wait.\n".to_owned(),
        reads => format!(
            "{} of its pods waited for data, {} in total (reads overlap); {} failed.\n",
            counted(reads as usize, "read"),
            seconds(progress.waited_ms as u64),
            progress.failed_reads
        ),
    }
}

fn pod(volume: &VolumeView) -> String {
    format!("{}/{}", volume.pod.namespace, volume.pod.name)
}
