//! One start as text: a verdict, its steps, and the reads that waited.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d7y_command::table::{amount, counted, left_aligned, short};
use d7y_snapshotter::report::why::{ReadsView, StartView, StepView, WaitView};

const LIMIT: &str = "These times end at the mount, or at the last read that waited for data. The whole start may be much longer: d7y cannot see when the application is ready.";

/// `all` are the remembered starts, among which an earlier container may have pulled the image.
pub fn text(start: &StartView, title: &str, all: &[StartView], now: SystemTime, has_volumes: bool) -> String {
    let steps = &start.steps[steps_of_earlier_pull(start, all)..];
    let zero = steps.first().map_or(0.0, |first| first.at_ms);
    let ago = now.duration_since(UNIX_EPOCH + Duration::from_millis(start.unix_ms)).unwrap_or_default();
    let ago = humantime::format_duration(Duration::from_secs(ago.as_secs()));
    let verdict = verdict(steps, &start.reads, zero, has_volumes);
    format!(
        "{verdict}\n{title}, {ago} ago\n{}\n{}\n{}\n{LIMIT}\n",
        start.rootfs.as_deref().map(virtual_machine).unwrap_or_default(),
        step_table(steps, zero),
        reads(&start.reads, zero)
    )
}

fn virtual_machine(rootfs: &str) -> String {
    let meaning = match rootfs {
        "share" => " (the host's files, by virtio-fs)",
        "disk" => " (a lazy disk; writes go to the container's writable disk, if it has one)",
        "layerDisk" => " (a lazy disk; writes go to the guest's memory)",
        _ => "",
    };
    format!("Runs in a virtual machine with `rootfs: {rootfs}`{meaning}.\n")
}

/// The snapshotter lists a pull's steps with every container that starts within a minute of it. Only the first one waited for them.
fn steps_of_earlier_pull(start: &StartView, all: &[StartView]) -> usize {
    // nerdctl prepares a snapshot named after a temporary directory before that of the container.
    let is_container = |other: &StartView| other.container.matches('/').count() == 2;
    let earlier = all.iter().filter(|other| {
        other.manifest == start.manifest && other.unix_ms < start.unix_ms && is_container(other)
    });
    let is_same = |(a, b): &(&StepView, &StepView)| {
        (&a.what, &a.layer, a.at_ms, a.took_ms) == (&b.what, &b.layer, b.at_ms, b.took_ms)
    };
    let has_pull = start.steps.iter().any(|step| step.what == "resolve");
    let shared = earlier.map(|other| start.steps.iter().zip(&other.steps).take_while(is_same).count());
    shared.max().filter(|shared| has_pull && *shared < start.steps.len()).unwrap_or(0)
}

fn verdict(steps: &[StepView], reads: &ReadsView, zero: f64, has_volumes: bool) -> String {
    let (mut by_time, mut preparing, mut end) = (steps.iter().collect::<Vec<_>>(), 0.0, zero);
    by_time.sort_by(|a, b| a.at_ms.total_cmp(&b.at_ms));
    // Steps overlap, and each moment counts once.
    for step in by_time {
        preparing += (step.at_ms + step.took_ms - step.at_ms.max(end)).max(0.0);
        end = end.max(step.at_ms + step.took_ms);
    }
    if let Some(failed) = steps.iter().find(|step| step.what == "failed") {
        return format!("Failed to start after {}: {}", duration(end - zero), failed.detail);
    }
    let total = reads.last_at_ms.unwrap_or(end).max(end) - zero;
    let span = reads.last_at_ms.zip(reads.first_at_ms).map_or(0.0, |(last, first)| last - first);
    let reading = reads.waited_ms.min(span).min(total - preparing);
    let slowest = steps.iter().max_by(|a, b| a.took_ms.total_cmp(&b.took_ms));
    let layer = slowest.filter(|step| step.what == "index" && step.took_ms * 2.0 > preparing);
    let mut parts = vec![match layer.and_then(|step| step.layer.as_deref()) {
        Some(layer) => {
            format!("{} preparing the image, mostly waiting for layer {}", duration(preparing), short(layer))
        }
        None => format!("{} preparing the image", duration(preparing)),
    }];
    if reads.missed > 0 {
        parts.push(format!("{} waiting for reads", duration(reading)));
    }
    let outside = (total - preparing - reading).max(0.0);
    parts.push(format!("{} outside d7y (runtime and application)", duration(outside)));
    let subject = if has_volumes { "Not counting its volumes, the start" } else { "The start" };
    format!("{subject} took at least {}: {}.", duration(total), parts.join("; "))
}

fn step_table(steps: &[StepView], zero: f64) -> String {
    let mut shown: Vec<&StepView> = Vec::new();
    // A layer's index is requested at the pull and again at the mount. The longer wait is the one that matters.
    for step in steps {
        match shown.iter_mut().find(|other| (&other.what, &other.layer) == (&step.what, &step.layer)) {
            Some(other) if other.took_ms < step.took_ms => *other = step,
            Some(_) => {}
            None => shown.push(step),
        }
    }
    shown.sort_by(|a, b| a.at_ms.total_cmp(&b.at_ms));
    let row = |step: &StepView| {
        let layer = step.layer.as_deref().map(short).unwrap_or_default();
        let detail = match (step.what.as_str(), step.detail.as_str()) {
            ("resolve", "") => "finding the image in containerd",
            ("index", "") => "waiting for the layer's file list",
            ("mount", "served") => "data is fetched on demand",
            ("mount", "direct") => "all data is on this node",
            (_, detail) => detail,
        };
        [duration(step.at_ms - zero), duration(step.took_ms), step.what.clone(), layer, detail.to_owned()]
    };
    left_aligned(["AT", "TOOK", "STEP", "LAYER", "DETAIL"], shown.into_iter().map(row))
}

