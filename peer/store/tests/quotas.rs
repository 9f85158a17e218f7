//! The quotas of applications.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod fixture;
mod outlook;
mod uncompressed;

use std::time::Duration;

use d7y_store::Store;
use d7y_types::{Content, FileRef};
use fixture::pieces::{PIECE_BYTES, Task};
use fixture::{new_store, small};

/// Two files of ten pieces fit, with their indexes.
const QUOTA: u64 = 25 * PIECE_BYTES;

fn file(number: u8, application: &str, pieces: usize) -> Task {
    let Content::File(file) = small::content(number.into(), pieces * PIECE_BYTES as usize) else {
        unreachable!()
    };
    Task::of(FileRef { application: application.into(), ..file }.into(), &vec![number; pieces])
}

fn keep(store: &Store, task: &Task, pieces: usize) {
    let staging = store.stage(task.content.clone()).unwrap();
    for piece in &task.pieces[..pieces] {
        piece.push(store, &staging).unwrap();
    }
    store.commit(&staging, &task.index, &task.signed).unwrap();
}

fn held<const N: usize>(store: &Store, tasks: &[Task; N]) -> [bool; N] {
    let here: Vec<_> = store.tasks().iter().map(|layer| layer.digest()).collect();
    tasks.each_ref().map(|task| here.contains(&task.id()))
}

#[test]
fn a_new_file_pushes_out_the_oldest_of_its_own_that_is_whole() {
    let (_directory, store) = new_store(1 << 30);
    store.budget().set_quotas([("a".to_owned(), QUOTA)]);
    let tasks = [file(1, "b", 10), file(2, "a", 10), file(3, "a", 10)];
    tasks.iter().zip([10, 9, 10]).for_each(|(task, pieces)| keep(&store, task, pieces));
    for (new, expected) in [
        (file(4, "b", 20), [true; 3]),
        (file(5, "a", 26), [true; 3]),
        (file(6, "a", 10), [true, true, false]),
    ] {
        store.budget().make_room_in_quota(&new.content).unwrap();
        assert_eq!(held(&store, &tasks), expected);
    }
}

#[test]
fn what_is_beyond_a_quota_goes_once_it_is_idle_and_one_file_that_is_too_large_costs_no_other() {
    let (_directory, store) = new_store(1 << 30);
    let tasks = [file(1, "a", 10), file(2, "a", 10), file(3, "a", 10), file(4, "a", 30)];
    tasks.iter().for_each(|task| keep(&store, task, task.pieces.len()));
    store.budget().set_quotas([("a".to_owned(), QUOTA)]);
    store.budget().relieve_disk();
    assert_eq!(held(&store, &tasks), [true; 4]);
    store.budget().spare_for(Duration::ZERO);
    store.budget().relieve_disk();
    assert_eq!(held(&store, &tasks), [false, true, true, false]);
}

#[test]
fn quota_spares_the_files_of_a_volume() {
    let (_directory, store) = new_store(1 << 30);
    let tasks = [file(1, "a", 10), file(2, "a", 10), file(3, "a", 10)];
    tasks.iter().for_each(|task| keep(&store, task, task.pieces.len()));
    let _volume = store.budget().hold(&[(tasks[0].id(), 10 * PIECE_BYTES)].into());
    store.budget().set_quotas([("a".to_owned(), QUOTA)]);
    store.budget().spare_for(Duration::ZERO);
    store.budget().relieve_disk();
    assert_eq!(held(&store, &tasks), [true, false, true]);
}
