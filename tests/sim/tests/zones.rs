//! Bytes between zones, and clusters with several schedulers or with schedulers on their nodes.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

use d7y_scheduler_core::{MAX_PROBE_TARGETS, PROBE_ROUNDS};
use d7y_sim::{Incident, Labels, Reading, Report, Settings, Sites, run};

fn three_zones(nodes: usize, labels: Labels) -> Settings {
    Settings { sites: Sites { zones: 3, racks: 1, labels }, streams_ahead: true, ..Settings::gigabit(nodes) }
}

/// The copies that entered each of the two zones without a seed.
fn imports(report: &Report) -> f64 {
    report.cross_zone_bytes as f64 / report.task_bytes as f64 / 2.0
}

/// Asserts that zones save the bytes, and returns their cost in time as a ratio.
fn slowdown(settings: &Settings) -> f64 {
    let sites = Sites { labels: Labels::Unsupported, ..settings.sites };
    let (zoned, flat) = (run(settings), run(&Settings { sites, ..settings.clone() }));
    assert!(imports(&flat) > 3.0, "{flat:?}");
    assert!(zoned.zones == 3 && imports(&zoned) <= 1.15, "{:?}: {zoned:?}", settings.sites);
    assert!(zoned.most_probes <= MAX_PROBE_TARGETS * PROBE_ROUNDS, "{zoned:?}");
    zoned.ratio() / flat.ratio()
}

#[test]
fn each_zone_imports_one_copy_with_labels_and_without() {
    for (nodes, labels) in [(12, Labels::All), (12, Labels::None), (12, Labels::Half), (120, Labels::None)] {
        let slowdown = slowdown(&three_zones(nodes, labels));
        assert!(slowdown <= 1.1, "{nodes} nodes, {labels:?}: {slowdown:.3}");
    }
}

#[test]
fn each_zone_imports_one_copy_of_a_download() {
    let slowdown =
        slowdown(&Settings { reading: Reading::Download, reads: 800, ..three_zones(12, Labels::All) });
    assert!(slowdown <= 1.1, "{slowdown:.3}");
}

#[test]
fn each_zone_imports_one_copy_while_the_origin_is_read() {
    for (reading, reads) in [(Reading::Container, 0), (Reading::Download, 800)] {
        let cold = Settings { is_seeded: false, origin_rate: 12.5e6, ..three_zones(12, Labels::All) };
        let slowdown = slowdown(&Settings { reading, reads, ..cold });
        assert!(slowdown <= 1.1, "{reading:?}: {slowdown:.3}");
    }
}

#[test]
fn other_importers_take_the_share_of_one_that_fails() {
    for illness in ["dies", "stops"] {
        let incidents = Incident::script(&format!("300 ms node-0 {illness}")).unwrap();
        let report = run(&Settings { incidents, ..three_zones(12, Labels::All) });
        assert!(imports(&report) <= 1.15 && report.makespan.as_secs() < 3, "{illness}: {report:?}");
    }
}

#[test]
fn flat_network_is_one_zone_and_keeps_its_decisions() {
    let with = |labels| run(&Settings { sites: Sites { labels, ..Sites::FLAT }, ..Settings::gigabit(24) });
    assert_eq!(with(Labels::None).zones, 1);
    assert_eq!(with(Labels::All).trace, with(Labels::Unsupported).trace);
}

#[test]
fn origin_is_read_once_when_the_task_moves_to_another_scheduler() {
    for seeds in [0, 1] {
        for script in ["300 ms scheduler dies", "100 ms scheduler joins"] {
            let incidents = Incident::script(script).unwrap();
            let cold =
                Settings { seeds, is_seeded: false, schedulers: 2, incidents, ..Settings::gigabit(16) };
            let report = run(&cold);
            assert_eq!(report.origin_bytes, report.task_bytes, "{seeds} seeds, {script}: {report:?}");
        }
    }
}
