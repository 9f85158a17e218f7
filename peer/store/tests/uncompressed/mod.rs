//! Large layers, which are stored once and without a pack.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use d7y_store::{Borrower, Layer, Store};

use crate::fixture::{CHUNK_BYTES, Fixture, commit, layer_of, options};

/// Chunks 1 and 2 are zeros, and those in `raw` are not compressed.
fn layer(name: u8, raw: &[usize]) -> Fixture {
    let data = [1, 0, 0, 2, 3].map(|byte| vec![byte; if byte == 0 { 0 } else { CHUNK_BYTES }]);
    layer_of(name, data.to_vec(), 3).with_raw(raw)
}

fn open(directory: &Path, devices: bool, uncompressed_from: u64) -> Store {
    let store = Store::open(options(directory, 1 << 30, devices)).unwrap();
    store.set_uncompressed_from(uncompressed_from);
    store
}

fn frames(layer: &Layer) -> Vec<Vec<u8>> {
    let frame = |number| {
        let place = layer.frame(number).unwrap();
        let mut frame = vec![0; place.length as usize];
        place.file.read_exact_at(&mut frame, place.offset).unwrap();
        frame
    };
    (0..layer.chunk_count()).map(frame).collect()
}

#[test]
fn all_frames_are_served_whatever_the_table_the_role_and_the_setting() {
    let tables: [&[usize]; 4] = [&[0, 3, 4], &[0, 4], &[3], &[]];
    let settings = [(true, 1000), (false, 1000), (true, 1001), (false, 0)];
    for (raw, (devices, from)) in tables.into_iter().flat_map(|raw| settings.map(|setting| (raw, setting))) {
        for staged in [0, 4, 5] {
            let (directory, fixture) = (tempfile::tempdir().unwrap(), layer(1, raw));
            let case = format!("raw {raw:?}, devices {devices}, from {from}, staged {staged}");
            let store = open(directory.path(), devices, from);
            let layer = commit(&store, &fixture, staged);
            for n in (staged..5).filter(|n| !fixture.data[*n].is_empty()) {
                store.keep(&layer, n as u32, &fixture.frames[n], &fixture.data[n]).unwrap();
            }
            let kept_bytes = store.usage().kept_bytes;
            drop((layer, store));

            // The setting of the next start does not matter.
            let store = open(directory.path(), devices, 0);
            let layer = store.layer(fixture.reference.digest).unwrap();
            let is_uncompressed = raw.len() == 3 && from == 1000;
            assert_eq!(layer.is_uncompressed(), is_uncompressed, "{case}");
            assert_eq!(layer.paths().device.with_file_name("pack").exists(), !is_uncompressed, "{case}");
            assert!(frames(&layer) == fixture.frames, "{case}");
            assert!(!devices || layer.readable().is_full(), "{case}");
            assert_eq!(store.usage().kept_bytes, kept_bytes, "{case}");
        }
    }
}

#[test]
fn a_new_version_takes_its_chunks_from_the_old_one() {
    for (old, devices) in [(&[0, 3, 4][..], true), (&[0, 3, 4], false), (&[], true)] {
        let directory = tempfile::tempdir().unwrap();
        let (store, new) = (open(directory.path(), devices, 1), layer(2, &[0, 3, 4]));
        commit(&store, &layer(1, old), 5);
        let layer = commit(&store, &new, 0);
        assert_eq!(store.find_duplicates(&layer).unwrap(), 3);
        assert!([0, 3, 4].into_iter().all(|number| store.take_duplicate(&layer, number).unwrap()));
        assert!(frames(&layer) == new.frames, "{old:?}, {devices}");
    }
}

/// Stages a layer as a builder does.
fn build(store: &Store, fixture: &Fixture) -> Arc<Layer> {
    let staging = store.stage(&fixture.reference).unwrap();
    let mut borrower = Borrower::new(store, &staging);
    for (n, chunk) in fixture.index.chunks.iter().enumerate() {
        borrower.look_up(store, &staging, chunk);
        store.push_needed(&staging, *chunk, &fixture.frames[n], &fixture.data[n]).unwrap();
        let place = staging.chunk(n as u32).unwrap().1;
        let mut frame = vec![0; place.length as usize];
        place.file.read_exact_at(&mut frame, place.offset).unwrap();
        assert!(frame == fixture.frames[n], "a follower gets chunk {n}");
    }
    borrower.commit(store, &staging, &fixture.index, &fixture.sealed).unwrap()
}

