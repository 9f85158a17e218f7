//! Small files in segments.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod fixture;

use std::fs;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use d7y_store::{Scrub, Scrubbed, Store, StoreError};
use d7y_types::{Content, FileRef, FileVersion};
use fixture::small::{Small, content, small};
use fixture::{commit, fixture, new_store, open};

const ROOMY: u64 = 1 << 30;
const TABLE_BYTES: usize = 64 << 10;

/// True when the store has the file; fails where it has other bytes.
fn gives(store: &Store, file: &Small) -> bool {
    let Some(task) = store.load(file.content.task()).unwrap() else { return false };
    let mut bytes = Vec::new();
    task.open_device().unwrap().read_to_end(&mut bytes).unwrap();
    assert!(task.readable().is_full() && bytes == file.data);
    assert!(task.signed_index().unwrap() == file.signed && *task.reference() == file.content);
    true
}

fn given(store: &Store, files: &[Small]) -> Vec<bool> {
    files.iter().map(|file| gives(store, file)).collect()
}

fn put(store: &Store, numbers: std::ops::Range<u32>) -> Vec<Small> {
    numbers.map(|number| small(number, 4000)).inspect(|file| drop(file.put(store))).collect()
}

fn entries(store: &Path, name: &str) -> Vec<PathBuf> {
    fs::read_dir(store.join(name)).unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn small_files_share_a_segment_also_after_a_restart() {
    let (directory, store) = new_store(ROOMY);
    let mut files: Vec<_> = (0..).zip([0, 1, 4096, 65_536]).map(|(n, bytes)| small(n, bytes)).collect();
    let no_length = FileRef::new("https://files.example/chunked".into(), FileVersion::default());
    files.push(Small::of(Content::File(no_length), b"ends with zeros\0\0".to_vec()));
    files.iter().for_each(|file| drop(file.put(&store)));
    let counts = ["segments", "layers", "staging"].map(|name| entries(directory.path(), name).len());
    assert_eq!(counts, [1, 0, 0]);
    store.rest(Duration::ZERO);
    assert!(store.tasks().is_empty() && store.has_whole(files[1].content.task()));
    assert_eq!(given(&store, &files), [true; 5]);
    let kept_bytes = store.usage().kept_bytes;
    drop(store);
    let store = open(directory.path(), ROOMY);
    assert_eq!((store.usage().kept_bytes, store.usage().layers), (kept_bytes, 5));
    assert_eq!(given(&store, &files), [true; 5]);
    assert_eq!(store.small_versions(&content(2, 7)).collect::<Vec<_>>(), [content(2, 4096)]);
}

#[test]
fn a_piece_that_comes_after_its_index_is_kept_and_cannot_be_changed() {
    let directory = tempfile::tempdir().unwrap();
    let (store, file) = (Arc::new(open(directory.path(), ROOMY)), small(1, 100));
    let task = store.commit(&store.stage(&file.content).unwrap(), &file.index, &file.signed).unwrap();
    assert!(task.frame(0).is_none() && !store.has_whole(task.digest()));
    task.retain().unwrap();
    store.keep(&task, 0, &file.data, &file.data).unwrap();
    assert_eq!(task.read_frame(0).unwrap(), file.data);
    task.device_file().write_all_at(b"other", 0).unwrap_err();
    let mut scrub = Scrub::begin(&store, &task).unwrap();
    assert!(scrub.check_files().unwrap());
    assert_eq!(scrub.check(0).unwrap(), Scrubbed { read_bytes: 4096, ..Scrubbed::default() });
    drop((scrub, store));
    let store = open(directory.path(), ROOMY);
    assert!(gives(&store, &file) && store.task(task.digest()).unwrap().is_retained());
}

#[test]
fn a_file_that_is_larger_than_was_said_gets_a_directory_and_no_memory() {
    let ((_directory, store), file) = (new_store(ROOMY), Small::of(content(1, 10), vec![1; 128 << 10]));
    let staging = store.stage(&file.content).unwrap();
    let pushed = store.push(&staging, file.index.chunks[0], &file.data);
    assert!(matches!(pushed, Err(StoreError::Full(_))), "{pushed:?}");
    let task = store.commit(&staging, &file.index, &file.signed).unwrap();
    store.keep(&task, 0, &file.data, &file.data).unwrap();
    assert!(task.paths().index.exists() && gives(&store, &file));
}

#[test]
fn damage_costs_only_its_own_record() {
    type Damage = fn(&mut Vec<u8>);
    fn flip_in_second(segment: &mut [u8], at: usize) {
        segment[TABLE_BYTES + (segment.len() - TABLE_BYTES) / 3 + at] ^= 1;
    }
    let table: [(&str, Damage, [bool; 3]); 6] = [
        ("a torn tail", |it| it.truncate(it.len() - 1), [true, true, false]),
        (
            "a tail of zeros",
            |it| it.iter_mut().rev().take(3000).for_each(|byte| *byte = 0),
            [true, true, false],
        ),
        ("a record without a slot", |it| it.extend([7; 100]), [true; 3]),
        ("a slot", |it| it[64 + 33] ^= 1, [true, false, true]),
        ("a reference", |it| flip_in_second(it, 30), [true, false, true]),
        ("a piece", |it| flip_in_second(it, 3000), [true, false, true]),
    ];
    for (what, damage, expected) in table {
        let directory = tempfile::tempdir().unwrap();
        let files = put(&open(directory.path(), ROOMY), 0..3);
        let path = &entries(directory.path(), "segments")[0];
        let mut segment = fs::read(path).unwrap();
        damage(&mut segment);
        fs::write(path, segment).unwrap();
        let store = open(directory.path(), ROOMY);
        assert_eq!(given(&store, &files), expected, "{what}");
        assert_eq!(store.usage().damaged_chunks, u64::from(expected.contains(&false)), "{what}");
        put(&store, 0..3);
        drop(store);
        let store = open(directory.path(), ROOMY);
        assert_eq!((given(&store, &files), store.usage().damaged_chunks), (vec![true; 3], 0), "{what}");
    }
}

#[test]
fn a_removed_file_is_gone_from_the_disk_also_where_it_lay_twice() {
    let directory = tempfile::tempdir().unwrap();
    let files = put(&open(directory.path(), ROOMY), 0..2);
    // As a process leaves it that is killed while it evicts.
    let first = &entries(directory.path(), "segments")[0];
    fs::copy(first, first.with_file_name("7000000000000000")).unwrap();
    let store = open(directory.path(), ROOMY);
    let remove = |store: &Store, file: &Small| {
        assert!(store.drop_damaged(&store.load(file.content.task()).unwrap().unwrap()).unwrap());
    };
    remove(&store, &files[0]);
    assert_eq!(given(&store, &files), [false, true]);
    for segment in entries(directory.path(), "segments") {
        assert!(!fs::read(segment).unwrap().windows(32).any(|bytes| bytes == &files[0].data[..32]));
    }
    drop(store);
    let store = open(directory.path(), ROOMY);
    assert_eq!(given(&store, &files), [false, true]);
    remove(&store, &files[1]);
    assert_eq!((entries(directory.path(), "segments").len(), store.usage().kept_bytes), (0, 0));
}

#[test]
fn the_oldest_segment_goes_but_for_what_is_pinned_or_was_used() {
    const LIMIT: u64 = 512 << 10;
    let (directory, store) = new_store(LIMIT);
    let files = put(&store, 0..4);
    store.task(files[0].content.task()).unwrap().retain().unwrap();
    drop(store);
    let store = open(directory.path(), LIMIT);
    assert!(gives(&store, &files[1]));
    store.rest(Duration::ZERO);
    let here = || files.iter().map(|file| store.has_whole(file.content.task())).collect::<Vec<_>>();
    let mut next = 4;
    let mut flood_until_gone = |file: usize| {
        while here()[file] {
            put(&store, next..next + 1);
            next += 1;
            assert!(store.usage().kept_bytes <= LIMIT + 8192 && next < 400, "{:?}", store.usage());
        }
    };
    flood_until_gone(2);
    assert_eq!(here(), [true, true, false, false]);
    flood_until_gone(1);
    store.budget().set_limit(0);
    store.budget().count_beside(0).unwrap_err();
    assert_eq!(store.usage().layers, 1);
    drop(store);
    let store = open(directory.path(), 0);
    assert!(gives(&store, &files[0]));
    store.task(files[0].content.task()).unwrap().release().unwrap();
    store.budget().count_beside(0).unwrap();
    assert!(!gives(&store, &files[0]));
}

#[test]
fn segments_and_layers_go_in_the_order_of_their_use() {
    let (_directory, store) = new_store(ROOMY);
    let older = commit(&store, &fixture(1), 4);
    let task = put(&store, 0..1)[0].content.task();
    let newer = commit(&store, &fixture(2), 4);
    for expected in [[false, true, true], [false, false, true]] {
        store.budget().set_limit(store.usage().kept_bytes - 1);
        store.budget().count_beside(0).unwrap();
        assert_eq!([store.holds(&older), store.has_whole(task), store.holds(&newer)], expected);
    }
}

#[test]
fn many_files_are_few_in_memory_listed_page_by_page_and_bounded() {
    let (_directory, store) = new_store(8 << 20);
    let files = put(&store, 0..300);
    assert_eq!(store.tasks().len(), 256);
    let (mut listed, mut next, mut pages) = (Vec::new(), Some(u64::MAX), 0);
    while let Some(from) = next {
        let page = store.page(from, 1);
        listed.extend(page.tasks.into_iter().map(|task| task.reference));
        (next, pages) = (page.next, pages + 1);
    }
    assert!(pages > 1 && listed.iter().eq(files.iter().rev().map(|file| &file.content)));
    store.budget().set_most_small_tasks(300);
    put(&store, 300..301);
    assert!(store.usage().layers < 300 && !gives(&store, &files[0]) && gives(&store, &files[299]));
}

#[test]
fn a_store_that_was_deleted_takes_small_files_again() {
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().join("store");
    let store = open(&place, ROOMY);
    let before = put(&store, 0..2);
    store.rest(Duration::ZERO);
    fs::remove_dir_all(&place).unwrap();
    assert!(!gives(&store, &before[0]));
    let after = put(&store, 0..3);
    store.rest(Duration::ZERO);
    assert_eq!(given(&store, &after), [true; 3]);
}
