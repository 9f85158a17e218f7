//! Outages of a link, of the control plane and of a registry.

use std::fmt::Write;

use crate::origins::EMPTY_HOLDER;
use crate::play;

#[test]
fn a_read_resumes_within_three_seconds_after_each_of_many_outages() {
    for lasts in [3500, 6000, 9000, 20_000] {
        let mut script =
            "node\n0 ms seeds are seed-0\n0 ms origin answers away\n0 ms me has the table\n0 ms me reads 15"
                .to_owned();
        for outage in 0..8 {
            let (begins, piece) = (1000 + outage * 30_000, 14 - outage);
            let (ends, by) = (begins + lasts, begins + lasts + 3000);
            let lines = format!(
                "{begins} ms seed-0 is cut off\n{begins} ms me reads {piece}\n{ends} ms seed-0 recovers"
            );
            write!(script, "\n{lines}\nby {by} ms serves {piece}").unwrap();
        }
        play(&script);
    }
}

#[test]
fn a_read_resumes_within_three_seconds_after_an_outage_of_the_registry() {
    for cluster in ["scheduler names lease me", "seeds are"] {
        let fails = |how| {
            format!("node\n0 ms {cluster}\n0 ms origin answers {how}\n0 ms me has the table\n0 ms me reads 3")
        };
        for ends in (11_000..100_000).step_by(4700) {
            play(&format!(
                "{}\n{ends} ms origin answers well\nby {} ms serves 3",
                fails("unreachable"),
                ends + 1000
            ));
        }
        play(&format!("{}\nuntil 100000 ms never serves\nat most 4 times reads the origin", fails("503")));
    }
}

#[test]
fn a_seed_without_a_scheduler_keeps_trying_an_unreachable_registry_and_says_that_it_fails() {
    let asked = "seed\n0 ms origin answers unreachable\n0 ms me has the table\n0 ms node-1 asks for 0";
    play(&format!(
        "{asked}\n3000 ms node-2 asks for 3\nby 3000 ms declines\n9000 ms origin answers well\nby 10000 ms has all"
    ));
    // Its askers have gone.
    play(&format!("{asked}\n22000 ms origin answers well\nuntil 90000 ms never has all"));
}

#[test]
fn a_node_that_gets_the_lease_does_not_wait_for_the_former_holders_promise() {
    play(&format!(
        "{EMPTY_HOLDER}
        12000 ms scheduler names lease me
        by 12500 ms serves 3"
    ));
}

#[test]
fn a_seed_that_returns_without_the_piece_is_asked_to_read_at_once() {
    for ends in (20_000..26_000).step_by(500) {
        play(&format!(
            "node
            0 ms seeds are seed-0
            0 ms seed-0 has 0 to 0
            0 ms seed-0 dies
            0 ms origin answers away
            0 ms me reads 3
            {ends} ms seed-0 recovers
            by {} ms reaches seed-0",
            ends + 1600
        ));
    }
}

/// The first image has found out at 14 s at the latest that no seed answers.
fn cut_off(fault: &str) -> String {
    format!(
        "node
        0 ms seeds are seed-0
        0 ms seed-0 {fault}
        0 ms me opens
        until 9900 ms never reads the origin
        by 14000 ms has the table
        20000 ms me evicts"
    )
}

#[test]
fn only_the_first_image_waits_for_a_control_plane_that_is_down() {
    for fault in ["dies", "is cut off"] {
        play(&format!("{}\n600000 ms me opens\nby 600000 ms reads the origin", cut_off(fault)));
    }
}

#[test]
fn a_seed_or_scheduler_that_returns_is_used_again() {
    for (returns, parent) in [
        ("seed-0 recovers", "seed-0"),
        ("seeds are seed-1", "seed-1"),
        ("scheduler names reader node-1", "node-1"),
    ] {
        play(&format!(
            "{}
            30000 ms {returns}
            32100 ms me opens
            by 32105 ms asks {parent} for the table
            at most 1 times reads the origin",
            cut_off("dies")
        ));
    }
}

#[test]
fn a_seed_whose_idle_connection_outlasted_an_outage_is_used_again() {
    play(
        "node
        0 ms seeds are seed-0
        0 ms me reads 3
        by 500 ms serves 3
        1000 ms me evicts
        1000 ms seed-0 is cut off
        1000 ms me opens
        by 15000 ms has the table
        16000 ms me evicts
        16000 ms seed-0 recovers
        25000 ms me opens
        by 25005 ms asks seed-0 for the table",
    );
}

#[test]
fn a_seed_that_answers_is_waited_for_by_every_image() {
    play(&format!("{}\n30000 ms me opens\nuntil 39900 ms never reads the origin", cut_off("says away")));
}

/// Other peers do not trust a node's table, so they would read the layer again unless the node kept its bytes for them.
#[test]
fn a_node_reads_for_all_after_the_seed_has_given_up_on_the_registry() {
    for first in ["seed-0", "node-1"] {
        play(&format!(
            "node
            0 ms scheduler names reader {first}
            0 ms {first} says working
            0 ms me opens
            4500 ms {first} says away
            5000 ms scheduler names reader me
            by 5200 ms reads the origin with 3 tries for all"
        ));
    }
}
