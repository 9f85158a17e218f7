//! Faults that were seen in real clusters, one script each. `tests/integration/daemons/unhealthy` has the test with real peers beside each.

use crate::handovers::FAILING_SEED;
use crate::play;

#[test]
fn c1_a_bad_reply_is_no_changed_layer() {
    play(
        "node
        0 ms scheduler names lease me
        0 ms origin answers badly
        0 ms me reads 3
        by 3000 ms reads the origin from 3
        3100 ms origin answers well
        by 13500 ms reads the origin from 3
        by 13500 ms serves 3",
    );
}

#[test]
fn c1_after_a_bad_reply_a_living_seed_is_asked() {
    play(
        "node
        0 ms scheduler names lease me
        0 ms origin answers otherwise
        0 ms me reads 3
        by 3000 ms reads the origin
        4000 ms scheduler names seed-0
        by 4010 ms serves 3
        at most 1 times reads the origin",
    );
}

#[test]
fn c2_a_seed_rides_out_an_unhealthy_registry() {
    play(&format!(
        "{FAILING_SEED}
        by 5 ms rides it out
        until 10000 ms never gives up
        10000 ms origin answers well
        by 12010 ms has the table
        at most 7 times reads the origin"
    ));
}

#[test]
fn c2_its_followers_leave_the_registry_alone_meanwhile() {
    play(
        "node
        0 ms scheduler names reader seed-0
        0 ms seed-0 says working
        0 ms me opens
        until 120000 ms never reads the origin
        120000 ms seed-0 is done
        by 121010 ms has the table
        at most 0 times complains",
    );
}

#[test]
fn c3_after_seed_and_node_have_failed_the_next_one_reads_at_once() {
    play(
        "node
        0 ms scheduler names reader seed-0
        0 ms seed-0 dies
        0 ms node-1 dies
        0 ms me opens
        by 5 ms complains of seed-0
        2000 ms scheduler names reader node-1
        by 2005 ms complains of node-1
        4000 ms scheduler names reader me
        by 4005 ms reads the origin",
    );
}

#[test]
fn c4_a_seed_that_calls_a_layer_corrupt_is_not_believed() {
    play(
        "node
        0 ms scheduler names reader seed-0
        0 ms seed-0 says misnamed
        0 ms me opens
        by 10 ms reads the origin with 1 tries
        by 10 ms has the table",
    );
}

#[test]
fn c5_a_parent_whose_first_piece_is_bad_is_asked_once() {
    play(
        "node
        0 ms seeds are seed-0
        0 ms seed-0 lies
        0 ms me opens
        by 11000 ms reads the origin
        at most 1 times asks seed-0 for the table",
    );
}

#[test]
fn c5_a_parent_that_works_for_ever_is_left() {
    play(
        "node
        0 ms seeds are seed-0
        0 ms seed-0 says working
        0 ms me opens
        until 599000 ms never leaves its parent
        by 602000 ms leaves its parent
        by 1210000 ms reads the origin",
    );
}

#[test]
fn c6_one_rotten_piece_at_the_only_seed_costs_that_piece_and_the_seed_is_told() {
    play(
        "node
        0 ms scheduler names seed-0
        0 ms origin answers 503
        0 ms seed-0 rots at 3
        0 ms me reads 3
        100 ms me reads 9
        by 105 ms serves 9
        by 1300 ms asks seed-0 to read 3
        2000 ms seed-0 rots at none
        2000 ms seed-0 has 3 to 4
        by 2005 ms serves 3
        at most 0 times drops seed-0",
    );
}

#[test]
fn c7_two_broken_promises_end_it() {
    play(
        "node
        0 ms scheduler names node-1 seed-0
        0 ms node-1 denies
        0 ms me reads 3
        by 20 ms gets 3 from seed-0
        by 20 ms serves 3
        at most 2 times gets 3 from node-1",
    );
}

#[test]
fn c8_a_read_is_asked_of_another_when_its_parent_stands_still() {
    play(
        "node
        0 ms scheduler names node-1 seed-0
        0 ms me reads 0
        by 10 ms serves 0
        100 ms node-1 stops
        100 ms me reads 12
        by 100 ms gets 12 from node-1
        by 450 ms gets 12 from seed-0
        by 450 ms serves 12
        by 450 ms cancels 12 at node-1",
    );
}

#[test]
fn c8_the_origins_turn_counts_from_the_read_when_the_only_seed_hangs() {
    play(
        "node
        0 ms scheduler names seed-0
        0 ms me reads 0
        100 ms seed-0 stops
        100 ms me reads 12
        by 3300 ms complains of seed-0
        3300 ms scheduler names lease me
        by 3800 ms serves 12",
    );
}

#[test]
fn c9_waiting_for_a_slot_does_not_show_that_a_layer_comes() {
    play(
        "node
        0 ms scheduler names reader seed-0
        0 ms seed-0 says working
        0 ms me opens
        until 30000 ms never tells that it comes
        30000 ms seed-0 says supplied
        by 31010 ms tells that it comes
        until 60000 ms never tells that it comes",
    );
}

#[test]
fn c10_an_opening_that_has_ended_leaves_nothing() {
    play(
        "node
        0 ms scheduler names seed-0
        0 ms seed-0 has no table
        0 ms me opens
        1000 ms me stops opening
        by 1000 ms forgets the task
        until 100000 ms never asks",
    );
}

#[test]
fn c11_the_first_read_waits_for_neither_scheduler_nor_names() {
    play(
        "node
        0 ms scheduler names node-1
        0 ms scheduler stops
        0 ms seeds may be seed-0 seed-1
        0 ms seed-1 is cut off
        0 ms me reads 3
        by 5 ms serves 3",
    );
}

#[test]
fn c12_a_read_has_parents_whatever_became_of_an_earlier_caller() {
    play(
        "node
        0 ms seeds are seed-0
        0 ms me has the table
        until 5000 ms never dials
        5000 ms me reads 3
        5000 ms me gives up reading
        5001 ms me reads 9
        by 5005 ms serves 9",
    );
}

#[test]
fn readers_of_lost_pieces_fail_and_later_ones_do_not_wait_again() {
    for answer in ["404", "401", "misnamed", "otherwise"] {
        play(&format!(
            "node
            0 ms scheduler names lease me
            0 ms origin answers {answer}
            0 ms me reads 3
            until 9900 ms never refuses
            by 10500 ms refuses 3
            11000 ms me reads 4
            by 12500 ms refuses 4"
        ));
    }
}

#[test]
fn c13_a_refusal_of_one_registry_does_not_stand_for_the_next_image() {
    play(
        "node
        0 ms scheduler names lease me
        0 ms origin answers 404
        0 ms me reads 3
        by 10500 ms refuses 3
        11000 ms me reads 3
        by 21500 ms refuses 3
        22000 ms origin answers well
        22000 ms me has another image
        22000 ms me reads 3
        by 25000 ms serves 3",
    );
}
