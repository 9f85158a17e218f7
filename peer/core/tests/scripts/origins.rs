//! Back to source: the peer that reads an origin again, and its moment.

use crate::play;

pub const EMPTY_HOLDER: &str =
    "node\n0 ms scheduler names lease node-1\n0 ms node-1 has 0 to 0\n0 ms me reads 3";
const CUT_OFF_SEED: &str = "node\n0 ms scheduler names seed-0\n0 ms seed-0 is cut off\n0 ms me reads 3";

#[test]
fn the_leases_holder_is_asked_after_a_second_and_less_and_less_often() {
    play(&format!(
        "{EMPTY_HOLDER}
        until 990 ms never asks node-1 to read
        by 1300 ms asks node-1 to read 3
        until 39000 ms never reads the origin
        at most 8 times asks node-1 to read"
    ));
}

/// A holder that is asked reads all of the task from its disk again.
#[test]
fn no_peer_is_asked_to_read_once_a_holder_has_appeared() {
    for (lease, ms) in [("", 400), ("", 900), (" lease me", 900)] {
        play(&format!(
            "node
            0 ms scheduler names seed-0{lease}
            0 ms seed-0 has 0 to 0
            0 ms me reads 3
            {ms} ms seed-0 has 0 to 16
            by 1000 ms serves 3
            until 10000 ms never asks seed-0 to read
            at most 0 times reads the origin"
        ));
    }
}

#[test]
fn a_node_reads_for_itself_when_the_leases_holder_never_does() {
    play(&format!(
        "{EMPTY_HOLDER}
        by 61000 ms reads the origin from 3
        by 61000 ms serves 3"
    ));
}

#[test]
fn a_node_that_alone_does_not_reach_the_holder_reads_once_the_scheduler_has_had_its_say() {
    play(&format!(
        "{CUT_OFF_SEED}
        by 1300 ms asks seed-0 to read
        until 5000 ms never reads the origin
        by 5500 ms serves 3"
    ));
}

#[test]
fn it_does_not_when_others_have_the_same_trouble() {
    play(&format!(
        "{CUT_OFF_SEED}
        4500 ms node-1 has 0 to 0
        4500 ms scheduler names lease node-1
        by 7000 ms asks node-1 to read 3
        until 30000 ms never reads the origin"
    ));
}

#[test]
fn nor_when_the_scheduler_is_out_of_reach_as_well() {
    play(&format!(
        "{CUT_OFF_SEED}
        500 ms scheduler stops
        until 39000 ms never reads the origin
        by 60000 ms serves 3"
    ));
}

#[test]
fn without_a_scheduler_seeds_are_asked_in_turn_and_then_the_node_reads() {
    play(
        "node
        0 ms seeds are seed-0 seed-1
        0 ms seed-0 dies
        0 ms seed-1 dies
        0 ms me reads 3
        by 2000 ms asks seed-0 to read
        by 3000 ms asks seed-1 to read
        until 9900 ms never reads the origin
        by 15000 ms serves 3",
    );
}

#[test]
fn a_seed_that_is_asked_and_knows_nobody_reads_at_once() {
    play(
        "seed
        0 ms me has the table
        100 ms node-1 asks for 3
        by 100 ms agrees
        by 110 ms reads the origin from 3 to 16",
    );
}

/// The names cover both results of the rendezvous between the seed and the node.
#[test]
fn a_seed_that_waits_for_the_same_pieces_reads_for_a_node_at_once() {
    for node in 1..9 {
        play(&format!(
            "seed
            0 ms me reads 5
            1500 ms node-{node} asks for 3
            by 1500 ms agrees
            by 1510 ms reads the origin from 3 to 16"
        ));
    }
}

#[test]
fn a_seed_that_is_asked_takes_from_parents_what_they_have_and_reads_the_rest() {
    play(
        "seed
        0 ms scheduler names node-2 lease me
        0 ms node-2 has 8 to 16
        0 ms me has the table
        100 ms node-1 asks for 3
        by 200 ms gets
        by 1000 ms reads the origin from 3 to 8",
    );
}

#[test]
fn a_seed_whose_parents_have_all_reads_nothing() {
    play(
        "seed
        0 ms scheduler names node-2
        0 ms me has the table
        100 ms node-1 asks for 3
        by 200 ms lets go
        until 60000 ms never reads the origin",
    );
}

#[test]
fn a_holder_that_is_doubted_looks_at_its_disk_now_and_then() {
    play(
        "seed
        0 ms me has all
        100 ms node-1 asks for 3
        by 100 ms rechecks
        5000 ms node-2 asks for 3
        9000 ms node-3 asks for 3
        until 10000 ms never rechecks
        11000 ms node-1 asks for 3
        by 11000 ms rechecks",
    );
}

#[test]
fn a_node_does_not_read_for_another_while_somebody_has_all() {
    play(
        "node
        0 ms scheduler names seed-0
        0 ms me reads 0
        100 ms node-1 asks for 3
        by 100 ms declines",
    );
}

