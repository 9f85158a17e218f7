//! Downloads that are checked against the free space only before they begin.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use d7y_store::{Destination, NoSpace, RESERVE_BYTES, free_bytes};
use d7y_types::{FileRef, FileVersion, Sha256Digest};
use rustix::fs::{FallocateFlags, fallocate};

use crate::fixture::scratch::Scratch;
use crate::fixture::{CHUNK_BYTES, commit, layer_of, new_store, open};
use crate::{EXT4_WITHOUT_JOURNAL, push_sevens};

const MIB: u64 = 1 << 20;

fn task(name: u8) -> Sha256Digest {
    Sha256Digest([name; 32])
}

fn leave_free(scratch: &Scratch, bytes: u64) {
    let filler = File::create(scratch.mounted.join("filler")).unwrap();
    fallocate(&filler, FallocateFlags::empty(), 0, free_bytes(&scratch.mounted).unwrap() - bytes).unwrap();
}

#[test]
fn downloads_at_once_share_the_space_above_the_floor() {
    let Some(scratch) = Scratch::new(EXT4_WITHOUT_JOURNAL, 2 << 30) else { return };
    let store = open(&scratch.mounted.join("store"), 100 << 30);
    let budget = store.budget();
    budget.keep_free(20);
    // Writes are refused below 17 %, so about 100 MiB are available.
    leave_free(&scratch, 442 * MIB);
    let version = FileVersion { entity_tag: "\"1\"".into(), ..FileVersion::default() };
    let staging = store.stage(FileRef::new("http://files.example/model".into(), version)).unwrap();
    let refusal = |task, mib: u64| budget.reserve_above_floor(task, mib * MIB).err();

    let first = budget.reserve_above_floor(staging.reference().task(), 60 * MIB).unwrap();
    assert_eq!(refusal(staging.reference().task(), 60), None, "one task is stored once");
    assert_eq!(refusal(task(1), 60), Some(NoSpace::Reserved));
    assert_eq!(refusal(task(1), 120), Some(NoSpace::Full));
    for number in 0..320 {
        push_sevens(&store, &staging, number).unwrap();
    }
    assert_eq!(refusal(task(1), 30), None, "the 20 MiB that were written count once");
    drop(first);
    assert_eq!(refusal(task(1), 60), None);
}

#[test]
fn a_blob_for_containerd_comes_after_images_and_before_the_cache() {
    let Some(scratch) = Scratch::new(EXT4_WITHOUT_JOURNAL, 400 << 20) else { return };
    let store = open(&scratch.mounted.join("store"), 100 << 30);
    // 12.5 MiB each.
    let large = |name| commit(&store, &layer_of(name, vec![vec![name; CHUNK_BYTES]; 200], 1), 200);
    let [of_image, copy, other] = [1, 2, 3].map(|name| large(name).digest());
    let budget = store.budget();
    budget.set_images([of_image]);
    budget.spare_for(Duration::ZERO);
    leave_free(&scratch, RESERVE_BYTES + 20 * MIB);
    let device = scratch.mounted.metadata().unwrap().dev();
    let to = Destination { device, free_bytes: u64::MAX, keep_free_bytes: RESERVE_BYTES };
    let held = || [of_image, copy, other].map(|task| store.tasks().iter().any(|it| it.digest() == task));

    assert!(budget.reserve_at(to, copy, 50 * MIB).is_none());
    budget.set_incomplete_bytes(40 * MIB);
    assert!(budget.reserve_at(to, copy, 10 * MIB).is_none(), "an image needs the space");
    budget.set_incomplete_bytes(0);
    assert_eq!(held(), [true; 3], "nothing is evicted in vain");

    let _first = budget.reserve_at(to, copy, 25 * MIB).unwrap();
    assert_eq!(held(), [true, true, false], "the blob's own copy is evicted last");
    assert!(budget.reserve_at(to, task(4), 25 * MIB).is_none(), "the first blob has the space");
    assert!(budget.reserve_blob_copy(task(4), 25 * MIB).is_none());
}

#[test]
fn blobs_at_once_share_the_space_of_another_disk() {
    let (directory, store) = new_store(1 << 30);
    let device = directory.path().metadata().unwrap().dev() + 1;
    let reserve = |free_bytes, bytes| {
        store.budget().reserve_at(Destination { device, free_bytes, keep_free_bytes: 10 }, task(1), bytes)
    };
    assert!(reserve(100, 91).is_none());
    let first = reserve(100, 60).unwrap();
    assert!(reserve(100, 31).is_none());
    first.spend(50);
    assert!(reserve(50, 30).is_some() && reserve(50, 31).is_none());
}
