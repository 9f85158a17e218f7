//! Accusations: the faults that a peer reports as lies, and those that may be mishaps.

use crate::play;

const READS_ALL: &str = "node\n0 ms scheduler names node-1\n0 ms me has the table\n0 ms me reads 0\n0 ms me reads 1\n0 ms me reads 2\n0 ms me reads 3";
pub const ROTTEN_SEED: &str = "node\n0 ms scheduler names seed-0\n0 ms seed-0 rots at 3\n0 ms me reads 3";

#[test]
fn wrong_bytes_and_wrong_haves_are_lies() {
    for fault in ["lies", "denies"] {
        play(&format!("{READS_ALL}\n0 ms node-1 {fault}\nby 100 ms complains of node-1 that it Lies"));
    }
    play(
        "node\n0 ms scheduler names node-1\n0 ms node-1 lies\n0 ms me opens\nby 5 ms complains of node-1 that it Lies",
    );
}

#[test]
fn a_parent_that_dies_or_hangs_is_no_liar() {
    for fault in ["dies", "stops", "withholds"] {
        play(&format!(
            "{READS_ALL}\n0 ms node-1 {fault}\nby 12000 ms complains of node-1\n20000 ms me reads 4\nat most 0 times complains of node-1 that"
        ));
    }
}

/// Its word that it had all kept the lease from being given, and each node read the origin for itself after 40 s.
#[test]
fn a_node_that_is_named_and_keeps_refusing_the_table_is_complained_of() {
    let refuses =
        |name| format!("node\n0 ms scheduler names {name}\n0 ms {name} has no table\n0 ms me opens");
    play(&format!(
        "{}\nuntil 3000 ms never complains\nby 4100 ms complains of node-1 that it Denies",
        refuses("node-1")
    ));
    play(&format!("{}\nuntil 20000 ms never complains", refuses("seed-0")));
}

#[test]
fn only_a_parent_that_keeps_saying_that_it_has_nothing_disowns_its_inventory() {
    let opens =
        |name, says| format!("node\n0 ms scheduler names {name}\n0 ms {name} says {says}\n0 ms me opens");
    for name in ["node-1", "seed-0"] {
        play(&format!(
            "{}\nby 10 ms complains of {name} that it Lacks\nuntil 3000 ms never complains\nby 4100 ms complains of {name} that it Disowns",
            opens(name, "nothing")
        ));
    }
    let never = "until 9000 ms never complains of node-1 that it Disowns";
    // Its registry is away, it is stopping, or the asker has no ticket.
    for says in ["away", "401"] {
        play(&format!("{}\n{never}", opens("node-1", says)));
    }
    // It has restarted in between.
    play(&format!(
        "{}\n2000 ms node-1 says away\n7000 ms node-1 says nothing\n{never}",
        opens("node-1", "nothing")
    ));
}

const LACKS_THE_END: &str =
    "node\n0 ms node-1 has 0 to 8\n0 ms scheduler names node-1\n0 ms me has the table\n0 ms me reads 12";

/// Nobody complained: its word kept the lease from being given, and each node read the origin for itself after 40 s.
#[test]
fn a_node_whose_own_map_keeps_lacking_what_somebody_is_said_to_have_is_complained_of() {
    for answer in ["is done", "says away"] {
        play(&format!(
            "{LACKS_THE_END}\n0 ms node-1 {answer}\nuntil 4000 ms never complains\nby 5000 ms complains of node-1 that it Incomplete"
        ));
    }
}

#[test]
fn a_map_that_is_late_or_of_no_such_table_or_was_never_said_to_be_whole_is_no_lie() {
    for excuse in
        ["node-1 drips", "node-1 has no table", "node-1 stops", "scheduler names node-1 lease seed-0"]
    {
        play(&format!("{LACKS_THE_END}\n500 ms {excuse}\nuntil 20000 ms never complains of node-1 that"));
    }
}

/// Its map would promise the piece anew, and it would not be believed once it has mended it.
#[test]
fn a_node_with_one_rotten_piece_is_not_asked_for_its_map() {
    play(&format!(
        "{READS_ALL}\n0 ms node-1 rots at 3\nby 2000 ms asks node-1 to read\nuntil 9000 ms never asks node-1 for its map"
    ));
}

/// It said each time that it sees to it, and the reader waited for 48 s.
#[test]
fn the_only_holder_is_not_waited_for_once_it_is_believed_no_more() {
    play(&format!(
        "{ROTTEN_SEED}
        by 1300 ms asks seed-0 to read 3
        1500 ms seed-0 has 3 to 4
        until 1600 ms never reads the origin
        by 5000 ms reads the origin"
    ));
}

/// It had looked a moment before, or the fault was not on its disk. After ten seconds it was not even asked again.
#[test]
fn the_only_holder_is_not_waited_for_when_it_finds_nothing_to_repair() {
    play(&format!(
        "{ROTTEN_SEED}
        until 9900 ms never reads the origin
        by 10500 ms complains of seed-0
        by 12000 ms reads the origin"
    ));
}

/// This peer takes no piece from a parent that it has dropped for ten minutes, so that parent's agreement is of no use.
#[test]
fn a_dropped_liar_is_not_waited_for_although_it_agrees_to_help() {
    for liar in ["seed-0", "node-1"] {
        let dropped = format!(
            "node\n0 ms scheduler names {liar} node-2\n0 ms node-2 has 0 to 0\n0 ms {liar} lies\n0 ms me wants all
            by 4000 ms drops {liar}\n4000 ms {liar} recovers"
        );
        play(&format!(
            "{dropped}\n4000 ms node-2 says nothing\n4000 ms me reads 3\nby 8000 ms reads the origin"
        ));
        play(&format!(
            "{dropped}\n4000 ms node-2 rots at 3\n4000 ms node-2 has 0 to 16\n4000 ms me reads 3\nby 6000 ms asks node-2 to read 3"
        ));
    }
}
