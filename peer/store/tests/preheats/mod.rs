//! Preheated content: how long it stays, what it gives way to, and its removal.

use std::collections::HashMap;
use std::time::Duration;

use d7y_store::{InUse, Misfit, PreheatContent, Removed, Shortage, Store, StoreError, Tenure, free_bytes};
use d7y_types::{FileRef, FileVersion, Sha256Digest, TaskId};
use rustix::fs::{FallocateFlags, fallocate};

use crate::fixture::scratch::Scratch;
use crate::fixture::small::small;
use crate::fixture::{CHUNK_BYTES, commit, fixture, layer_of, new_store, open};
use crate::{EXT4_WITHOUT_JOURNAL, push_sevens};

const FOREVER: u64 = u64::MAX;
const MIB: u64 = 1 << 20;

fn keep(store: &Store, tasks: &[TaskId]) -> PreheatContent {
    let content = PreheatContent::new(tasks.iter().copied());
    store.budget().keep_until(&[(&content, FOREVER)]).unwrap();
    content
}

fn evict_next(store: &Store) {
    store.budget().set_limit(store.usage().kept_bytes - 1);
    store.budget().count_beside(0).unwrap();
}

fn model() -> FileRef {
    let version = FileVersion { entity_tag: "\"1\"".into(), ..FileVersion::default() };
    FileRef::new("http://files.example/model".into(), version)
}

#[test]
fn kept_content_survives_a_restart_and_goes_between_the_cache_and_pins() {
    let (directory, store) = new_store(1 << 30);
    let tasks = [1, 2, 3].map(|name| commit(&store, &fixture(name), 4).digest());
    store.budget().pin_until(&PreheatContent::new([tasks[0]]), FOREVER).unwrap();
    keep(&store, &[tasks[1]]);
    drop(store);
    let store = open(directory.path(), 1 << 30);
    tasks.iter().for_each(|task| drop(store.task(*task)));
    for held in [[true, true, false], [true, false, false], [false; 3]] {
        evict_next(&store);
        assert_eq!(tasks.map(|task| store.peek(task).is_some()), held);
    }
}

#[test]
fn a_keep_time_shortens_neither_a_pin_nor_an_earlier_keep_time() {
    let (_directory, store) = new_store(1 << 30);
    let (content, budget) = (PreheatContent::new([commit(&store, &fixture(1), 4).digest()]), store.budget());
    let tenure = || budget.outlook()[0].1;
    for until in [FOREVER - 1, FOREVER - 2] {
        budget.keep_until(&[(&content, until)]).unwrap();
        assert_eq!(tenure(), Tenure::KeptUntil(FOREVER - 1));
    }
    budget.pin_until(&content, FOREVER).unwrap();
    budget.keep_until(&[(&content, FOREVER - 1)]).unwrap();
    assert_eq!(tenure(), Tenure::PinnedUntil(FOREVER));
    budget.release_preheated(&content).unwrap();
    assert!(matches!(tenure(), Tenure::Cached { .. }));
}

#[test]
fn a_preheat_evicts_only_the_cache_and_a_container_evicts_kept_content() {
    let (_directory, store) = new_store(1 << 30);
    let [kept, cached] = [1, 2].map(|name| commit(&store, &fixture(name), 4));
    let (new, budget) = (fixture(3), store.budget());
    let task = commit(&store, &new, 0);
    keep(&store, &[kept.digest()]);
    let hold = budget.hold_for_preheat(&PreheatContent::new([task.digest()]), true);
    budget.set_limit(kept.kept_bytes() + task.kept_bytes());
    let write = || store.keep(&task, 0, &new.frames[0], &new.data[0]);
    assert!(matches!(write(), Err(StoreError::Full(Shortage::Limit))));
    assert_eq!([&kept, &cached].map(|it| store.holds(it)), [true, false]);
    assert_eq!(hold.refusal(task.digest()), Some(Shortage::Limit));
    assert!(budget.only_preheats_lacked_room());
    store.pin([task.digest()]);
    write().unwrap();
    assert!(!store.holds(&kept));
}

