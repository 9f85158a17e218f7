//! The store over restarts, damage and a full disk.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod buffered;
mod fixture;
mod model;
mod padding;

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use d7y_image::{Chunk, Codec};
use d7y_store::{Recovered, Store, StoreError, StoreOptions, StoredTask, decode_chunk};
use d7y_types::{BLOCK_BYTES, ByteRange, ChunkHash, Content};

use fixture::{CHUNK_BYTES, commit, fixture, new_store, open, options, read, reopen};

#[test]
fn only_the_owner_enters_the_store() {
    let (directory, _store) = new_store(1 << 30);
    for name in ["layers", "staging"] {
        let mode = std::fs::metadata(directory.path().join(name)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700, "{name}");
    }
}

#[test]
fn chunks_survive_a_restart_and_missing_ones_stay_missing() {
    let fixture = fixture(1);
    let (directory, store) = new_store(1 << 30);
    let task = commit(&store, &fixture, 1);
    store.keep(&task, 3, &fixture.frames[3], &fixture.data[3]).unwrap();
    drop((task, store));

    let (_store, task) = reopen(&directory, &fixture);
    assert_eq!(bits(&task)[0], [true, false, true, true], "chunk 2 is a hole and always readable");
    assert!(task.frame(1).is_none());
    assert_eq!(task.read_frame(3).unwrap(), fixture.frames[3]);
    assert_eq!(read(&task, 3), fixture.data[3]);
    assert_eq!(task.chunks_in(ByteRange::new(CHUNK_BYTES as u64 - 1, 2)).unwrap(), 0..2);
    assert_eq!(task.reference(), &Content::from(&fixture.reference));
}

#[test]
fn a_layer_that_rests_is_as_it_was_when_it_is_wanted() {
    let (fixture, (_directory, store)) = (fixture(1), new_store(1 << 30));
    let task = commit(&store, &fixture, 1);
    let held = task.chunks().unwrap();
    store.rest(Duration::ZERO);
    assert!(Arc::ptr_eq(&held, &task.chunks().unwrap()), "a table in use is kept");
    drop(held);
    store.rest(Duration::from_secs(60));
    store.rest(Duration::ZERO);
    store.keep(&task, 3, &fixture.frames[3], &fixture.data[3]).unwrap();
    assert_eq!(*task.chunks().unwrap(), fixture.index.chunks);

    // Of one that rests a damaged index is found when it is wanted, and of a mounted one nobody asks for it.
    let index = task.paths().index;
    store.pin([task.digest()]);
    store.rest(Duration::ZERO);
    fs::write(&index, "damaged").unwrap();
    assert!(task.chunks().is_ok());
    store.pin([]);
    store.rest(Duration::ZERO);
    assert!(task.chunks().is_err() && task.frame(0).is_some(), "peers still get what is here");
    fs::write(&index, &fixture.signed).unwrap();
    assert!(!store.forget_if_damaged(&task));
    store.rest(Duration::ZERO);
    fs::write(&index, "damaged").unwrap();
    assert!(store.forget_if_damaged(&task) && !store.holds(&task));
}

#[test]
fn a_staged_chunk_that_the_index_does_not_confirm_is_not_readable() {
    let (fixture, (_directory, store)) = (fixture(1).with_raw(&[0, 1, 3]), new_store(1 << 30));
    let staging = store.stage(&fixture.reference).unwrap();
    store.push(&staging, fixture.index.chunks[0], &fixture.data[0]).unwrap();
    let mut forged = fixture.index.chunks[1];
    forged.hash = ChunkHash([9; 32]);
    store.push(&staging, forged, &fixture.data[1]).unwrap();
    let task = store.commit(&staging, &fixture.index, &fixture.signed).unwrap();
    assert!(task.readable().get(0));
    assert!(!task.readable().get(1));
}

#[test]
fn a_compressed_chunk_is_not_staged() {
    let (fixture, (_directory, store)) = (fixture(1), new_store(1 << 30));
    let staging = store.stage(&fixture.reference).unwrap();
    let refused = store.push(&staging, fixture.index.chunks[0], &fixture.frames[0]);
    assert!(matches!(refused, Err(StoreError::Damaged { .. })) && staging.is_empty(), "{refused:?}");
}

/// Chunks of zeros count as here, whatever the pack's length.
#[test]
fn a_layer_of_which_only_the_index_is_here_survives_a_restart() {
    let (directory, fixture) = (tempfile::tempdir().unwrap(), fixture(1));
    drop(commit(&open(directory.path(), 1 << 30), &fixture, 0));
    assert_eq!(bits(&reopen(&directory, &fixture).1)[0], [false, false, true, false]);
}

