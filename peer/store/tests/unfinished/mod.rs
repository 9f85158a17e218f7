//! Files of which a part is here, and what else is counted before it is a task.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use d7y_image::CHUNK_RECORD_BYTES;
use d7y_store::{Shortage, Store, StoreError};
use d7y_types::{Content, FileRef, FileVersion, Sha256Digest};

use crate::fixture::pieces::{PIECE_BYTES, Piece, Task};
use crate::fixture::{new_store, open};

const ROOMY: u64 = 1 << 30;

/// Stages and proves the first pieces; returns their directory.
fn begin(store: &Store, file: &Task, pieces: usize) -> PathBuf {
    let staging = store.stage(&file.content).unwrap();
    for piece in &file.pieces[..pieces] {
        piece.push(store, &staging).unwrap();
    }
    staging.prove(pieces as u32).unwrap();
    staging.device_path().parent().unwrap().to_owned()
}

/// Goes on as a follower does, and fails unless the file is right then. Returns the number of pieces that were there.
fn finish(store: &Store, file: &Task) -> usize {
    let staging = store.stage(&file.content).unwrap();
    staging.keep_sound().unwrap();
    staging.keep_proven().unwrap();
    let found = staging.len() as usize;
    assert_eq!(
        store.usage().kept_bytes,
        file.pieces[..found].iter().map(|it| it.data.len() as u64).sum::<u64>()
    );
    for piece in &file.pieces[found..] {
        piece.push(store, &staging).unwrap();
    }
    let task = store.commit(&staging, &file.index, &file.signed).unwrap();
    let wrong: Vec<_> = (0..file.pieces.len()).filter(|n| !file.pieces[*n].lies_in(&task)).collect();
    assert!(task.readable().is_full() && wrong.is_empty(), "pieces {wrong:?} have other bytes");
    assert_eq!(fs::read_dir(store.directory().join("staging")).unwrap().count(), 0);
    found
}

