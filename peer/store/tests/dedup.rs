//! Chunks that two layers have in common.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod fixture;

use std::fs;
use std::sync::Arc;

use d7y_store::{Recovered, Store, StoredTask};

use fixture::{CHUNK_BYTES, Fixture, commit, layer_of, open, options, read};

/// A chunk that compresses to about half.
fn chunk(seed: u32) -> Vec<u8> {
    let mut state = u64::from(seed) + 1;
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 32) as u8 & 0x0f
    };
    std::iter::repeat_with(next).take(CHUNK_BYTES).collect()
}

fn chunks(seeds: impl IntoIterator<Item = u32>) -> Vec<Vec<u8>> {
    seeds.into_iter().map(chunk).collect()
}

/// Two versions: of the second, chunks 1, 2 and 4 are in the first, at other places.
fn versions() -> (Fixture, Fixture) {
    let first = layer_of(1, chunks([10, 11, 12, 13]), 3);
    let second = layer_of(2, chunks([90, 12, 10, 91, 13]), 3);
    (first, second)
}

/// Both layers of a new store; of the second only the index is here.
fn overlapping() -> (tempfile::TempDir, Store, Arc<StoredTask>, Arc<StoredTask>, Fixture) {
    let ((first, second), (directory, store)) = (versions(), fixture::new_store(1 << 30));
    let source = commit(&store, &first, 4);
    let task = commit(&store, &second, 0);
    (directory, store, source, task, second)
}

fn flip(task: &StoredTask, file: &str, at: u64) {
    fixture::flip_bits(&task.paths().device.with_file_name(file), at, 1);
}

fn assert_taken(task: &StoredTask, fixture: &Fixture, numbers: &[u32]) {
    for n in 0..task.chunk_count() {
        let expected = numbers.contains(&n);
        assert_eq!((task.readable().get(n), task.shareable().get(n)), (expected, expected), "chunk {n}");
        if expected {
            assert_eq!(read(task, n), fixture.data[n as usize], "chunk {n}");
            assert_eq!(task.read_frame(n).unwrap(), fixture.frames[n as usize], "frame {n}");
        }
    }
}

#[test]
fn chunks_of_another_layer_are_taken_wherever_they_lie_in_it() {
    let (directory, store, _source, task, fixture) = overlapping();
    let before = task.kept_bytes();
    assert!(!task.counts_on(1));
    assert_eq!(store.find_duplicates(&task).unwrap(), 3);
    assert_eq!(task.with_duplicates(), [1, 2, 4]);
    let counted: Vec<bool> = (0..5).map(|n| task.counts_on(n)).collect();
    assert_eq!(counted, [false, true, true, false, true]);
    assert_taken(&task, &fixture, &[]);

    assert!(store.take_duplicate(&task, 1).unwrap() && !store.take_duplicate(&task, 1).unwrap());
    assert_eq!(store.recover(&task, 2).unwrap(), Recovered::OtherLayer);
    assert_eq!(store.recover(&task, 2).unwrap(), Recovered::Here);
    assert_eq!(store.recover(&task, 3).unwrap(), Recovered::No);
    assert!(store.take_duplicate(&task, 4).unwrap());
    assert_taken(&task, &fixture, &[1, 2, 4]);
    assert!(task.with_duplicates().is_empty());
    let frames: usize = [1, 2, 4].iter().map(|n| fixture.frames[*n as usize].len()).sum();
    assert_eq!(task.kept_bytes(), before + (3 * CHUNK_BYTES + frames) as u64, "the limit counts it in full");
    assert_eq!((store.usage().reused_bytes, store.usage().damaged_chunks), (frames as u64, 0));
    drop((task, _source, store));
    let store = open(directory.path(), 1 << 30);
    assert_taken(&store.task(fixture.reference.digest).unwrap(), &fixture, &[1, 2, 4]);
}