/// As when an upstream goes on with another builder, or lies: each record fits its own frame, the index is genuine.
#[test]
fn staged_bytes_do_not_show_where_the_index_says_zeros() {
    let (fixture, (_directory, store)) = (fixture(1).with_raw(&[0, 1, 3]), new_store(1 << 30));
    let staging = store.stage(&fixture.reference).unwrap();
    store.push(&staging, fixture.index.chunks[0], &fixture.data[0]).unwrap();
    let garbage = vec![0xee; CHUNK_BYTES];
    let mut previous = fixture.index.chunks[0];
    for _ in 1..4 {
        let chunk = Chunk {
            device_block: previous.device_block + previous.blocks,
            blocks: 16,
            pack_offset: previous.pack_offset + u64::from(previous.frame_bytes),
            frame_bytes: CHUNK_BYTES as u32,
            codec: Codec::Raw,
            hash: ChunkHash(*blake3::hash(&garbage).as_bytes()),
        };
        store.push(&staging, chunk, &garbage).unwrap();
        previous = chunk;
    }
    let task = store.commit(&staging, &fixture.index, &fixture.signed).unwrap();
    assert_eq!(bits(&task)[0], [true, false, true, false]);
    assert!(read(&task, 2).iter().all(|byte| *byte == 0), "staged bytes lie in the hole");
    assert_eq!(task.read_frame(0).unwrap(), fixture.frames[0]);
}

/// As a kill leaves a layer whose files are being unlinked one by one.
#[test]
fn bits_do_not_outlive_their_data() {
    let cut = |name: &'static str| move |task: &Path| fs::write(task.join(name), "").unwrap();
    let unlink = |name: &'static str| move |task: &Path| fs::remove_file(task.join(name)).unwrap();
    let damages: [&dyn Fn(&Path); 6] = [
        &unlink("device"),
        &unlink("pack"),
        &unlink("device.bits"),
        &unlink("reference.json"),
        &cut("device"),
        &cut("pack"),
    ];
    for (n, damage) in damages.into_iter().enumerate() {
        let (fixture, (directory, store)) = (fixture(1), new_store(1 << 30));
        let paths = commit(&store, &fixture, 4).paths();
        drop(store);
        damage(paths.device.parent().unwrap());
        let store = open(directory.path(), 1 << 30);
        assert!(store.task(fixture.reference.digest).is_none(), "damage {n} went unseen");
        let task = commit(&store, &fixture, 4);
        assert_eq!(read(&task, 0), fixture.data[0]);
    }
}

#[test]
fn what_lies_in_the_way_of_a_layer_gives_way() {
    let (fixture, (directory, store)) = (fixture(1), new_store(1 << 30));
    let layer = directory.path().join("layers").join(fixture.reference.digest.to_hex());
    fs::create_dir(&layer).unwrap();
    fs::write(layer.join("device"), "of a layer that could not be removed").unwrap();
    let layer = commit(&store, &fixture, 4);
    assert!(layer.paths().device.exists() && layer.readable().is_full());
    assert_eq!(fs::read_dir(directory.path().join("staging")).unwrap().count(), 0, "nothing is left over");
}

fn crash(layer: &Path, boot: &str) {
    fs::write(layer.join("boot"), boot).unwrap();
}

fn bits(task: &StoredTask) -> [Vec<bool>; 2] {
    [task.readable(), task.shareable()].map(|bits| (0..4).map(|n| bits.get(n)).collect())
}

/// Opening hashes nothing: a chunk counts again once somebody asked for it to be confirmed.
#[test]
fn a_new_boot_withdraws_what_the_disk_lost() {
    let fixture = fixture(1);
    let (directory, store) = new_store(1 << 30);
    let task = commit(&store, &fixture, 4);
    let (paths, kept) = (task.paths(), task.kept_bytes());
    drop((task, store));
    let device = fs::OpenOptions::new().write(true).open(&paths.device).unwrap();
    device.write_all_at(&[0xff], CHUNK_BYTES as u64 + 7).unwrap();
    crash(paths.device.parent().unwrap(), "another boot");

    let (store, task) = reopen(&directory, &fixture);
    let zeros = vec![false, false, true, false];
    assert_eq!(bits(&task), [zeros.clone(), zeros], "no other process may read what was not confirmed");
    assert_eq!(task.kept_bytes(), kept, "it takes its space all the same");
    assert_eq!(task.recheck().unverified(), [0, 1, 3]);

    task.recheck().chunk(0).unwrap();
    assert_eq!(bits(&task), [vec![true, false, true, false], vec![true, false, true, false]]);
    task.recheck().chunk(1).unwrap();
    assert!(!task.readable().get(1), "the damaged chunk must be fetched again");
    assert!(task.frame(1).is_some(), "its frame is whole");
    assert_eq!(task.kept_bytes(), kept - CHUNK_BYTES as u64);
    assert_eq!(store.recover(&task, 1).unwrap(), Recovered::Here);
    assert_eq!(store.recover(&task, 3).unwrap(), Recovered::Here);
    assert!(task.readable().is_full() && task.kept_bytes() == kept);
}

