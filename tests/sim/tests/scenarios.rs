//! What a sick swarm costs. `cargo run --release -p d7y-sim --example scenarios -- 0 2000` runs more of the last test's.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

use std::time::Duration;

use d7y_sim::{Incident, Report, Settings, run, scenario};

/// 20 MiB for eight nodes, with an origin that gives 100 Mbit/s.
fn swarm(script: &str) -> Settings {
    let incidents = Incident::script(script).unwrap();
    Settings { pieces: 160, origin_rate: 12.5e6, incidents, ..Settings::gigabit(8) }
}

fn play(script: &str) -> Report {
    run(&swarm(script))
}

/// Containers read 60 pieces each, which nobody has.
fn play_cold(seeds: usize, script: &str) -> Report {
    run(&Settings { seeds, is_seeded: false, reads: 60, ..swarm(script) })
}

#[test]
fn each_illness_costs_no_more_than_its_time() {
    // The script, the most copies that the origin gives, and the most seconds.
    for (script, copies, seconds) in [
        ("50 ms node-3 dies", 0, 1),
        ("50 ms node-3 stops", 0, 2),
        ("50 ms node-3 drips", 0, 2),
        ("50 ms node-3 lies", 0, 1),
        ("50 ms node-3 denies", 0, 1),
        ("50 ms node-3 withholds", 0, 2),
        ("50 ms scheduler restarts", 0, 1),
        ("0 ms node-3 is absent\n 5000 ms node-3 recovers", 0, 6),
        ("50 ms node-3 is cut off\n 3000 ms node-3 recovers", 0, 20),
        ("50 ms seed-0 stops\n 3000 ms seed-0 recovers", 0, 12),
        ("50 ms seed-0 dies\n 1000 ms seed-0 recovers", 0, 4),
        ("50 ms seed-0 dies", 1, 8),
        ("50 ms seed-0 stops", 1, 20),
        ("50 ms seed-0 withholds", 1, 20),
        ("50 ms seed-0 lies", 1, 8),
        ("50 ms seed-0 drips", 1, 20),
        ("50 ms seed-0 denies", 1, 20),
        // It can only read for itself.
        ("50 ms node-3 is cut off", 1, 80),
    ] {
        let report = play(script);
        let read = report.origin_bytes as f64 / report.task_bytes as f64;
        eprintln!("{script}: {read:.2} copies, {:?}", report.makespan);
        assert!(report.origin_bytes <= copies * report.task_bytes, "{script}: {report:?}");
        assert!(report.makespan < Duration::from_secs(seconds), "{script}: {report:?}");
    }
}

/// Each run asserts that no other peer ever is.
#[test]
fn liars_end_in_quarantine() {
    let late: String =
        (1..8).map(|node| format!("0 ms node-{node} is absent\n100 ms node-{node} recovers\n")).collect();
    let script = format!("0 ms seed-0 is absent\n50 ms node-0 boasts\n100 ms seed-0 recovers\n{late}");
    let report = run(&Settings { is_seeded: false, ..swarm(&script) });
    // One copy is its own.
    assert_eq!((report.quarantines, report.origin_bytes), (1, report.task_bytes * 2), "{report:?}");
    assert!(report.makespan < Duration::from_secs(6), "{report:?}");
    assert_eq!(play("50 ms seed-0 lies").quarantines, 1);
}

/// The half without scheduler and seed.
#[test]
fn each_half_of_a_network_that_comes_apart_reads_the_origin_once() {
    let apart = |word| (4..8).map(|node| format!("50 ms node-{node} {word}\n")).collect::<String>();
    let again: String = (4..8).map(|node| format!("5000 ms node-{node} recovers\n")).collect();
    for (script, copies, seconds) in [(apart("is apart"), 1.0, 60), (apart("is apart") + &again, 1.0, 30)] {
        let report = play(&script);
        let read = report.origin_bytes as f64 / report.task_bytes as f64;
        eprintln!("{script}: {read:.2} copies, {:?}", report.makespan);
        assert!(read <= copies && report.makespan < Duration::from_secs(seconds), "{script}: {report:?}");
    }
}

#[test]
fn the_trace_by_which_runs_are_compared_tells_scenarios_apart() {
    assert_ne!(scenario::check(8).unwrap().trace, scenario::check(24).unwrap().trace);
}

