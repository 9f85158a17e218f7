//! How close a distribution comes to what the links allow, and what the origin pays when a seed dies.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

use std::time::Duration;

use d7y_peer_core::policy::RELAYS;
use d7y_sim::{Incident, Reading, Report, Settings, run};

/// An origin that is slower than the links, as most are.
fn settings(nodes: usize) -> Settings {
    let settings = Settings::gigabit(nodes);
    Settings { origin_rate: settings.origin_rate / 10.0, ..settings }
}

/// Runs it twice: what differs is chance, and there is none.
fn run_twice(settings: &Settings) -> Report {
    let (first, second) = (run(settings), run(settings));
    assert_eq!(first, second, "the same settings, another run");
    first
}

fn check(settings: &Settings, report: &Report, most: f64) {
    eprintln!("{} nodes: {:.2} of the bound, {report:?}", settings.nodes, report.ratio());
    assert!(report.ratio() < most, "{} nodes: {:.2}", settings.nodes, report.ratio());
    assert_eq!(report.origin_bytes, 0, "the seed has it all");
    let copies = report.seed_bytes as f64 / report.task_bytes as f64;
    assert!(copies < 1.15, "{} nodes: the seed sent {copies:.2} copies", settings.nodes);
}

/// When all fetched from the front to the back, the seed sent every piece to every node: 8.0 with eight nodes. When each asked it
/// for its share among twelve, it sent 3.4 copies to 250.
#[test]
fn nodes_trade_what_the_seed_sends_once() {
    for nodes in [1, 2, 8, 11, 12, 16, 64] {
        let settings = settings(nodes);
        check(&settings, &run_twice(&settings), 1.15);
    }
}

#[test]
fn a_thousand_nodes_take_little_longer_than_eight() {
    let settings = settings(d7y_skip::size(250, 1000));
    check(&settings, &run(&settings), 1.15);
}

/// Then nothing counts but that it sends everything once.
#[test]
fn a_seed_on_a_slow_link_sends_each_piece_once() {
    for nodes in [8, 64] {
        let settings = settings(nodes);
        let settings = Settings { seed_rate: settings.seed_rate / 10.0, ..settings };
        check(&settings, &run_twice(&settings), 1.15);
    }
}

/// 50 MiB at 100 Mbit/s: a layer that a runtime pulls through the mirror.
fn downloads(nodes: usize) -> Settings {
    let (pieces, piece_bytes, [node_rate, seed_rate]) = (200, 256 << 10, [12.5e6; 2]);
    let reading = Reading::Download;
    Settings { reading, reads: pieces, pieces, piece_bytes, node_rate, seed_rate, ..settings(nodes) }
}

/// As readers that wait for each piece, eight nodes had the seed send all to each of them.
#[test]
fn downloads_get_their_pieces_in_order_and_the_seed_sends_each_once() {
    // Behind relays 200 pieces are few: a preheat of them takes 1.3.
    for (nodes, most) in [(1, 1.02), (2, 1.05), (8, 1.15), (11, 1.15), (12, 1.15), (16, 1.5), (64, 1.5)] {
        let settings = downloads(nodes);
        let report = run_twice(&settings);
        check(&settings, &report, most);
        assert!(report.longest_read < Duration::from_millis(1500), "{nodes} nodes: {report:?}");
    }
}

#[test]
fn no_download_waits_long_for_the_share_of_a_node_that_has_stopped() {
    for what in ["dies", "stops"] {
        let mut settings = downloads(8);
        settings.incidents =
            Incident::script(&format!("1000 ms node-3 {what}\n20000 ms node-3 dies")).unwrap();
        let report = run_twice(&settings);
        eprintln!("{what}: {:.2} of the bound, {report:?}", report.ratio());
        assert!(report.ratio() < 1.3 && report.longest_read < Duration::from_secs(2), "{what}: {report:?}");
    }
}

#[test]
fn peers_and_scheduler_agree_on_the_number_of_relays() {
    assert_eq!(RELAYS, d7y_scheduler_core::choice::RELAYS);
}

#[test]
fn when_the_seed_dies_midway_the_origin_is_read_once() {
    let mut settings = settings(16);
    settings.incidents = Incident::script("500 ms seed-0 dies").unwrap();
    let report = run_twice(&settings);
    // The read ends with the last piece that is missing: the reader has the three behind it.
    assert_eq!(report.origin_bytes, report.task_bytes - 3 * u64::from(settings.piece_bytes));
}

#[test]
fn containers_start_long_before_their_nodes_have_the_image() {
    let settings = Settings { reads: 20, ..Settings::gigabit(30) };
    let (start, whole) = (d7y_sim::time_to_start(&settings), run(&settings).makespan);
    assert!(!start.is_zero() && start * 2 < whole, "{start:?} of {whole:?}");
}

/// If every node read from the seed, four times as many nodes would take four times as long.
#[test]
fn a_mass_start_does_not_queue_at_the_seed() {
    let start = |nodes| d7y_sim::time_to_start(&Settings { reads: 40, ..Settings::gigabit(nodes) });
    let (few, many) = (start(50), start(200));
    assert!(many < few * 3 / 2, "{few:?}, then {many:?}");
}
