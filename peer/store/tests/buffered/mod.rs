//! Chunks that wait in the write buffer: they can be read and uploaded, and have no bit until they are written.

use std::collections::HashSet;

use d7y_store::{FrameLocation, Place, Store, StoredTask};
use d7y_types::BLOCK_BYTES;

use crate::fixture::pieces::{PIECE_BYTES, Task};
use crate::fixture::{new_store, open};

/// Four pieces with their frames.
const LIMIT: u64 = 4 * PIECE_BYTES + BLOCK_BYTES;

fn layer(pieces: u8) -> Task {
    Task::layer(1, &Vec::from_iter(1..=pieces))
}

fn compressed_layer(pieces: u8) -> Task {
    Task::compressed_layer(1, &Vec::from_iter(1..=pieces))
}

fn frame_of(location: &FrameLocation) -> Vec<u8> {
    let mut frame = vec![0; location.length as usize];
    location.read_exact_at(&mut frame, location.offset).unwrap();
    frame
}

fn thaw(store: &Store, task: &StoredTask) {
    store.freeze_disk(None);
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(task.writes_end());
}

#[test]
fn staged_chunks_get_their_bits_only_once_they_are_written() {
    let ((directory, store), task) = (new_store(1 << 30), layer(3));
    store.freeze_disk(Some(1 << 20));
    let staging = store.stage(task.content.clone()).unwrap();
    task.pieces.iter().for_each(|piece| _ = piece.push(&store, &staging).unwrap());
    assert_eq!(frame_of(&staging.chunk(1).unwrap().1), task.pieces[1].frame);
    let layer = store.commit(&staging, &task.index, &task.signed).unwrap();
    assert!(layer.readable().is_empty() && !layer.shareable().is_full() && layer.offered() == [0b111]);
    assert_eq!(layer.read_unwritten(2).unwrap(), task.pieces[2].data);
    let counted = store.usage().kept_bytes;
    thaw(&store, &layer);
    assert!(layer.readable().is_full() && task.pieces.iter().all(|piece| piece.lies_in(&layer)));
    assert_eq!(store.usage().kept_bytes, counted, "buffered chunks count towards the limit");
    drop((layer, staging, store));
    assert!(open(directory.path(), 1 << 30).task(task.id()).unwrap().shareable().is_full());
}

#[test]
fn a_restart_forgets_buffered_chunks() {
    let ((directory, store), task) = (new_store(1 << 30), compressed_layer(3));
    store.freeze_disk(Some(1 << 20));
    let layer = store.commit(&store.stage(task.content.clone()).unwrap(), &task.index, &task.signed).unwrap();
    store.keep(&layer, 1, &task.pieces[1].frame, &task.pieces[1].data).unwrap();
    assert!(layer.has_data(1));
    drop((layer, store));
    assert!(!open(directory.path(), 1 << 30).task(task.id()).unwrap().may_be_here(1));
}

#[test]
fn only_chunks_that_were_read_and_that_a_peer_has_are_discarded() {
    let ((_directory, store), task) = (new_store(1 << 30), compressed_layer(6));
    store.freeze_disk(Some(LIMIT));
    let layer = store.commit(&store.stage(task.content.clone()).unwrap(), &task.index, &task.signed).unwrap();
    store.keep(&layer, 0, &task.pieces[0].frame, &task.pieces[0].data).unwrap();
    for (number, piece) in (0..).zip(&task.pieces).skip(1) {
        store.keep_from_peer(&layer, number, &piece.frame, &piece.data).unwrap();
        [0, 2].into_iter().for_each(|read| drop(layer.read_unwritten(read)));
    }
    assert_eq!(Vec::from_iter((0..6).filter(|number| !layer.has_data(*number))), [2]);
    assert!(layer.readable().get(5), "a full buffer leaves the chunk to the page cache");
    assert!(layer.frame(2).is_none() && layer.take_discarded() == Some(vec![2]));
}

/// Any order of appends, reads, cuts and a follower's steps leaves each piece right or absent, and never takes one from the follower.
/// The first piece always stays.
#[test]
fn staged_pieces_are_right_or_absent_in_any_history() {
    for seed in 1..200u64 {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut below = |end: u32| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as u32 % end
        };
        let ((_directory, store), task) = (new_store(1 << 30), layer(24));
        store.freeze_disk(Some(LIMIT));
        let staging = store.stage(task.content.clone()).unwrap();
        staging.allow_discards(true);
        let (cursor, mut next, mut read) = (staging.cursor(0), 0, HashSet::new());
        while let Some(piece) = task.pieces.get(staging.len() as usize) {
            piece.push(&store, &staging).unwrap();
            let number = staging.len() - 1 - below(2).min(staging.len() - 1);
            read.insert(number);
            staging.note_read(number);
            match below(12) {
                0 => staging.truncate(number.max(next)).unwrap(),
                1 => store.freeze_disk(None),
                2..=4 => store.freeze_disk(Some(LIMIT)),
                _ => next = staging.len().min(next + below(4)),
            }
            cursor.move_to(next);
            for (number, (_, location)) in (0..).map_while(|number| Some((number, staging.chunk(number)?))) {
                match location.place {
                    Place::Nowhere => {
                        assert!((1..next).contains(&number) && read.contains(&number), "seed {seed}")
                    }
                    _ => assert_eq!(frame_of(&location), task.pieces[number as usize].frame, "seed {seed}"),
                }
            }
        }
        let layer = store.commit(&staging, &task.index, &task.signed).unwrap();
        thaw(&store, &layer);
        for (number, piece) in (0..).zip(&task.pieces) {
            let is_discarded = matches!(staging.chunk(number).unwrap().1.place, Place::Nowhere);
            assert_eq!(layer.readable().get(number), !is_discarded, "seed {seed}, piece {number}");
            assert!(is_discarded || piece.lies_in(&layer), "seed {seed}, piece {number}");
        }
    }
}