#[test]
fn whatever_befalls_a_swarm_all_get_all_and_the_origin_is_spared() {
    // The rest of a task is with a node that withholds it; a seed dies while the scheduler restarts; a node is cut off in the endgame.
    let found_once = [504, 543, 1558];
    let faults: Vec<String> = (0..d7y_skip::size(30, 150))
        .chain(found_once)
        .chain((scenario::DOWNLOADS..).take(d7y_skip::size(8, 40)))
        .filter_map(|number| scenario::check(number).err())
        .collect();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Eight containers read 60 of 160 pieces each, which nobody has. The seed that reads them falls ill at once, or when it has just
/// ended: then all that it has read is read again, in 1.7 s.
#[test]
fn an_unhealthy_seed_costs_what_it_has_read_and_keeps_no_container_waiting_for_long() {
    for (illness, copies_at_once) in [
        ("dies", 1),
        ("stops", 1),
        ("is cut off", 1),
        ("drips", 1),
        ("lies", 2),
        ("withholds", 2),
        ("denies", 2),
    ] {
        for (at, copies) in [(0, copies_at_once), (1750, 2)] {
            let report = play_cold(2, &format!("{at} ms seed-0 {illness}"));
            let what = format!("{at} ms {illness}: {report:?}");
            eprintln!("{what}");
            // One piece has dripped in before the lease is handed over.
            let dripped = if (illness, at) == ("drips", 0) { report.task_bytes / 160 } else { 0 };
            assert_eq!(report.origin_bytes, copies * report.task_bytes + dripped, "{what}");
            assert!(
                report.longest_read < Duration::from_secs(6) && report.makespan < Duration::from_secs(9),
                "{what}"
            );
            assert!(report.twice_bytes * 20 <= report.task_bytes * 8, "{what}");
        }
    }
}

/// It was left after 5 s. One that only pauses, as under load, is not to cost a second copy.
#[test]
fn a_seed_that_falls_silent_in_a_first_read_is_left_after_three_seconds() {
    for (script, is_left, milliseconds) in [
        ("1200 ms seed-0 stops", true, 7000),
        ("1200 ms seed-0 is cut off", true, 7000),
        ("1200 ms seed-0 stops\n2700 ms seed-0 recovers", false, 4500),
    ] {
        let report = play_cold(2, script);
        eprintln!("{script}: {:?}", report.makespan);
        assert_eq!(report.origin_bytes > report.task_bytes, is_left, "{script}: {report:?}");
        assert!(report.makespan < Duration::from_millis(milliseconds), "{script}: {report:?}");
    }
}

/// At 10 kB/s the first read took 35 minutes, and all nodes waited for it.
#[test]
fn a_first_read_that_drips_goes_to_the_next_seed_and_then_to_a_node() {
    for (seeds, script, seconds) in [
        (2, "0 ms seed-0 drips", 8),
        (2, "1000 ms seed-0 drips", 9),
        (1, "0 ms seed-0 drips", 8),
        (2, "0 ms seed-0 drips\n0 ms seed-1 drips", 11),
    ] {
        let report = play_cold(seeds, script);
        let lost_bytes = if script.starts_with("1000") { 13_000_000 } else { 500_000 };
        assert!(report.origin_bytes <= report.task_bytes + lost_bytes, "{script}: {report:?}");
        assert!(report.makespan < Duration::from_secs(seconds), "{script}: {report:?}");
    }
}

/// Seed, seed, node and seed again: then it is known that the origin is what is slow.
#[test]
fn an_origin_that_drips_for_all_costs_three_hand_overs_and_no_more() {
    let report = run(&Settings { seeds: 2, is_seeded: false, origin_rate: 200e3, ..swarm("") });
    let one_read = Duration::from_secs_f64(report.task_bytes as f64 / 200e3);
    assert!(report.origin_bytes * 10 <= report.task_bytes * 11, "{report:?}");
    assert!(report.makespan < one_read + Duration::from_secs(10), "{report:?}");
}

/// 20 MiB that no peer has, for nodes whose containerd pulls by itself after 15 s.
fn first_pull(nodes: usize, script: &str) -> Report {
    run(&Settings { nodes, is_seeded: false, client_waits: Some(Duration::from_secs(15)), ..swarm(script) })
}

#[test]
fn an_origin_that_recovers_in_time_sends_one_copy_and_no_node_fails() {
    // The script, and the most requests and seconds.
    for (script, requests, seconds) in [
        ("0 ms origin fails\n2000 ms origin recovers", 4, 6),
        ("0 ms origin fails\n10000 ms origin recovers", 8, 15),
        ("0 ms origin throttles", 8, 15),
        ("0 ms origin dies\n2500 ms origin recovers", 1, 6),
        ("500 ms origin dies\n2500 ms origin recovers", 2, 6),
    ] {
        for nodes in [8, 40] {
            let report = first_pull(nodes, script);
            let what = format!("{nodes} nodes, {script}: {report:?}");
            assert_eq!((report.failed, report.origin_bytes), (0, report.task_bytes), "{what}");
            assert!(report.origin_requests <= requests && report.makespan.as_secs() < seconds, "{what}");
        }
    }
}

#[test]
fn an_origin_that_stays_unhealthy_fails_all_nodes_in_time_and_gets_few_requests() {
    for (illness, requests, seconds) in
        [("denies", 1, 0), ("fails", 8, 15), ("stops", 8, 15), ("dies", 0, 15)]
    {
        for nodes in [8, 200] {
            let report = first_pull(nodes, &format!("0 ms origin {illness}"));
            let what = format!("{nodes} nodes, {illness}: {report:?}");
            assert!(report.failed == nodes && report.origin_requests <= requests, "{what}");
            assert!(report.last_failure.unwrap().as_secs() <= seconds, "{what}");
        }
    }
}

/// The seed dies with the only copy of most pieces, while containers read them.
#[test]
fn containers_resume_soon_after_an_outage_of_the_origin_that_then_sends_one_copy() {
    for ends in (5000..36_000).step_by(3100) {
        let script = format!("0 ms origin dies\n20 ms seed-0 dies\n{ends} ms origin recovers");
        let incidents = Incident::script(&script).unwrap();
        let report = run(&Settings { pieces: 40, reads: 40, incidents, ..Settings::gigabit(8) });
        assert!(report.makespan < Duration::from_millis(ends + 3000), "{script}: {report:?}");
        assert!(report.failed == 0 && report.origin_bytes <= report.task_bytes, "{script}: {report:?}");
    }
}
