//! A cloud's network, which limits each connection to the origin and each flow between peers.

use d7y_concurrency::JOINED_PER_SERVER;
use d7y_sim::{Reading, Settings, run};

fn cold(settings: Settings) -> Settings {
    Settings { is_seeded: false, streams_ahead: true, ..settings }
}

fn download(settings: Settings) -> Settings {
    Settings { reading: Reading::Download, reads: settings.pieces, ..settings }
}

/// A new layer crosses two links one after the other, because nodes get no chunk before its index.
fn for_container(settings: &Settings, share: f64) -> f64 {
    if settings.is_seeded { share } else { share / 2.0 }
}

/// Checks the last node's share of its link, the origin's one copy, and the connections at the seed.
fn check(settings: &Settings, least_share: f64) {
    let report = run(settings);
    let (Settings { nodes, is_seeded, reading, .. }, share) = (settings, 1.0 / report.ratio());
    let what = format!("{nodes} nodes, seeded: {is_seeded}, {reading:?}: {share:.2} of the link, {report:?}");
    eprintln!("{what}");
    assert!((least_share..1.0).contains(&share), "{what}");
    assert_eq!(report.origin_bytes, if *is_seeded { 0 } else { report.task_bytes }, "{what}");
    assert!(report.most_seed_connections <= nodes + 1 + JOINED_PER_SERVER, "{what}");
}

/// One connection would carry 0.19 of the link from the seed, and 0.03 from the origin.
#[test]
fn one_node_fills_its_link_from_the_seed_and_from_the_origin() {
    for settings in [Settings::cloud(1), cold(Settings::cloud(1))] {
        check(&settings, for_container(&settings, 0.8));
        check(&download(settings), 0.8);
    }
}

#[test]
fn eight_nodes_fill_their_links() {
    for settings in [Settings::cloud(8), cold(Settings::cloud(8))] {
        check(&settings, for_container(&settings, 0.7));
        check(&download(settings), 0.7);
    }
}

#[test]
fn a_thousand_nodes_fill_their_links_from_one_seed() {
    check(&Settings::cloud(d7y_skip::size(100, 1000)), 0.7);
}

#[test]
fn a_thousand_nodes_cost_the_origin_one_copy() {
    check(&cold(Settings::cloud(d7y_skip::size(100, 1000))), 0.4);
}