fn reads(reads: &ReadsView, zero: f64) -> String {
    if reads.missed == 0 {
        return "No read had to wait.\n".to_owned();
    }
    let sources = reads
        .by_source
        .iter()
        .map(|by| [by.source.clone(), by.reads.to_string(), amount(by.bytes), duration(by.waited_ms)]);
    let wait = |wait: &WaitView| {
        let file =
            wait.path.clone().unwrap_or_else(|| format!("{} at {}", short(&wait.layer), wait.device_offset));
        let source = format!("{}{} {}", if wait.failed { "failed: " } else { "" }, wait.source, wait.parent);
        [
            duration(wait.at_ms - zero),
            duration(wait.took_ms),
            file,
            amount(wait.bytes),
            source,
            wait.request_id.clone(),
        ]
    };
    format!(
        "{} waited for data, {} in total (reads overlap); {} failed.\n{}\nThe slowest reads:\n{}",
        counted(reads.missed as usize, "read"),
        duration(reads.waited_ms),
        reads.failed,
        left_aligned(["SOURCE", "READS", "SIZE", "WAITED"], sources),
        left_aligned(["AT", "TOOK", "FILE", "SIZE", "SOURCE", "REQUEST"], reads.slowest.iter().map(wait))
    )
}

fn duration(ms: f64) -> String {
    if ms < 999.5 { format!("{:.0} ms", ms.abs()) } else { format!("{:.1} s", ms / 1000.0) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn start(container: &str, unix_ms: u64, mounted_at: f64) -> StartView {
        let layer = "sha256:0123456789abcdef";
        let view = json!({
            "container": container, "image": "app", "manifest": "sha256:00", "unixMs": unix_ms,
            "steps": [
                {"what": "resolve", "atMs": 0.0, "tookMs": 12.0},
                {"what": "index", "layer": layer, "atMs": 12.0, "tookMs": 1968.0},
                {"what": "index", "layer": layer, "atMs": mounted_at, "tookMs": 0.0},
                {"what": "mount", "layer": layer, "atMs": mounted_at, "tookMs": 20.0, "detail": "served"},
            ],
            "reads": {
                "missed": 3, "failed": 0, "waitedMs": 300.0, "firstAtMs": 7000.0, "lastAtMs": 7900.0,
                "bySource": [{"source": "seed", "reads": 3, "bytes": 12_288, "waitedMs": 300.0}],
                "slowest": [{
                    "layer": layer, "path": "/usr/bin/python3", "deviceOffset": 4096, "bytes": 4096, "atMs": 7000.0,
                    "tookMs": 60.0, "source": "seed", "parent": "10.0.0.1:4000", "requestId": "ab", "failed": false
                }],
            },
        });
        serde_json::from_value(view).unwrap()
    }

    #[test]
    fn a_virtual_machine_shows_its_form() {
        let start = StartView { rootfs: Some("share".into()), ..start("default/6/kata", 1000, 2000.0) };
        let text = text(&start, "kata (app)", &[], UNIX_EPOCH, false);
        let expected = "Runs in a virtual machine with `rootfs: share` (the host's files, by virtio-fs).";
        assert_eq!(text.lines().nth(2), Some(expected), "{text}");
    }

    #[test]
    fn the_verdict_comes_first_and_a_warm_start_has_no_pull() {
        let all = [start("default/9/warm", 5000, 6000.0), start("default/6/cold", 1000, 2000.0)];
        let [warm, cold] =
            [0, 1].map(|at| text(&all[at], "web (app)", &all, UNIX_EPOCH + Duration::from_secs(11), false));
        let expected = "\
The start took at least 7.9 s: 2.0 s preparing the image, mostly waiting for layer 0123456789ab; 300 ms waiting for reads; 5.6 s outside d7y (runtime and application).
web (app), 10s ago

AT     TOOK   STEP     LAYER         DETAIL
0 ms   12 ms  resolve                finding the image in containerd
12 ms  2.0 s  index    0123456789ab  waiting for the layer's file list
2.0 s  20 ms  mount    0123456789ab  data is fetched on demand

3 reads waited for data, 300 ms in total (reads overlap); 0 failed.
SOURCE  READS  SIZE     WAITED
seed    3      12.3 kB  300 ms

The slowest reads:
AT     TOOK   FILE              SIZE    SOURCE              REQUEST
7.0 s  60 ms  /usr/bin/python3  4.1 kB  seed 10.0.0.1:4000  ab
";
        assert!(cold.starts_with(expected), "{cold}");
        assert!(
            warm.starts_with("The start took at least 1.9 s: 20 ms preparing the image; ")
                && !warm.contains("resolve"),
            "{warm}"
        );
    }
}
