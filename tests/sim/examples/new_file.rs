//! `cargo run --release -p d7y-sim --example new_file -- NODES...`: compares three ways to spread a new file on a cloud's network.
//!
//! Each cell has the share of the link at the median node and at the last node, and the copies that the seed sent.

use std::process::ExitCode;
use std::time::Duration;

use d7y_sim::{Condition, Disk, Incident, Reading, Settings, Spread, run};

/// Each of the origin's connections reads about five ranges, which are half done on average.
const TRAIL: f64 = 0.1;

fn main() -> ExitCode {
    let Ok(sizes) = std::env::args().skip(1).map(|nodes| nodes.parse()).collect::<Result<Vec<_>, _>>() else {
        eprintln!("usage: new_file NODES...");
        return ExitCode::from(2);
    };
    println!("| Nodes | Case | Line | Swarm |\n|---|---|---|---|");
    for nodes in sizes {
        for (case, settings) in cases(nodes) {
            let cells = [Spread::Line, Spread::Swarm].map(|spread| {
                let report = run(&Settings { spread, ..settings.clone() });
                let [median, last] =
                    [report.median, report.makespan].map(|time| report.bound.div_duration_f64(time));
                format!("{median:.2}, {last:.2}, {:.2}", report.seed_bytes as f64 / report.task_bytes as f64)
            });
            println!("| {nodes} | {case} | {} |", cells.join(" | "));
        }
    }
    ExitCode::SUCCESS
}

fn cases(nodes: usize) -> [(&'static str, Settings); 5] {
    let cloud = Settings::cloud(nodes);
    let bytes = u64::from(cloud.pieces) * u64::from(cloud.piece_bytes);
    let disk = Disk { rate: cloud.node_rate / 10.0, buffer_bytes: bytes / 10, cache_bytes: bytes / 2 };
    let death = Incident::of(Duration::from_secs(3), "node-1", Condition::Dead);
    let download = Settings {
        is_seeded: false,
        streams_ahead: true,
        origin_trail: TRAIL,
        reading: Reading::Download,
        reads: cloud.pieces,
        ..cloud
    };
    [
        ("preheat", Settings { reads: 0, ..download.clone() }),
        ("download", download.clone()),
        ("one slow link", Settings { slow_link: Some(download.node_rate / 4.0), ..download.clone() }),
        ("one slow disk", Settings { slow_disk: Some(disk), ..download.clone() }),
        ("one death", Settings { incidents: vec![death], ..download }),
    ]
}
