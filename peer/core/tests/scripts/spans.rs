//! Seekable layers: one supplier reads the spans that anybody wants.

use crate::play;

const EMPTY_SUPPLIER: &str =
    "node\n0 ms scheduler names lease seed-0\n0 ms seed-0 has 0 to 0\n0 ms me has the table of spans";

#[test]
fn the_supplier_reads_a_span_at_once_and_nothing_else_for_it() {
    play(
        "node
        0 ms scheduler names lease me
        0 ms me has the table of spans
        0 ms me reads 3
        by 5 ms reads the span of 3
        by 5 ms serves 3
        until 60000 ms never reads the origin
        at most 1 times reads the span",
    );
}

#[test]
fn it_reads_what_another_peer_wants_although_nobody_here_has_opened_the_layer() {
    play(
        "seed
        0 ms scheduler names lease me
        0 ms me has the table of spans
        100 ms node-1 wants 5
        by 105 ms reads the span of 5",
    );
}

#[test]
fn others_tell_the_supplier_and_fetch_what_it_then_has() {
    play(&format!(
        "{EMPTY_SUPPLIER}
        0 ms me reads 3
        by 10 ms tells seed-0 of 3
        200 ms seed-0 has 3 to 4
        by 205 ms serves 3
        at most 0 times reads the span"
    ));
}

#[test]
fn a_supplier_that_brings_nothing_is_complained_of_before_a_node_reads_alone() {
    play(&format!(
        "{EMPTY_SUPPLIER}
        0 ms me reads 3
        until 3900 ms never reads the span
        by 4300 ms complains of seed-0
        by 9500 ms reads the span of 3
        by 9500 ms serves 3"
    ));
}

#[test]
fn the_next_supplier_is_told_what_the_dead_one_was() {
    play(
        "node
        0 ms scheduler names lease seed-0
        0 ms seed-0 has 0 to 0
        0 ms seed-1 has 0 to 0
        0 ms me has the table of spans
        0 ms me reads 3
        100 ms seed-0 dies
        200 ms scheduler names lease seed-1
        by 210 ms tells seed-1 of 3
        until 3000 ms never reads the span",
    );
}

#[test]
fn without_a_scheduler_the_first_seed_that_answers_supplies() {
    play(
        "node
        0 ms seeds are seed-0 seed-1
        0 ms seed-0 dies
        0 ms seed-1 has 0 to 0
        0 ms me has the table of spans
        0 ms me reads 3
        by 10 ms tells seed-1 of 3",
    );
}

#[test]
fn a_node_that_has_lost_its_scheduler_does_not_take_the_origin_for_its_own_at_once() {
    play(
        "node
        0 ms scheduler names lease node-1
        0 ms node-1 has 0 to 0
        0 ms me has the table of spans
        0 ms me reads 0
        10 ms node-1 has 0 to 1
        100 ms scheduler dies
        100 ms me reads 9
        until 3000 ms never reads the span",
    );
}

#[test]
fn a_published_pack_that_has_gone_is_replaced_by_its_layer() {
    play(
        "node
        0 ms scheduler names lease me
        0 ms origin answers 404
        0 ms me has the table of a pack
        0 ms me reads 3
        by 5 ms reads the span of 3
        by 10000 ms reads the origin from 3",
    );
}

#[test]
fn a_seekable_layer_that_has_gone_fails_its_readers_and_is_never_read_whole() {
    play(
        "node
        0 ms scheduler names lease me
        0 ms origin answers 404
        0 ms me has the table of spans
        0 ms me reads 3
        by 20000 ms refuses 3
        at most 0 times reads the origin
        at most 12 times reads the span",
    );
}

#[test]
fn a_supplier_that_brings_nothing_of_an_incomplete_image_is_asked_again() {
    play(&format!(
        "{EMPTY_SUPPLIER}
        0 ms me has an image
        until 9000 ms never asks seed-0 to read
        by 13000 ms asks seed-0 to read all"
    ));
}
