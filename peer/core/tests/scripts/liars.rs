//! Accusations: the faults that a peer reports as lies, and those that may be mishaps.

use crate::play;

const READS_ALL: &str = "node\n0 ms scheduler names node-1\n0 ms me has the table\n0 ms me reads 0\n0 ms me reads 1\n0 ms me reads 2\n0 ms me reads 3";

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
