//! Whether the store's disk has limited downloads or uploads since the peer started.

use std::time::Duration;

use d7y_command::table::amount;
use d7y_peer::status::DiskView;
use d7y_peer_client::LocalClient;
use d7y_proto::local::GetStatus;

use super::check::{Check, Fix};
use super::settings::Settings;

const NAME: &str = "disk.speed";
/// Any disk falls behind for a moment now and then.
const NOTICEABLE_MS: u64 = 30_000;
/// Other checks report a peer that does not answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// There is no check for a peer that does not answer.
pub async fn check(settings: &Settings) -> Option<Check> {
    // With a wait, the answer leaves out the layers.
    let wanted = GetStatus { wait_ms: 1, lacked_room: 0 };
    let status = LocalClient::new(&settings.peer.local.socket).status_of(wanted, ANSWER_WITHIN).await.ok()?;
    let faster_disk = Fix::set(
        "store.directory: DIRECTORY ON A FASTER DISK",
        &settings.peer_file,
        "d7y setup  # or raise the volume's throughput; for the chart, see docs/how-to/sizing.md",
    );
    Some(to_check(&status.disk?, faster_disk))
}

fn to_check(disk: &DiskView, fix: Fix) -> Check {
    match slow_disk(disk) {
        Some(problem) => Check::warning(NAME, problem, fix),
        None => Check::ok(NAME, format!("{} has kept up since the peer started", subject(disk))),
    }
}

/// The sentence for a disk that has been a limit.
pub fn slow_disk(disk: &DiskView) -> Option<String> {
    let time = |ms: u64| humantime::format_duration(Duration::from_secs(ms / 1000));
    let mut effects = Vec::new();
    if disk.behind_ms >= NOTICEABLE_MS {
        effects.push(format!("downloads were faster than the disk for {}", time(disk.behind_ms)));
    }
    if disk.discarded_bytes > 0 {
        effects.push(format!("{} was read from memory and not cached", amount(disk.discarded_bytes)));
    }
    if disk.upload_wait_ms >= NOTICEABLE_MS {
        effects.push(format!("uploads to other peers waited {} for the disk", time(disk.upload_wait_ms)));
    }
    (!effects.is_empty())
        .then(|| format!("{} has been a limit since the peer started: {}", subject(disk), effects.join("; ")))
}

fn subject(disk: &DiskView) -> String {
    match disk.write_bytes_per_second {
        0 => "the store's disk".to_owned(),
        rate => format!("the store's disk writes {}/s, and", amount(rate)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::check::State::{Ok, Warning};
    use super::*;

    #[test]
    fn warns_of_each_effect_of_a_slow_disk() {
        const RATE: u64 = 125_000_000;
        for ((write_bytes_per_second, behind_ms, discarded_bytes, upload_wait_ms), state, expected) in [
            ((0, 0, 0, 0), Ok, "the store's disk has kept up since the peer started"),
            ((RATE, 29_999, 0, 29_999), Ok, "MB/s, and has kept up since the peer started"),
            ((RATE, 90_500, 0, 0), Warning, "started: downloads were faster than the disk for 1m 30s"),
            ((RATE, 0, 2_500_000_000, 0), Warning, "started: 2.5 GB was read from memory and not cached"),
            ((0, 0, 0, 30_000), Warning, "started: uploads to other peers waited 30s for the disk"),
            ((RATE, 30_000, 1, 0), Warning, "for 30s; 1 B was read from memory and not cached"),
        ] {
            let disk = DiskView {
                write_bytes_per_second,
                behind_ms,
                discarded_bytes,
                upload_wait_ms,
                ..Default::default()
            };
            let check = to_check(&disk, Fix::sudo());
            assert!(check.state == state && check.detail.ends_with(expected), "{disk:?}: {check:?}");
        }
    }
}