#[test]
fn a_seed_whose_origin_did_not_help_says_so_to_the_next_asker() {
    play(
        "seed
        0 ms origin answers 404
        0 ms me has the table
        100 ms node-1 asks for 3
        by 110 ms reads the origin
        2000 ms node-2 asks for 3
        by 2000 ms declines
        at most 1 times reads the origin",
    );
}

#[test]
fn the_origin_is_not_read_for_readers_that_have_left() {
    play(
        "node
        0 ms scheduler names lease me
        0 ms me reads 3
        400 ms me gives up reading
        until 100000 ms never reads the origin",
    );
}

#[test]
fn a_preheat_is_no_reason_to_wait_for_earlier_failures() {
    play(
        "node
        0 ms scheduler names lease me
        0 ms origin answers 503
        0 ms me reads 3
        100000 ms me gives up reading
        at most 4 times reads the origin
        101000 ms origin answers well
        101000 ms me preheats
        by 104000 ms lets go",
    );
}

/// Counted from its beginning, all nodes of a long preheat would take themselves for alone as soon as a holder is missing.
#[test]
fn a_long_preheat_counts_its_wait_from_the_last_thing_that_came() {
    play(
        "node
        0 ms scheduler names node-1
        0 ms node-1 has 0 to 0
        0 ms me preheats
        0 ms me evicts
        100000 ms scheduler names lease node-1
        100000 ms me has the table
        100000 ms me wants all
        until 139000 ms never reads the origin",
    );
}

#[test]
fn the_next_holder_of_the_lease_is_asked_at_once_however_long_the_last_one_was_silent() {
    play(
        "node
        0 ms scheduler names lease node-1
        0 ms node-1 dies
        0 ms node-2 has 0 to 0
        0 ms me reads 3
        5000 ms scheduler names lease node-2
        by 5300 ms asks node-2 to read 3",
    );
}

/// It read the origin again and again, kept the lease, and the containers of all nodes waited in vain.
#[test]
fn a_seed_without_room_gives_the_lease_up() {
    play(
        "seed
        0 ms scheduler names lease me
        0 ms me has no room
        0 ms me has the table
        100 ms node-1 asks for 3
        by 110 ms reads the origin
        by 110 ms resigns
        1000 ms node-1 asks for 3
        by 1000 ms declines
        at most 1 times resigns",
    );
}

/// Its early looks had backed off beyond its turn.
#[test]
fn the_leases_holder_reads_at_its_turn_however_often_it_has_looked_before() {
    play(
        "node
        0 ms scheduler names node-1 lease me
        0 ms node-1 has 0 to 0
        0 ms me reads 3
        600 ms node-1 has 9 to 10
        600 ms me reads 9
        until 3000 ms never reads the origin
        by 3500 ms reads the origin",
    );
}

/// Each node of the half without scheduler and seed read the layer.
#[test]
fn nodes_that_have_lost_scheduler_and_seed_ask_the_first_among_themselves() {
    play(
        "node
        0 ms scheduler names node-1 node-2 node-3 node-4
        0 ms node-1 has 0 to 1
        0 ms node-2 has 0 to 1
        0 ms node-3 has 0 to 1
        0 ms node-4 has 0 to 1
        0 ms me reads 0
        100 ms scheduler dies
        100 ms me reads 3
        by 1500 ms asks
        until 39000 ms never reads the origin",
    );
}

#[test]
fn a_read_of_which_nothing_is_kept_is_not_begun_again_beside_itself() {
    play(
        "seed
        0 ms scheduler names lease me
        0 ms origin takes 60000 ms
        0 ms me has no room
        0 ms me has the table
        100 ms node-1 asks for 3
        by 110 ms resigns
        30000 ms node-1 asks for 3
        by 30000 ms declines
        until 59000 ms never reads the origin
        at most 1 times reads the origin",
    );
}

/// It read up to what the parent had promised, and half a second later all again.
#[test]
fn a_read_does_not_end_before_pieces_that_a_parent_has_and_does_not_send() {
    play(
        "node
        0 ms scheduler names node-1 lease me
        0 ms node-1 has 8 to 16
        0 ms node-1 withholds
        0 ms me has the table
        0 ms node-2 asks for 3
        by 3000 ms reads the origin from 3 to 16",
    );
}

#[test]
fn a_seed_without_memory_passes_the_lease_once_and_only_with_a_scheduler() {
    play(
        "seed
        0 ms scheduler names lease me
        0 ms me has discarded
        0 ms me has the table
        100 ms node-1 asks for 3
        by 110 ms resigns
        until 19000 ms never reads the origin
        20000 ms node-1 asks for 3
        by 20010 ms reads the origin
        at most 1 times resigns",
    );
    play(
        "seed
        0 ms scheduler dies
        0 ms me has discarded
        0 ms me has the table
        100 ms node-1 asks for 3
        by 3000 ms reads the origin",
    );
}