#[test]
fn unverified_chunks_outlive_kills_and_crashes_until_they_are_settled() {
    let fixture = fixture(1);
    let (directory, store) = new_store(1 << 30);
    let path = commit(&store, &fixture, 4).paths().device.parent().unwrap().to_owned();
    drop(store);
    crash(&path, "another boot");
    let again = |settled: &[u32]| {
        let (_store, task) = reopen(&directory, &fixture);
        settled.iter().for_each(|n| task.recheck().chunk(*n).unwrap());
        task
    };
    again(&[0]);
    assert_eq!(again(&[]).recheck().unverified(), [1, 3], "after a kill");
    crash(&path, "one more boot");
    assert_eq!(again(&[]).recheck().unverified(), [0, 1, 3], "after a crash nothing is sure");
    // Killed in the middle of setting the bits aside.
    crash(&path, "yet another boot");
    fs::remove_file(path.join("device.bits")).unwrap();
    let task = again(&[]);
    assert!(task.recheck().begin());
    assert!(!task.recheck().begin(), "one is enough");
    drop(task);
    again(&[0, 1, 3]).recheck().end().unwrap();
    assert!(again(&[]).readable().is_full() && !path.join("device.claims").exists());
}

#[test]
fn a_damaged_frame_is_given_to_nobody_and_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let fixture = fixture(1);
    let store = Store::open(options(directory.path(), 1 << 30, false)).unwrap();
    let layer = commit(&store, &fixture, 4);
    let kept = layer.kept_bytes();
    let pack = fs::OpenOptions::new().write(true).open(layer.paths().device.with_file_name("pack")).unwrap();
    pack.write_all_at(&[0xff; 4], 0).unwrap();
    assert_eq!(store.recover(&layer, 0).unwrap(), Recovered::No);
    assert!(layer.frame(0).is_none());
    assert_eq!(store.recover(&layer, 1).unwrap(), Recovered::Here);
    store.keep(&layer, 0, &fixture.frames[0], &fixture.data[0]).unwrap();
    assert_eq!(layer.read_frame(0).unwrap(), fixture.frames[0]);
    assert_eq!(layer.kept_bytes(), kept + 2 * CHUNK_BYTES as u64);
}

/// What comes from the swarm before its turn is kept, counted once, and not hashed again.
#[test]
fn an_unverified_chunk_that_is_fetched_is_counted_once() {
    let fixture = fixture(1);
    let (directory, store) = new_store(1 << 30);
    let task = commit(&store, &fixture, 4);
    let (path, kept) = (task.paths().device.parent().unwrap().to_owned(), task.kept_bytes());
    drop((task, store));
    crash(&path, "another boot");
    let (store, task) = reopen(&directory, &fixture);
    store.keep(&task, 0, &fixture.frames[0], &fixture.data[0]).unwrap();
    assert_eq!((task.kept_bytes(), task.recheck().unverified()), (kept, vec![1, 3]));
    assert!(task.readable().get(0) && task.frame(0).is_some());
}

#[test]
fn the_limit_evicts_idle_layers_and_spares_pinned_ones() {
    let (old, pinned, new) = (fixture(1), fixture(20), fixture(40));
    let (_directory, store) = new_store((CHUNK_BYTES * 8) as u64);
    drop(commit(&store, &old, 4));
    drop(commit(&store, &pinned, 4));
    store.pin([pinned.reference.digest]);
    let task = commit(&store, &new, 0);
    store.keep(&task, 0, &new.frames[0], &new.data[0]).unwrap();
    store.keep(&task, 1, &new.frames[1], &new.data[1]).unwrap();
    assert!(store.task(old.reference.digest).is_none(), "the idle layer is gone");
    assert!(store.task(pinned.reference.digest).is_some());
    store.keep(&task, 3, &new.frames[3], &new.data[3]).unwrap();
    drop(task);
    store.pin([pinned.reference.digest, new.reference.digest]);
    let more = fixture(60);
    let task = commit(&store, &more, 0);
    store.keep(&task, 0, &more.frames[0], &more.data[0]).unwrap_err();
    let full = store.keep(&task, 0, &more.frames[0], &more.data[0]);
    assert!(matches!(full, Err(StoreError::Full(_))), "nothing can be evicted: {full:?}");
}