fn edit(path: PathBuf, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(&path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// A write for a parent that was abandoned can arrive after the next source has cut the file.
#[test]
fn a_piece_that_does_not_continue_the_file_is_refused() {
    let ((_directory, store), file) = (new_store(ROOMY), Task::file(1, &[1, 2, 3, 4, 5]));
    begin(&store, &file, 2);
    let staging = store.stage(&file.content).unwrap();
    for late in [1, 3] {
        assert!(
            matches!(file.pieces[late].push(&store, &staging), Err(StoreError::Damaged { .. })),
            "{late}"
        );
    }
    drop(staging);
    assert_eq!(finish(&store, &file), 2);
}

#[test]
fn damage_to_a_part_costs_what_lies_behind_it_and_never_the_store() {
    const RECORD: usize = CHUNK_RECORD_BYTES;
    type Damage = fn(&Path);
    let table: [(&str, Damage, usize); 10] = [
        ("none", |_| (), 4),
        ("a torn record", |part| edit(part.join("proven"), |it| it.truncate(4 * RECORD - 1)), 3),
        ("a record of zeros", |part| edit(part.join("proven"), |it| it[RECORD..2 * RECORD].fill(0)), 1),
        ("a hash", |part| edit(part.join("proven"), |it| it[3 * RECORD - 1] ^= 1), 2),
        ("a length", |part| edit(part.join("proven"), |it| it[RECORD + 3] = 0x7f), 1),
        ("a short device", |part| edit(part.join("device"), |it| it.truncate(it.len() - 1)), 3),
        ("no device", |part| fs::remove_file(part.join("device")).unwrap(), 0),
        ("no records", |part| fs::remove_file(part.join("proven")).unwrap(), 0),
        ("a torn reference", |part| edit(part.join("reference.json"), |it| it.truncate(20)), 0),
        ("another's name", |part| fs::rename(part, part.with_file_name("00.file")).unwrap(), 0),
    ];
    let file = Task::file(1, &[1, 2, 3, 4, 5, 6]);
    for (what, damage, expected) in table {
        let directory = tempfile::tempdir().unwrap();
        let part = begin(&open(directory.path(), ROOMY), &file, 4);
        damage(&part);
        assert_eq!(finish(&open(directory.path(), ROOMY), &file), expected, "{what}");
    }
}

/// Nothing is written for a piece of zeros, so nothing may lie at its place.
#[test]
fn a_lie_that_an_earlier_process_took_does_not_show_where_the_file_has_zeros() {
    let ((directory, store), file) = (new_store(ROOMY), Task::file(1, &[1, 0, 2, 3, 4]));
    begin(&store, &file, 1);
    let lie = Piece::after(&file.pieces[..1], 0xee);
    lie.push(&store, &store.stage(&file.content).unwrap()).unwrap();
    drop(store);
    assert_eq!(finish(&open(directory.path(), ROOMY), &file), 1);
}

#[test]
fn a_record_that_was_given_up_at_a_start_proves_nothing_at_the_next() {
    let (directory, file) = (tempfile::tempdir().unwrap(), Task::file(1, &[1, 0, 2, 3, 4]));
    // The zeros are given up: the device ends before them.
    begin(&open(directory.path(), ROOMY), &file, 2);
    let store = open(directory.path(), ROOMY);
    let staging = store.stage(&file.content).unwrap();
    Piece::after(&file.pieces[..staging.len() as usize], 0xee).push(&store, &staging).unwrap();
    drop((staging, store));
    assert!(finish(&open(directory.path(), ROOMY), &file) > 0);
}

/// Anybody can claim a digest for a URL of his own.
#[test]
fn a_part_is_gone_on_with_only_at_the_place_where_it_was_read() {
    let at = |url: &str| {
        let ignored_parameters = vec!["signature".to_owned()];
        let file = FileRef { ignored_parameters, ..FileRef::new(url.into(), FileVersion::default()) };
        Task::of(Content::File(FileRef { digest: Some(Sha256Digest([9; 32])), ..file }), &[1, 2, 3, 4, 5])
    };
    for (url, expected) in [
        ("https://files.example/a?signature=2", 3),
        ("https://files.example/a?signature=1&id=2", 0),
        ("https://files.example/b?signature=1", 0),
        ("https://other.example/a?signature=1", 0),
    ] {
        let directory = tempfile::tempdir().unwrap();
        begin(&open(directory.path(), ROOMY), &at("https://files.example/a?signature=1"), 3);
        assert_eq!(finish(&open(directory.path(), ROOMY), &at(url)), expected, "{url}");
    }
}

#[test]
fn a_part_that_nobody_works_on_goes_before_any_whole_task() {
    let (_directory, store) = new_store(ROOMY);
    let files = [1, 2, 3].map(|n| Task::file(n, &[1, 2, 3, 4, 5]));
    finish(&store, &files[0]);
    let (idle, worked_on) = (begin(&store, &files[1], 2), begin(&store, &files[2], 2));
    let _reader = store.stage(&files[2].content).unwrap();
    for expected in [[false, true, true], [false, false, true]] {
        store.budget().set_limit(store.usage().kept_bytes - 1);
        store.budget().count_beside(0).unwrap();
        assert_eq!([idle.exists(), store.has_whole(files[0].id()), worked_on.exists()], expected);
    }
}

#[test]
fn the_hash_of_the_first_records_is_the_same_in_whatever_order_it_is_asked_for() {
    let ((_directory, store), file) = (new_store(ROOMY), Task::file(1, &[1, 2, 0, 4, 5]));
    begin(&store, &file, 5);
    let staging = store.stage(&file.content).unwrap();
    for count in [2, 4, 4, 1, 0, 5] {
        let records: Vec<u8> = file.index.chunks[..count].iter().flat_map(|chunk| chunk.encode()).collect();
        assert_eq!(staging.hash_of_records(count as u32).finalize(), blake3::hash(&records), "{count}");
    }
}

#[test]
fn the_limit_gives_way_to_a_layer_that_somebody_waits_for_but_idle_tasks_do_first() {
    let (directory, layer) = (tempfile::tempdir().unwrap(), Task::layer(1, &[1]));
    let (store, idle) = (open(directory.path(), ROOMY), Task::file(1, &[1, 2, 3, 4, 5]));
    finish(&store, &idle);
    store.budget().set_limit(PIECE_BYTES - 1);
    let (staging, Piece { chunk, frame, data }) = (store.stage(&layer.content).unwrap(), &layer.pieces[0]);
    assert_eq!(store.push_needed(&staging, *chunk, frame, data).unwrap(), 0);
    assert_eq!(store.usage().kept_bytes, PIECE_BYTES);
    let refused = Piece::after(&layer.pieces, 2).push(&store, &staging);
    assert!(matches!(refused, Err(StoreError::Full(Shortage::Limit))), "{refused:?}");
}

#[test]
fn scratch_counts_towards_the_limit_while_it_lives_and_has_no_name() {
    let (directory, store) = new_store(10_000);
    let store = std::sync::Arc::new(store);
    let scratch = d7y_store::Scratch::new(store.clone(), Sha256Digest([1; 32])).unwrap();
    scratch.write_all_at(&[7; 6000], 0).unwrap();
    scratch.write_all_at(&[8; 4001], 6000).unwrap_err();
    scratch.write_all_at(&[9; 4000], 6000).unwrap();
    let mut read = [0; 2];
    scratch.read_exact_at(&mut read, 5999).unwrap();
    assert_eq!((read, store.usage().kept_bytes), ([7, 9], 10_000));
    assert_eq!(fs::read_dir(directory.path().join("staging")).unwrap().count(), 0);
    drop(scratch);
    assert_eq!(store.usage().kept_bytes, 0);
}

/// `d7y get` keeps the pieces that it copied early if the version is still the same.
#[test]
fn device_version_changes_only_when_a_piece_is_replaced() {
    let (file, other) = (Task::file(1, &[1, 2, 3, 4, 5, 6]), Task::file(1, &[1, 2, 9, 4, 5, 6]));
    for (case, staged, truncated, is_same) in [
        ("appended and committed", &file, false, true),
        ("truncated and read again", &file, true, false),
        ("the index has another piece", &other, false, false),
    ] {
        let (_directory, store) = new_store(ROOMY);
        let staging = store.stage(&file.content).unwrap();
        let first = staging.device_version();
        staged.pieces[0].push(&store, &staging).unwrap();
        if truncated {
            staging.truncate(0).unwrap();
        }
        for piece in &staged.pieces[staging.len() as usize..] {
            piece.push(&store, &staging).unwrap();
        }
        let task = store.commit(&staging, &file.index, &file.signed).unwrap();
        assert_eq!(task.device_version() == first, is_same, "{case}");
        assert_eq!(staging.len(), task.readable().count(), "{case}: pieces that are still listed");
    }
}