/// Its chunks 0 and 4 are chunks 4 and 0 of [`layer`].
fn rebuilt(raw: &[usize]) -> Fixture {
    let data = [3, 0, 0, 9, 1].map(|byte| vec![byte; if byte == 0 { 0 } else { CHUNK_BYTES }]);
    layer_of(2, data.to_vec(), 3).with_raw(raw)
}

#[test]
fn a_seed_uploads_a_rebuilt_layer_from_the_earlier_one_until_it_is_copied() {
    for raw in [&[0, 3, 4][..], &[0, 4]] {
        let directory = tempfile::tempdir().unwrap();
        let (store, new) = (open(directory.path(), false, 1), rebuilt(raw));
        commit(&store, &layer(1, &[0, 3, 4]), 5);
        let layer = build(&store, &new);
        assert_eq!((layer.borrowed_chunks(), layer.with_duplicates()), (2, vec![0, 4]));
        assert_eq!((layer.shareable().to_bytes(), layer.offered()), (vec![0b01110], vec![0b11111]));
        assert!(layer.offers_all() && frames(&layer) == new.frames);
        let mut unwritten = vec![1; CHUNK_BYTES];
        layer.read_device(&mut unwritten, 0).unwrap();
        assert!(unwritten.iter().all(|byte| *byte == 0));

        // The floor refuses all cache, but not a chunk that was announced.
        store.budget().keep_free(100);
        assert!([0, 4].into_iter().all(|number| store.take_duplicate(&layer, number).unwrap()));
        assert!(layer.shareable().is_full() && layer.borrowed_chunks() == 0 && frames(&layer) == new.frames);
    }
}

#[test]
fn borrowed_chunks_are_missing_after_a_restart_or_damage_and_never_wrong() {
    let directory = tempfile::tempdir().unwrap();
    let (store, new) = (open(directory.path(), false, 1), rebuilt(&[0, 3, 4]));
    let old = commit(&store, &layer(1, &[0, 3, 4]), 5);
    let layer = build(&store, &new);
    old.device_file().write_all_at(b"damage", 0).unwrap();
    assert!(!store.take_duplicate(&layer, 4).unwrap());
    assert!(!layer.offers_all() && layer.frame(4).is_none());
    drop((old, layer, store));

    let store = open(directory.path(), false, 1);
    let layer = store.layer(new.reference.digest).unwrap();
    assert_eq!(layer.offered(), [0b01110]);
    store.find_duplicates(&layer).unwrap();
    assert_eq!(layer.offered()[0] & 1, 1, "it is offered again before it is copied");
    assert!(store.take_duplicate(&layer, 0).unwrap());
}

#[test]
fn nothing_is_borrowed_on_a_node_or_where_the_copy_could_evict_its_source() {
    for (devices, limit_bytes) in [(true, 1 << 30), (false, 10 * CHUNK_BYTES as u64)] {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(options(directory.path(), limit_bytes, devices)).unwrap();
        store.set_uncompressed_from(1);
        commit(&store, &layer(1, &[0, 3, 4]), 5);
        assert!(build(&store, &rebuilt(&[0, 3, 4])).shareable().is_full(), "{devices}");
    }
}

#[test]
fn damage_that_another_layer_finds_is_left_for_the_scrub_to_repair() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), true, 1);
    let old = commit(&store, &layer(1, &[0, 3, 4]), 5);
    let new = commit(&store, &layer(2, &[0]), 0);
    old.device_file().write_all_at(b"damage", 0).unwrap();
    store.find_duplicates(&new).unwrap();
    assert!(!store.take_duplicate(&new, 0).unwrap());
    assert!(old.readable().get(0), "the scrub skips a chunk that is withdrawn");
}

#[test]
fn room_is_estimated_for_the_uncompressed_size() {
    for (from, expected) in [(1000, 3000), (1001, 1000), (0, 1000)] {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path(), false, from);
        assert_eq!(store.expected_bytes(&layer(1, &[]).reference.into()), Some(expected));
    }
}