#[test]
fn preheats_count_together_and_shared_tasks_once() {
    let (_directory, store) = new_store(64 * MIB);
    let admit = |names: &[u8], will_be_kept| {
        let sizes: HashMap<_, _> = names.iter().map(|name| (Sha256Digest([*name; 32]), 30 * MIB)).collect();
        let hold = store.budget().hold_for_preheat(&PreheatContent::new(sizes.keys().copied()), will_be_kept);
        store.budget().admit_preheat(&hold, &sizes).map(|()| hold)
    };
    assert_eq!(admit(&[1, 2, 3], true).unwrap_err(), Misfit::TooLarge(90 * MIB));
    let _not_kept = admit(&[8, 9], false).unwrap();
    let (_first, second) = (admit(&[1], true).unwrap(), admit(&[1, 2], true).unwrap());
    assert_eq!(admit(&[3], true).unwrap_err(), Misfit::Crowded);
    drop(second);
    admit(&[3], true).unwrap();
}

#[test]
fn kept_small_files_outlast_the_cache_and_give_way_to_the_limit() {
    let (_directory, store) = new_store(1 << 30);
    let tasks: Vec<_> = (0..12).map(|number| small(number, 30_000).put(&store).digest()).collect();
    let cached = commit(&store, &fixture(1), 4);
    keep(&store, &tasks[..10]);
    let count = || tasks.iter().filter(|task| store.is_in_segment(**task)).count();
    while store.holds(&cached) {
        evict_next(&store);
    }
    assert_eq!(count(), 10);
    evict_next(&store);
    assert!(count() < 10);
}

#[test]
fn a_preheat_stops_above_the_floor_and_kept_content_gives_way_to_it() {
    let Some(scratch) = Scratch::new(EXT4_WITHOUT_JOURNAL, 2 << 30) else { return };
    let store = open(&scratch.mounted.join("store"), 100 << 30);
    // More than the 10 MiB that are never given up on this disk.
    let kept = commit(&store, &layer_of(1, vec![vec![1; CHUNK_BYTES]; 200], 1), 200);
    let budget = store.budget();
    keep(&store, &[kept.digest()]);
    budget.keep_free(20);
    budget.spare_for(Duration::ZERO);
    let floor = budget.floor_bytes(kept.digest());
    let leave_free = |bytes: u64| {
        let filler = std::fs::File::create(scratch.mounted.join(bytes.to_string())).unwrap();
        fallocate(&filler, FallocateFlags::empty(), 0, free_bytes(&scratch.mounted).unwrap() - bytes)
            .unwrap();
    };
    leave_free(floor + 25 * MIB);
    let _hold = budget.hold_for_preheat(&PreheatContent::new([model().task()]), true);
    assert!(budget.reserve_above_floor(model().task(), 10 * MIB).is_err());
    // The store trusts its last reading of the free space for 16 MiB of writes.
    let staging = store.stage(model()).unwrap();
    let refused = (0..1000).find_map(|number| push_sevens(&store, &staging, number).err());
    assert!(matches!(refused, Some(StoreError::Full(Shortage::Floor))), "{refused:?}");
    budget.relieve_disk();
    assert!(store.holds(&kept));
    leave_free(floor - MIB);
    budget.relieve_disk();
    assert!(!store.holds(&kept));
}

#[test]
fn removal_leaves_what_is_in_use_and_names_the_reason() {
    let (_directory, store) = new_store(1 << 30);
    let (layers, budget) =
        ([1, 2, 3, 4, 5, 6, 7].map(|name| commit(&store, &fixture(name), 4)), store.budget());
    let [image, mounted, volume, _, running, shared, free] = layers.each_ref().map(|layer| layer.digest());
    budget.set_images([image]);
    store.pin([mounted]);
    let _volume = budget.hold(&HashMap::from([(volume, 1)]));
    layers[3].retain().unwrap();
    let _running = budget.hold_for_preheat(&PreheatContent::new([running]), false);
    keep(&store, &[shared]);
    budget.release_preheated(&keep(&store, &[shared, free])).unwrap();
    let reasons = [
        InUse::Image,
        InUse::Mounted,
        InUse::Volume,
        InUse::Retained,
        InUse::RunningPreheat,
        InUse::OtherPreheat,
    ];
    for (layer, reason) in layers.iter().zip(reasons) {
        assert_eq!(budget.remove_unused(layer.digest(), 0).unwrap(), Removed::Stays(reason));
        assert!(store.holds(layer));
    }
    assert_eq!(budget.remove_unused(free, 0).unwrap(), Removed::Freed(layers[6].kept_bytes()));
    let file = small(1, 30_000).put(&store).digest();
    assert!(matches!(budget.remove_unused(file, 0).unwrap(), Removed::Freed(30_000..)));
    for task in [free, file] {
        assert!(!store.has(task));
        assert_eq!(budget.remove_unused(task, 0).unwrap(), Removed::Freed(0));
    }
}