/// A container did not start for want of a few KiB, although other peers had its layer.
#[test]
fn an_index_is_kept_where_all_room_is_in_use() {
    let (mounted, new) = (fixture(1), fixture(20));
    let (_directory, store) = new_store(1 << 30);
    commit(&store, &mounted, 4);
    store.pin([mounted.reference.digest]);
    store.budget().set_limit(store.usage().kept_bytes);
    let layer = commit(&store, &new, 0);
    let full = store.keep(&layer, 0, &new.frames[0], &new.data[0]);
    assert!(matches!(full, Err(StoreError::Full(_))), "chunks are not: {full:?}");
    let needed = fixture(40).with_raw(&[0]);
    let staging = store.stage(&needed.reference).unwrap();
    let (chunk, frame, data) = (needed.index.chunks[0], &needed.frames[0], &needed.data[0]);
    let full = store.push(&staging, chunk, data);
    assert!(matches!(full, Err(StoreError::Full(_))), "another peer has it: {full:?}");
    store.push_needed(&staging, chunk, frame, data).unwrap();
}

#[test]
fn what_is_not_the_chunk_is_refused() {
    let fixture = fixture(1);
    let chunk = &fixture.index.chunks[0];
    assert_eq!(decode_chunk(chunk, &fixture.frames[0]).unwrap(), fixture.data[0]);
    for at in 0..fixture.frames[0].len() {
        let mut bad = fixture.frames[0].clone();
        bad[at] ^= 1;
        if let Ok(data) = decode_chunk(chunk, &bad) {
            assert_eq!(data, fixture.data[0], "byte {at} changed and something else came out");
        }
    }
    assert!(decode_chunk(chunk, &fixture.frames[1]).is_err());
    assert!(decode_chunk(chunk, &[]).is_err());
}

#[test]
fn a_store_in_use_or_of_another_version_is_refused() {
    let (directory, store) = new_store(1 << 30);
    let again = StoreOptions { directory: directory.path().to_owned(), limit_bytes: 1, devices: true };
    assert!(matches!(Store::open(again.clone()), Err(StoreError::Locked(_))));
    drop(store);
    fs::write(directory.path().join("format"), "99\n").unwrap();
    assert!(matches!(Store::open(again), Err(StoreError::Version { .. })));
}

/// Whatever bit it is: a mode, a size, the hash of a chunk.
#[test]
fn a_layer_with_a_damaged_index_is_dropped_and_the_rest_kept() {
    let good = fixture(1);
    let bad = fixture(20);
    let places = [0, 150, bad.signed.len() - 200, bad.signed.len() - 97, bad.signed.len() - 1];
    for at in places {
        let (directory, store) = new_store(1 << 30);
        commit(&store, &good, 4);
        let broken = commit(&store, &bad, 4).paths().index;
        drop(store);
        let mut signed = bad.signed.clone();
        signed[at] ^= 1;
        fs::write(broken, signed).unwrap();
        let store = open(directory.path(), 1 << 30);
        assert!(store.task(good.reference.digest).is_some());
        assert!(store.task(bad.reference.digest).is_none(), "a flip at {at} went unseen");
    }
}

/// Such a record is 40 bytes from a peer; the memory would be this node's.
#[test]
fn a_chunk_of_zeros_as_long_as_a_device_costs_nothing() {
    let mut record = [0; 40];
    record[..4].copy_from_slice(&(u32::MAX - 1).to_le_bytes());
    let zeros = Chunk::decode(&record, None).unwrap();
    assert!(decode_chunk(&zeros, &[]).unwrap().is_empty());
    let huge = Chunk { codec: Codec::Raw, frame_bytes: 1, ..zeros };
    assert!(decode_chunk(&huge, &[0]).is_err());
}

/// What a directory takes on disk, in bytes.
fn on_disk(path: &Path) -> u64 {
    let metadata = fs::symlink_metadata(path).unwrap();
    let inside = match metadata.is_dir() {
        true => fs::read_dir(path).unwrap().map(|entry| on_disk(&entry.unwrap().path())).sum(),
        false => 0,
    };
    metadata.blocks() * 512 + inside
}

