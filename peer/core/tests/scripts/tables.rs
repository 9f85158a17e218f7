//! Openings: the waits for scheduler and seeds, and the choice of the peer that reads.

use crate::play;

#[test]
fn a_node_without_a_cluster_reads_at_once() {
    play(
        "node
        0 ms me opens
        by 0 ms reads the origin with 3 tries",
    );
}

#[test]
fn a_silent_scheduler_is_waited_for_a_second_and_then_the_seeds_are_asked() {
    play(
        "node
        0 ms seeds are seed-0
        0 ms scheduler names node-1
        0 ms scheduler stops
        0 ms me opens
        until 999 ms never asks seed-0
        by 1000 ms asks seed-0 for the table",
    );
}

#[test]
fn a_slow_scheduler_sends_nobody_to_the_origin_before_time() {
    play(
        "node
        0 ms scheduler names node-1
        0 ms scheduler stops
        0 ms me opens
        until 9900 ms never reads the origin
        by 12500 ms reads the origin",
    );
}

#[test]
fn seeds_say_their_ids_before_one_of_them_is_chosen() {
    play(
        "node
        0 ms seeds may be seed-0
        0 ms me opens
        until 300 ms never asks seed-0
        300 ms seeds are seed-0
        by 300 ms asks seed-0 for the table",
    );
}

#[test]
fn a_new_word_of_the_scheduler_ends_the_pause_between_two_rounds() {
    play(
        "node
        0 ms scheduler names node-1
        0 ms node-1 has no table
        0 ms me opens
        5000 ms scheduler names node-2
        by 5005 ms has the table
        at most 10 times asks node-1",
    );
}

#[test]
fn a_restarted_schedulers_earlier_word_does_not_count() {
    play(
        "node
        0 ms scheduler names node-1
        0 ms node-1 has no table
        0 ms me opens
        2000 ms scheduler stops
        2000 ms scheduler restarts
        at most 5 times asks node-1
        until 8000 ms never reads the origin
        at most 5 times asks node-1",
    );
}

#[test]
fn a_refusal_of_the_peer_that_reads_for_all_is_told_and_anothers_is_not() {
    play(
        "node
        0 ms scheduler names node-1 seed-0
        0 ms node-1 says away
        0 ms seed-0 says 404
        0 ms me opens
        by 20 ms gives up with NotFound
        at most 1 times tells that it is declined",
    );
}

#[test]
fn a_seeds_lack_of_credentials_sends_the_node_to_the_origin() {
    play(
        "node
        0 ms scheduler names reader seed-0
        0 ms seed-0 says 401
        0 ms me opens
        by 10 ms tells that it is declined
        by 10 ms reads the origin with 3 tries",
    );
}

#[test]
fn a_node_does_not_ride_out_an_unhealthy_registry_and_a_seed_not_for_ever() {
    for (role, gives_up) in [("node", "by 5 ms"), ("seed", "by 33000 ms")] {
        play(&format!(
            "{role}\n0 ms origin answers 503\n0 ms me opens\n{gives_up} gives up with Unavailable"
        ));
    }
}

#[test]
fn the_plan_of_an_evicted_task_is_not_that_of_its_next_opening() {
    play(
        "node
        0 ms scheduler names node-1
        0 ms me has the table
        0 ms me reads 0
        100 ms scheduler stops
        200 ms me opens
        by 200 ms lets go
        until 1100 ms never asks node-1",
    );
}

#[test]
fn holders_are_told_to_an_inquirer_and_forgotten() {
    play(
        "node
        0 ms seeds are seed-0
        0 ms scheduler names node-1
        0 ms me inquires
        by 1 ms knows node-1 seed-0
        by 1 ms forgets the task",
    );
}

/// Each node read the layer for itself, beside a seed that was well.
#[test]
fn a_seed_whose_way_to_the_origin_is_unhealthy_is_followed_by_the_next_seed_and_not_by_all_nodes() {
    for word in ["401", "badly", "misnamed"] {
        play(&format!(
            "node
            0 ms seeds are seed-0 seed-1
            0 ms scheduler names reader seed-0
            0 ms seed-0 says {word}
            0 ms me opens
            by 20 ms asks seed-1 for the table
            by 20 ms has the table
            at most 0 times reads the origin"
        ));
    }
}

