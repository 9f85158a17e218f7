//! Layers that an image of the node still lacks.

use crate::play;

const PULLED: &str = "node
    0 ms scheduler names seed-0
    0 ms me has the table
    0 ms me has an image";

#[test]
fn incomplete_pieces_that_the_disk_refused_are_fetched_again() {
    play(&format!(
        "{PULLED}
        0 ms me has no room
        5000 ms me has room
        by 11000 ms has all
        at most 0 times reads the origin"
    ));
}

#[test]
fn incomplete_pieces_arrive_beside_a_container_that_never_stops_reading() {
    let reads: String = (0..40).map(|second| format!("{} ms me reads 3\n", second * 1000)).collect();
    let (first, rest) = reads.split_at(reads.find("29000").unwrap());
    play(&format!("{PULLED}\n{first} at most 0 times has all\n{rest} by 39000 ms has all"));
}

#[test]
fn incomplete_pieces_wait_for_a_stream_of_starts_but_not_for_ever() {
    let second = |second| format!("{} ms me is starting\n", second * 1000);
    let (first, rest): (String, String) = ((0..29).map(second).collect(), (29..40).map(second).collect());
    play(&format!("{PULLED}\n{first} at most 0 times has all\n{rest} by 39000 ms has all"));
}

#[test]
fn incomplete_pieces_that_no_peer_holds_come_from_the_origin() {
    play(&format!(
        "{PULLED}
        0 ms seed-0 has 0 to 4
        0 ms scheduler names seed-0 lease me
        until 10000 ms never reads the origin
        by 15000 ms has all"
    ));
}

#[test]
fn incomplete_pieces_back_off_in_an_outage_and_a_later_reader_does_not_wait_for_that() {
    for after in ["by 4201000 ms has all", "3600000 ms me reads 3\nby 3601000 ms serves 3"] {
        play(&format!(
            "{PULLED}
            0 ms seed-0 has 0 to 0
            0 ms scheduler names seed-0 lease me
            0 ms origin answers away
            3600000 ms origin answers well
            at most 12 times reads the origin
            {after}"
        ));
    }
}

#[test]
fn incomplete_layer_that_the_origin_lacks_leaves_a_reader_its_own_wait() {
    play(&format!(
        "{PULLED}
        0 ms seed-0 has 0 to 0
        0 ms scheduler names seed-0 lease me
        0 ms origin answers 404
        60000 ms me reads 3
        68000 ms seed-0 has 0 to 16
        by 68100 ms serves 3
        at most 4 times reads the origin"
    ));
}

#[test]
fn incomplete_pieces_arrive_when_the_origin_has_them_again() {
    for refusal in [404, 401] {
        play(&format!(
            "{PULLED}
            0 ms seed-0 has 0 to 0
            0 ms scheduler names seed-0 lease me
            0 ms origin answers {refusal}
            30000 ms origin answers well
            by 90000 ms has all
            at most 4 times reads the origin"
        ));
    }
}