/// The other layer's bits say that it is valid; its bytes are not.
#[test]
fn damage_is_not_handed_down() {
    let (_directory, store, source, layer, fixture) = overlapping();
    let frame_of = |n: usize| source.chunks().unwrap()[n].pack_offset + 20;
    store.find_duplicates(&layer).unwrap();
    // Chunk 0 of the source in both forms, chunk 2 on the device, chunk 3 in the pack.
    flip(&source, "device", 7);
    flip(&source, "pack", frame_of(0));
    flip(&source, "device", 2 * CHUNK_BYTES as u64 + 7);
    flip(&source, "pack", frame_of(3));
    assert!(store.take_duplicate(&layer, 1).unwrap(), "its frame is whole");
    assert_eq!(store.recover(&layer, 2).unwrap(), Recovered::No);
    assert!(store.take_duplicate(&layer, 4).unwrap(), "its data is whole");
    assert_eq!([1, 2, 4].map(|n| layer.readable().get(n)), [true, false, true]);
    assert_eq!([1, 2, 4].map(|n| layer.shareable().get(n)), [true, false, false]);
    assert_eq!((read(&layer, 1), read(&layer, 4)), (fixture.data[1].clone(), fixture.data[4].clone()));
    assert!(source.frame(0).is_none() && source.frame(3).is_none(), "peers get neither");
    assert!(store.usage().damaged_chunks >= 3);
    assert!(!layer.counts_on(2), "it is to be fetched");
}

#[test]
fn an_evicted_layer_gives_nothing_and_a_foreign_frame_is_not_passed_on() {
    let (first, _) = versions();
    let second = layer_of(2, chunks([12, 13]), 19);
    assert_ne!(second.frames[0].len(), first.frames[2].len(), "another builder");
    let (_directory, store) = fixture::new_store(1 << 30);
    let source = commit(&store, &first, 4);
    let layer = commit(&store, &second, 0);
    assert_eq!(store.find_duplicates(&layer).unwrap(), 2);
    assert!(store.take_duplicate(&layer, 0).unwrap());
    assert_eq!(read(&layer, 0), second.data[0]);
    assert!(layer.frame(0).is_none(), "peers would refuse the other builder's frame");

    store.pin([second.reference.digest]);
    store.budget().set_limit(layer.kept_bytes() + CHUNK_BYTES as u64);
    store.budget().count_beside(1).unwrap();
    assert!(!store.holds(&source));
    assert_eq!(store.recover(&layer, 1).unwrap(), Recovered::No);
    assert!(!layer.counts_on(1) && layer.with_duplicates().is_empty());
}

/// A seed has no devices, only what it passes on.
#[test]
fn a_store_without_devices_takes_frames_alone() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(options(directory.path(), 1 << 30, false)).unwrap();
    let (first, second) = versions();
    commit(&store, &first, 4);
    let layer = commit(&store, &second, 0);
    assert_eq!(store.find_duplicates(&layer).unwrap(), 3);
    for n in layer.with_duplicates() {
        assert!(store.take_duplicate(&layer, n).unwrap());
        assert_eq!(layer.read_frame(n).unwrap(), second.frames[n as usize]);
    }
    assert!(!layer.readable().get(1), "nobody mounts it here");
}

/// After a crash of the machine the source's bits are only claims.
#[test]
fn what_an_earlier_boot_left_is_hashed_before_it_is_taken() {
    let (directory, store, source, layer, fixture) = overlapping();
    flip(&source, "device", 7);
    flip(&source, "pack", source.chunks().unwrap()[0].pack_offset + 20);
    for layer in [&source, &layer] {
        fs::write(layer.paths().device.with_file_name("boot"), "another boot").unwrap();
    }
    drop((store, source, layer));
    let (store, layer) = fixture::reopen(&directory, &fixture);
    assert_eq!(store.find_duplicates(&layer).unwrap(), 3);
    assert_eq!([1, 2, 4].map(|n| store.take_duplicate(&layer, n).unwrap()), [true, false, true]);
    assert_taken(&layer, &fixture, &[1, 4]);
}