#[test]
fn a_second_opinion_is_asked_once_and_counts_as_no_second_refusal() {
    for second in ["says 401", "dies"] {
        play(&format!(
            "node
            0 ms seeds are seed-0 seed-1 seed-2
            0 ms scheduler names reader seed-0
            0 ms seed-0 says 401
            0 ms seed-1 {second}
            0 ms seed-2 {second}
            0 ms me opens
            by 20 ms reads the origin
            at most 1 times tells that it is declined"
        ));
    }
}

/// The scheduler had not named it yet at the first complaint; there was no second one, and all nodes read the origin.
#[test]
fn a_liar_is_complained_of_for_as_long_as_it_is_named() {
    play(
        "node
        0 ms scheduler names reader seed-0
        0 ms seed-0 lies
        0 ms me opens
        by 5 ms complains of seed-0
        by 200 ms complains of seed-0
        300 ms scheduler names reader seed-1
        by 310 ms has the table
        at most 1 times asks seed-0",
    );
}

#[test]
fn a_parent_that_talks_without_a_sign_of_life_is_left() {
    play(
        "node
        0 ms seeds are seed-0
        0 ms seed-0 says nonsense
        0 ms me opens
        by 611000 ms leaves its parent
        by 612000 ms reads the origin",
    );
}

/// The only seed died while the scheduler restarted, and 24 nodes read the layer each.
#[test]
fn a_scheduler_that_was_just_lost_is_waited_for_by_a_node_that_knows_no_seed() {
    let lost = "node\n0 ms scheduler names nobody\n100 ms scheduler dies\n100 ms me opens";
    play(&format!("{lost}\nuntil 3000 ms never reads the origin\nby 4100 ms reads the origin"));
    play(&format!(
        "{lost}\n300 ms scheduler recovers\n300 ms scheduler restarts\n300 ms scheduler names reader node-1
        by 1000 ms has the table\nat most 0 times reads the origin"
    ));
}

/// A seed with a full disk complained of the one that was well, was believed, got the lease, and read the origin in vain.
#[test]
fn a_peers_own_disk_is_not_held_against_its_parent() {
    let full = "seed\n0 ms scheduler names seed-1\n0 ms me keeps nothing\n0 ms me opens\nuntil 5000 ms never complains";
    play(&format!(
        "{full}\nuntil 9900 ms never gives up\nby 11100 ms gives up\nat most 0 times reads the origin"
    ));
    play(&format!("{full}\n5000 ms me keeps all\nby 6100 ms has the table"));
}

#[test]
fn the_terms_of_a_read_depend_on_the_role_and_the_content() {
    for (role, after, what, terms) in [
        ("node", "", "layer", "2 tries for all once"),
        ("node", "", "mirrored-blob", "2 tries"),
        ("node", "", "blob", "3 tries"),
        ("seed", "", "blob", "2 tries for itself and would again"),
        ("seed", "", "file", "3 tries"),
        ("node", " after seed-0", "layer", "2 tries for all and would again"),
        ("node", " after seed-0", "file", "3 tries for all once"),
    ] {
        play(&format!(
            "{role}\n0 ms scheduler names reader me{after}\n0 ms me opens a {what}\nby 5 ms reads the origin with {terms}"
        ));
    }
    play("seed\n0 ms origin answers 503\n0 ms me opens a layer\nby 5 ms rides it out and counts");
    play("seed\n0 ms origin answers 503\n0 ms me opens a file\nuntil 5000 ms never rides it out and counts");
}

#[test]
fn a_verdict_is_checked_by_one_read_unless_the_client_pulls_anyway() {
    let (checks, leaves) =
        ("by 20 ms reads the origin with 1 tries", "by 20 ms gives up with BadReply\nat most 0 times reads");
    for (role, what, then) in [
        ("node", "layer", leaves),
        ("node", "blob", checks),
        ("node", "blob\n0 ms me now opens a mirrored-blob", leaves),
        ("seed", "layer", checks),
        ("seed", "layer\n0 ms origin sends a bad reply", leaves),
    ] {
        play(&format!(
            "{role}\n0 ms scheduler names reader seed-0\n0 ms seed-0 says badly\n0 ms me opens a {what}\n{then}"
        ));
    }
}
