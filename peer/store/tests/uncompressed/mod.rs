//! Layers with raw chunks, which are stored once and without a pack.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use d7y_store::{FrameLocation, Store, StoredTask};

use crate::fixture::{CHUNK_BYTES, Fixture, commit, layer_of, options};

/// Chunks 1 and 2 are zeros, and those in `raw` are not compressed.
fn layer(name: u8, raw: &[usize]) -> Fixture {
    let data = [1, 0, 0, 2, 3].map(|byte| vec![byte; if byte == 0 { 0 } else { CHUNK_BYTES }]);
    layer_of(name, data.to_vec(), 3).with_raw(raw)
}

fn open(directory: &Path, devices: bool) -> Store {
    Store::open(options(directory, 1 << 30, devices)).unwrap()
}

fn bytes_at(place: &FrameLocation) -> Vec<u8> {
    let mut frame = vec![0; place.length as usize];
    place.read_exact_at(&mut frame, place.offset).unwrap();
    frame
}

fn frames(task: &StoredTask) -> Vec<Vec<u8>> {
    (0..task.chunk_count()).map(|number| bytes_at(&task.frame(number).unwrap())).collect()
}

#[test]
fn all_frames_are_served_whatever_the_table_and_the_role() {
    let tables: [&[usize]; 4] = [&[0, 3, 4], &[0, 4], &[3], &[]];
    for (raw, devices) in tables.into_iter().flat_map(|raw| [(raw, true), (raw, false)]) {
        for staged in [0, 4, 5] {
            let (directory, fixture) = (tempfile::tempdir().unwrap(), layer(1, raw));
            let case = format!("raw {raw:?}, devices {devices}, staged {staged}");
            let store = open(directory.path(), devices);
            let layer = commit(&store, &fixture, staged);
            for n in (staged..5).filter(|n| !fixture.data[*n].is_empty()) {
                store.keep(&layer, n as u32, &fixture.frames[n], &fixture.data[n]).unwrap();
            }
            let kept_bytes = store.usage().kept_bytes;
            drop((layer, store));

            let store = open(directory.path(), devices);
            let layer = store.task(fixture.reference.digest).unwrap();
            let is_uncompressed = raw.len() == 3;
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
        let (store, new) = (open(directory.path(), devices), layer(2, &[0, 3, 4]));
        commit(&store, &layer(1, old), 5);
        let layer = commit(&store, &new, 0);
        assert_eq!(store.find_duplicates(&layer).unwrap(), 3);
        assert!([0, 3, 4].into_iter().all(|number| store.take_duplicate(&layer, number).unwrap()));
        assert!(frames(&layer) == new.frames, "{old:?}, {devices}");
    }
}

/// Stages a layer as a builder does, while the disk takes nothing and the buffer has room for one chunk.
fn build(store: &Store, fixture: &Fixture, compresses: bool) -> Arc<StoredTask> {
    store.freeze_disk(Some(CHUNK_BYTES as u64));
    let staging = store.stage(&fixture.reference).unwrap();
    for (n, chunk) in fixture.index.chunks.iter().enumerate() {
        let compressed = zstd::bulk::compress(&fixture.data[n], 1).unwrap();
        let frame = if compresses && staging.overflows() && chunk.frame_bytes > 0 {
            &compressed
        } else {
            &fixture.frames[n]
        };
        store.push_needed(&staging, *chunk, frame, &fixture.data[n]).unwrap();
        assert!(
            bytes_at(&staging.chunk(n as u32).unwrap().1) == fixture.frames[n],
            "a follower gets chunk {n}"
        );
    }
    store.commit(&staging, &fixture.index, &fixture.signed).unwrap()
}

fn thaw(store: &Store, task: &StoredTask) {
    store.freeze_disk(None);
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(task.writes_end());
}

/// Its chunks 0 and 4 are chunks 4 and 0 of [`layer`].
fn rebuilt(raw: &[usize]) -> Fixture {
    let data = [3, 0, 0, 9, 1].map(|byte| vec![byte; if byte == 0 { 0 } else { CHUNK_BYTES }]);
    layer_of(2, data.to_vec(), 3).with_raw(raw)
}

#[test]
fn a_seed_keeps_its_overflow_compressed() {
    for (compresses, whole_chunks) in [(true, 1), (false, 3)] {
        let (directory, new) = (tempfile::tempdir().unwrap(), rebuilt(&[0, 3, 4]));
        let store = open(directory.path(), false);
        let layer = build(&store, &new, compresses);
        assert_eq!(store.disk_state().buffered_bytes / CHUNK_BYTES as u64, whole_chunks);
        assert_eq!((layer.shareable().to_bytes(), layer.offered()), (vec![0b00110], vec![0b11111]));
        assert!(frames(&layer) == new.frames && layer.read_unwritten(4).unwrap() == new.data[4]);
        let counted = store.usage().kept_bytes;
        thaw(&store, &layer);
        assert!(layer.shareable().is_full() && frames(&layer) == new.frames);
        assert_eq!(store.usage().kept_bytes, counted, "the overflow counts with its size on the disk");
    }
}

#[test]
fn a_node_has_no_overflow() {
    let directory = tempfile::tempdir().unwrap();
    let layer = build(&open(directory.path(), true), &rebuilt(&[0, 3, 4]), true);
    assert_eq!(layer.readable().to_bytes(), [0b11110]);
}

#[test]
fn damage_that_another_layer_finds_is_left_for_the_scrub_to_repair() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), true);
    let old = commit(&store, &layer(1, &[0, 3, 4]), 5);
    let new = commit(&store, &layer(2, &[0]), 0);
    old.device_file().write_all_at(b"damage", 0).unwrap();
    store.find_duplicates(&new).unwrap();
    assert!(!store.take_duplicate(&new, 0).unwrap());
    assert!(old.readable().get(0), "the scrub skips a chunk that is withdrawn");
}

#[test]
fn room_is_estimated_for_the_uncompressed_size() {
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(open(directory.path(), false).expected_bytes(&layer(1, &[]).reference.into()), Some(3000));
}