mod privileged {
    use super::*;
    use crate::fixture::scratch::Scratch;

    /// The second version of 200 chunks of which 10 differ: blocks of the file system that it takes.
    #[test]
    fn xfs_holds_what_two_layers_share_once() {
        let Some(scratch) = Scratch::new(&["mkfs.xfs", "-q", "-m", "reflink=1"], 1 << 30) else { return };
        let mounted = &scratch.mounted;
        let used = || {
            rustix::fs::syncfs(fs::File::open(mounted).unwrap()).unwrap();
            let stat = rustix::fs::statvfs(mounted).unwrap();
            (stat.f_blocks - stat.f_bfree) * stat.f_frsize
        };
        let store = open(&mounted.join("store"), 1 << 30);
        assert!(store.clones(), "this XFS shares blocks");
        let (empty, all) = (used(), 200 * CHUNK_BYTES as u64);
        commit(&store, &layer_of(1, chunks(0..200), 3), 200);
        let one = used();
        let second = layer_of(2, chunks(10..210), 3);
        let layer = commit(&store, &second, 0);
        assert_eq!(store.find_duplicates(&layer).unwrap(), 190);
        for n in layer.with_duplicates() {
            assert!(store.take_duplicate(&layer, n).unwrap());
        }
        let (first_takes, second_takes) = (one - empty, used() - one);
        let frames: usize = second.frames[..190].iter().map(Vec::len).sum();
        println!("the first layer takes {first_takes} bytes, the second {second_takes} ({frames} in frames)");
        assert!(first_takes >= all + frames as u64);
        // XFS allocates ahead of the ends of files.
        let own = frames as u64 + all / 4;
        assert!(second_takes < own, "the devices share nothing: {second_takes} more bytes");
        for n in 0..190 {
            assert_eq!(read(&layer, n), second.data[n as usize], "chunk {n}");
        }
    }
}

#[test]
fn a_copy_waits_in_the_write_buffer_while_the_disk_is_behind() {
    let (_directory, store, _source, layer, fixture) = overlapping();
    store.find_duplicates(&layer).unwrap();
    store.freeze_disk(Some(1 << 20));
    assert_eq!([2, 2].map(|n| store.recover(&layer, n).unwrap()), [Recovered::OtherLayer, Recovered::Here]);
    assert_eq!(layer.read_unwritten(2).unwrap(), fixture.data[2]);
    assert_eq!((layer.offered(), layer.with_duplicates()), (vec![0b100], vec![1, 4]));
    if !store.clones() {
        assert_taken(&layer, &fixture, &[]);
    }
    store.freeze_disk(None);
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(layer.writes_end());
    assert_taken(&layer, &fixture, &[2]);
}

#[test]
fn copies_leave_half_of_the_write_buffer_to_downloads() {
    let (_directory, store, _source, layer, _) = overlapping();
    store.find_duplicates(&layer).unwrap();
    store.freeze_disk(Some(5 * CHUNK_BYTES as u64));
    assert!([1, 2, 4].iter().all(|n| store.take_duplicate(&layer, *n).unwrap()));
    assert!(layer.awaits_disk(1) && layer.shareable().get(4));
}

#[test]
fn chunks_in_the_write_buffer_are_reused() {
    let ((first, second), (_directory, store)) = (versions(), fixture::new_store(1 << 30));
    let source = commit(&store, &first, 0);
    store.freeze_disk(Some(16 << 20));
    for (n, (frame, data)) in (0..).zip(first.frames.iter().zip(&first.data)) {
        store.keep(&source, n, frame, data).unwrap();
        assert!(source.awaits_disk(n));
    }
    let layer = commit(&store, &second, 0);
    assert_eq!(store.find_duplicates(&layer).unwrap(), 3);
    assert_eq!([1, 2, 4].map(|n| store.recover(&layer, n).unwrap()), [Recovered::OtherLayer; 3]);
    store.freeze_disk(None);
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(layer.writes_end());
    assert_taken(&layer, &second, &[1, 2, 4]);
}
