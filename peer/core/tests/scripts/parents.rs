//! Links, readers and the end of a task.

use crate::liars::ROTTEN_SEED;
use crate::play;

#[test]
fn a_parent_that_was_killed_is_dialled_again_and_serves() {
    play(
        "node
        0 ms scheduler names seed-0
        0 ms me reads 0
        5000 ms seed-0 dies
        5000 ms me reads 9
        by 5000 ms dials seed-0
        5300 ms seed-0 recovers
        by 6300 ms serves 9
        at most 0 times reads the origin",
    );
}

#[test]
fn a_parent_that_does_not_know_the_task_yet_is_asked_again() {
    play(
        "node
        0 ms scheduler names node-1
        0 ms node-1 has no table
        0 ms me preheats
        until 400 ms never gets
        400 ms node-1 has 0 to 0
        700 ms node-1 has 5 to 6
        by 700 ms gets 5 from node-1",
    );
}

#[test]
fn seeds_that_become_known_later_are_parents_too() {
    play(
        "node
        0 ms me reads 3
        500 ms seeds are seed-0
        by 505 ms serves 3",
    );
}

#[test]
fn the_schedulers_word_takes_no_seed_away() {
    play(
        "node
        0 ms seeds are seed-0
        0 ms scheduler names node-1
        0 ms node-1 has 0 to 2
        0 ms me reads 0
        100 ms scheduler names node-2
        100 ms node-2 has 0 to 2
        200 ms me reads 12
        by 205 ms gets 12 from seed-0",
    );
}

#[test]
fn parents_outlast_the_scheduler() {
    play(
        "node
        0 ms scheduler names node-1
        0 ms me reads 0
        100 ms scheduler dies
        2000 ms node-1 dies
        2100 ms node-1 recovers
        5000 ms me reads 12
        by 5005 ms serves 12",
    );
}

#[test]
fn a_parent_that_only_lies_is_left_and_complained_of() {
    play(
        "node
        0 ms scheduler names node-1 seed-0
        0 ms node-1 lies
        0 ms seed-0 has 0 to 0
        0 ms me preheats
        by 100 ms complains of node-1
        by 100 ms drops node-1
        until 500000 ms never dials node-1",
    );
}

#[test]
fn a_parent_that_drips_keeps_no_reader_waiting() {
    play(
        "node
        0 ms scheduler names node-1 seed-0
        0 ms node-1 drips
        0 ms me reads 3
        by 600 ms serves 3
        700 ms me reads 12
        by 705 ms serves 12",
    );
}

#[test]
fn a_stopped_preheat_ends_its_download_unless_something_else_needs_it() {
    for (need, outcome) in [
        ("", "by 100 ms lets go\n200 ms seed-0 has 5 to 12\nuntil 60000 ms never gets"),
        ("0 ms me reads 9", "until 150 ms never lets go\n200 ms seed-0 has 5 to 12\nby 300 ms serves 9"),
        ("0 ms me has an image", "until 150 ms never lets go"),
    ] {
        play(&format!(
            "node
            0 ms scheduler names seed-0
            0 ms seed-0 has 0 to 4
            0 ms me preheats
            {need}
            100 ms me stops preheating
            {outcome}"
        ));
    }
}

#[test]
fn a_whole_task_is_let_go_at_once_and_its_parents_are_forgotten() {
    play(
        "node
        0 ms scheduler names seed-0
        0 ms me preheats
        by 50 ms lets go
        by 50 ms forgets the task
        until 60000 ms never asks",
    );
}

#[test]
fn a_piece_that_the_disk_loses_right_afterwards_is_fetched_at_once() {
    play(
        "node
        0 ms scheduler names seed-0
        0 ms me preheats
        by 50 ms lets go
        60 ms me has the table
        60 ms me reads 3
        by 65 ms serves 3",
    );
}

#[test]
fn readers_of_an_evicted_task_ask_again() {
    play(
        "node
        0 ms scheduler names nobody
        0 ms me reads 3
        100 ms me evicts
        by 100 ms dismisses 3
        by 100 ms forgets the task
        until 100000 ms never reads the origin",
    );
}

#[test]
fn a_holder_that_talks_and_never_delivers_is_left() {
    play(
        "node
        0 ms scheduler names seed-0
        0 ms seed-0 withholds
        0 ms seed-0 says nonsense
        0 ms me reads 3
        by 10300 ms complains of seed-0
        by 10300 ms drops seed-0",
    );
}

/// Each layer of an image waited a second for a holder to come back that had never gone.
#[test]
fn a_holder_that_lies_is_not_waited_for_as_one_that_restarts_is() {
    let read = |illness| {
        format!(
            "node\n0 ms scheduler names seed-0 lease seed-1\n0 ms seed-1 has 0 to 0\n0 ms seed-0 {illness}\n0 ms me has the table\n0 ms me reads 3"
        )
    };
    play(&format!("{}\nby 300 ms asks seed-1 to read 3", read("lies")));
    play(&format!("{}\nuntil 990 ms never asks seed-1 to read", read("dies")));
}

#[test]
fn a_piece_that_is_rotten_again_after_its_holder_has_repaired_it_is_complained_of() {
    play(&format!(
        "{ROTTEN_SEED}
        until 900 ms never complains
        900 ms seed-0 has 3 to 4
        by 905 ms complains of seed-0"
    ));
}

/// Two complaints would move the origin lease away from the seed in the middle of its read.
#[test]
fn an_eviction_costs_one_miss_and_no_complaint() {
    for evicted in ["has no table", "has 0 to 0"] {
        play(&format!(
            "node
            0 ms scheduler names seed-0
            0 ms me reads 15
            100 ms seed-0 {evicted}
            100 ms me reads 0
            200 ms scheduler names lease seed-0
            1500 ms seed-0 has 0 to 1
            by 1800 ms serves 0
            1800 ms me reads 1
            2000 ms seed-0 has 0 to 16
            by 2005 ms serves 1
            at most 0 times complains
            at most 1 times gets 1 from seed-0"
        ));
    }
}