/// The smallest layers, so that what is not chunks weighs most.
#[test]
fn the_limit_counts_all_that_layers_take_on_disk() {
    let limit_bytes = 1 << 20;
    let (directory, store) = new_store(limit_bytes);
    for name in 0..40 {
        drop(commit(&store, &fixture(name), 0));
        let (used, kept) = (on_disk(&directory.path().join("layers")), store.usage().kept_bytes);
        assert!(used <= kept + BLOCK_BYTES && kept <= limit_bytes, "{used} bytes on disk, {kept} counted");
    }
    assert!(store.usage().evicted_layers > 0, "indexes alone fill it");
}

#[test]
fn the_index_has_room_before_chunks_and_others_before_nothing() {
    let fixture = fixture(1).with_raw(&[0, 1, 3]);
    // What the layer's chunks take, and no more.
    let limit_bytes = 3 * CHUNK_BYTES as u64;
    let (_directory, store) = new_store(limit_bytes);
    let task = commit(&store, &fixture, 4);
    assert_eq!(bits(&task)[0], [true, true, true, false]);
    let kept = store.usage().kept_bytes;
    assert!(kept <= limit_bytes, "{kept} bytes of {limit_bytes}");

    store.pin([fixture.reference.digest]);
    assert!(matches!(store.budget().count_beside(limit_bytes - kept + 1), Err(StoreError::Full(_))));
    assert_eq!(store.usage().kept_bytes, kept);
    store.budget().count_beside(limit_bytes - kept).unwrap();
    assert_eq!(store.usage().kept_bytes, limit_bytes);
    store.pin([]);
    store.budget().count_beside(limit_bytes).unwrap();
    assert!(store.task(fixture.reference.digest).is_none(), "layers give way");
}

/// Whoever deletes the cache under a running peer takes its lock along.
#[test]
fn a_store_that_was_deleted_is_still_one_peers_own() {
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().join("store");
    let options = StoreOptions { directory: place.clone(), limit_bytes: 1 << 30, devices: true };
    let (fixture, first) = (fixture(1), open(&place, 1 << 30));
    fs::remove_dir_all(&place).unwrap();
    first.check_directories().unwrap();
    assert!(!place.exists(), "nothing is put in the way of who deletes");
    let staging = first.stage(&fixture.reference).unwrap();
    assert!(matches!(Store::open(options.clone()), Err(StoreError::Locked(_))));
    assert_eq!(fs::read_to_string(place.join("format")).unwrap(), "2\n");

    drop(staging);
    fs::remove_dir_all(&place).unwrap();
    let second = Store::open(options).unwrap();
    assert!(matches!(first.check_directories(), Err(StoreError::Locked(_))), "it is told");
    assert!(matches!(first.stage(&fixture.reference), Err(StoreError::Locked(_))));
    second.stage(&fixture.reference).unwrap();
    drop(second);
    first.check_directories().unwrap();
    first.stage(&fixture.reference).unwrap();
}

/// Each finds its layers by their names, which are the same.
#[test]
fn a_store_that_was_deleted_evicts_nothing_of_the_peer_that_came_after() {
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().join("store");
    let (fixture, first) = (fixture(1), open(&place, 1 << 30));
    commit(&first, &fixture, 1);
    fs::remove_dir_all(&place).unwrap();
    let second = open(&place, 1 << 30);
    let layer = commit(&second, &fixture, 1);
    first.budget().set_limit(0);
    let _ = first.budget().count_beside(0);
    assert!(first.tasks().is_empty(), "its own is forgotten");
    assert!(layer.paths().index.exists());
}

#[test]
fn the_running_total_is_the_sum_of_the_layers() {
    let (directory, store) = new_store(1 << 20);
    let check = |store: &Store| {
        let sum: u64 = store.tasks().iter().map(|task| task.kept_bytes()).sum();
        assert_eq!(store.usage().kept_bytes, sum);
    };
    for name in 1..20 {
        let task = fixture(name);
        let kept = commit(&store, &task, 1);
        check(&store);
        store.keep(&kept, 1, &task.frames[1], &task.data[1]).unwrap();
        check(&store);
    }
    assert!(store.usage().evicted_layers > 0);
    drop(store);
    check(&open(directory.path(), 1 << 20));
}

#[test]
fn many_small_tasks_push_the_oldest_out() {
    let (_directory, store) = new_store(1 << 30);
    store.budget().set_most_tasks(3);
    let layers = [1, 2, 3, 4, 5].map(|name| commit(&store, &fixture(name), 0));
    assert_eq!(layers.map(|layer| store.holds(&layer)), [false, false, true, true, true]);
}
