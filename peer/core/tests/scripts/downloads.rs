//! Downloads: traded while that goes well, and never held up for longer than a program waits.

use crate::play;

#[test]
fn a_download_gets_its_piece_before_the_others() {
    play(
        "node
        0 ms scheduler names seed-0
        0 ms me wants all
        0 ms me downloads 9
        by 20 ms gets 9 from seed-0
        by 30 ms serves 9",
    );
}

#[test]
fn a_download_has_the_origin_read_for_a_piece_that_nobody_holds() {
    for (piece, others) in [(0, "1 to 16"), (15, "0 to 15")] {
        play(&format!(
            "node
            0 ms scheduler names seed-0
            0 ms seed-0 has {others}
            0 ms seed-0 drips
            0 ms me wants all
            0 ms me downloads {piece}
            by 4000 ms asks seed-0"
        ));
    }
}

#[test]
fn a_download_does_not_wait_for_a_node_that_stands_still() {
    play(
        "node
        0 ms scheduler names node-1 seed-0
        0 ms me reads 15
        100 ms node-1 stops
        100 ms me wants all
        100 ms me downloads 0
        by 3000 ms serves 0",
    );
}

#[test]
fn a_download_leaves_its_only_parent_when_that_stands_still() {
    play(
        "node
        0 ms scheduler names seed-0
        0 ms me reads 15
        100 ms seed-0 stops
        100 ms me wants all
        100 ms me downloads 0
        by 6000 ms drops seed-0",
    );
}

#[test]
fn a_node_behind_relays_that_bring_nothing_asks_the_seed_for_its_download() {
    let relays: Vec<String> = (0..11).map(|number| format!("node-{number}")).collect();
    let idle: String = relays.iter().map(|name| format!("0 ms {name} has 0 to 0\n")).collect();
    play(&format!(
        "node
        0 ms scheduler names {} seed-0
        {idle}
        0 ms me wants all
        0 ms me downloads 0
        until 1900 ms never gets
        by 2600 ms serves 0
        2600 ms me downloads 15
        by 2610 ms serves 15",
        relays.join(" ")
    ));
}
