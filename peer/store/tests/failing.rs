//! A disk that refuses what is written, is full of what others have written, or stands still.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod fixture;
mod preheats;
mod reservations;
mod unfinished;

use std::fs;
use std::os::unix::fs::FileExt;

use d7y_image::{Chunk, Codec};
use d7y_store::{PinError, PreheatContent, RESERVE_BYTES, Room, Shortage, Staging, Store, StoreError};
use d7y_types::{ChunkHash, Content, FileRef, FileVersion};
use fixture::scratch::{Scratch, run};
use fixture::{CHUNK_BYTES, commit, fixture, new_store, open};

const EXT4_WITHOUT_JOURNAL: &[&str] = &["mkfs.ext4", "-q", "-m", "0", "-O", "^has_journal"];

/// Stages the task's piece of this number, which is all sevens.
fn push_sevens(store: &Store, staging: &Staging, number: u32) -> Result<u32, StoreError> {
    let data = vec![7; CHUNK_BYTES];
    let (hash, frame_bytes) = (ChunkHash(*blake3::hash(&data).as_bytes()), CHUNK_BYTES as u32);
    let (device_block, pack_offset) = (number * 16, u64::from(number * frame_bytes));
    let chunk = Chunk { device_block, blocks: 16, pack_offset, frame_bytes, codec: Codec::Raw, hash };
    store.push(staging, chunk, &data)
}

/// A write or two that failed are told once, and over when the disk takes something again.
#[test]
fn a_refused_write_is_told_and_over_when_the_next_one_succeeds() {
    let (fixture, (directory, store)) = (fixture(1), new_store(1 << 30));
    let staging = directory.path().join("staging");
    fs::remove_dir(&staging).unwrap();
    fs::write(&staging, "in the way").unwrap();
    assert!(store.stage(&fixture.reference).is_err());
    fs::remove_file(&staging).unwrap();
    fs::create_dir(&staging).unwrap();
    assert!(store.check_directories().is_err(), "it is told");
    store.check_directories().unwrap();
    let _staged = store.stage(&fixture.reference).unwrap();
    assert_eq!(fs::read_dir(&staging).unwrap().count(), 1, "only what is staged");
}

/// Whoever fills the disk: layers that nobody uses go first, under any limit.
#[test]
fn a_disk_that_is_short_evicts_idle_layers() {
    let Some(scratch) = Scratch::new(EXT4_WITHOUT_JOURNAL, 400 << 20) else { return };
    let store = open(&scratch.mounted.join("store"), 100 << 30);
    let (idle, used) = (fixture(1), fixture(2));
    let (idle, pinned) = (commit(&store, &idle, 4), commit(&store, &used, 4));
    store.pin([pinned.digest()]);
    let stat = rustix::fs::statvfs(&scratch.mounted).unwrap();
    let filled = stat.f_bavail * stat.f_frsize - RESERVE_BYTES;
    let filler = std::fs::File::create(scratch.mounted.join("of others")).unwrap();
    rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, filled + (64 << 10)).unwrap();
    // What was seen before the others wrote is believed for half a second.
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
    let next = fixture(3);
    let staging = store.stage(&next.reference).unwrap();
    let refused = loop {
        match push_sevens(&store, &staging, 0) {
            Ok(_) => assert!(std::time::Instant::now() < deadline, "the disk is short"),
            Err(refused) => break refused,
        }
        staging.truncate(0).unwrap();
    };
    assert!(matches!(refused, StoreError::Full(Shortage::Disk)), "{refused:?}");
    assert!(
        refused.to_string().contains("disk") && !refused.to_string().contains("store.limit"),
        "{refused}"
    );
    assert!(store.holds(&idle), "it was used a moment ago: its image may be about to start");

    store.budget().spare_for(std::time::Duration::ZERO);
    store.budget().relieve_disk();
    assert!(!store.holds(&idle), "what nobody has used for long goes first");
    assert!(store.holds(&pinned), "what is in use stays");
}

/// Images went from nodes whose disks had room, and did not start any more once their registry had gone.
#[test]
fn what_images_have_stays_while_the_disk_has_room() {
    let (_directory, store) = new_store(1 << 30);
    let [of_image, preheated] = [1, 2].map(|name| commit(&store, &fixture(name), 4));
    store.budget().set_images([of_image.digest()]);
    store.budget().spare_images(true);
    let all = store.usage().kept_bytes;
    assert_eq!(all, of_image.kept_bytes() + preheated.kept_bytes());
    store.budget().set_limit(1);
    store.budget().count_beside(0).unwrap();
    assert!(store.holds(&of_image) && !store.holds(&preheated), "they count towards no limit");
    store.budget().spare_images(false);
    store.budget().count_beside(0).unwrap();
    assert!(!store.holds(&of_image), "a limit that somebody has set holds for all");
}

/// The kubelet evicts pods when less than 15 % is free, and can remove neither preheated layers nor files.
#[test]
fn the_cache_gives_up_space_before_the_kubelet_evicts_pods() {
    for has_limit in [false, true] {
        let Some(scratch) = Scratch::new(EXT4_WITHOUT_JOURNAL, 2 << 30) else { return };
        let store = open(&scratch.mounted.join("store"), 100 << 30);
        // More than the 10 MiB that are never given up on this disk.
        let large =
            |name| commit(&store, &fixture::layer_of(name, vec![vec![name; CHUNK_BYTES]; 200], 1), 200);
        let [of_image, preheated] = [1, 2].map(large);
        store.budget().set_images([of_image.digest()]);
        store.budget().spare_images(!has_limit);
        store.budget().keep_free(20);
        store.budget().spare_for(std::time::Duration::ZERO);
        let leave_free = |percent: u64| {
            let stat = rustix::fs::statvfs(&scratch.mounted).unwrap();
            let bytes = (stat.f_bavail - stat.f_blocks * percent / 100) * stat.f_frsize;
            let filler = fs::File::create(scratch.mounted.join(format!("{percent} percent"))).unwrap();
            rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, bytes).unwrap();
            store.budget().relieve_disk();
        };
        assert_eq!(store.budget().floor_bytes(of_image.digest()), RESERVE_BYTES);
        assert!(
            (380 << 20..410 << 20).contains(&store.budget().floor_bytes(preheated.digest())),
            "20 % of the disk"
        );
        leave_free(21);
        assert!(store.holds(&preheated));
        leave_free(19);
        assert!(store.holds(&of_image) && !store.holds(&preheated), "with a limit: {has_limit}");

        drop(preheated);
        leave_free(18);
        let version = FileVersion { entity_tag: "\"1\"".into(), ..FileVersion::default() };
        let staging = store.stage(FileRef::new("http://files.example/model".into(), version)).unwrap();
        let refused =
            (0..1000).find_map(|number| Some((number, push_sevens(&store, &staging, number).err()?)));
        assert!(matches!(refused, Some((150.., StoreError::Full(Shortage::Floor)))), "{refused:?}");
        let stat = rustix::fs::statvfs(&scratch.mounted).unwrap();
        assert!(stat.f_bavail * 100 / stat.f_blocks >= 16, "a download stops above the kubelet's threshold");

        let layer = fixture(3);
        let stored = commit(&store, &layer, 0);
        let keep = || store.keep(&stored, 0, &layer.frames[0], &layer.data[0]);
        assert!(matches!(keep(), Err(StoreError::Full(Shortage::Floor))), "it is cache");
        assert!(store.budget().reserve_above_floor(stored.digest(), 100 << 20).is_err());
        store.budget().set_images([stored.digest(), of_image.digest()]);
        keep().expect("an image's layer is stored below the floor");

        leave_free(1);
        assert!(store.holds(&of_image), "a full disk takes no image away");
        assert_eq!(store.budget().room_for_images(), Room { bytes: 0, bound: Shortage::Disk });
    }
}

#[test]
fn eviction_takes_the_cache_first_then_what_peers_or_preheats_need_then_images() {
    let (_directory, store) = new_store(1 << 30);
    let layers = [1, 2, 3, 4].map(|name| commit(&store, &fixture(name), 4));
    store.budget().set_images([layers[0].digest()]);
    store.budget().set_lacked([layers[1].digest()]);
    let _hold = store.budget().hold_for_preheat(&PreheatContent::new([layers[2].digest()]), false);
    for held in [[1, 1, 1, 0], [1, 0, 1, 0], [1, 0, 0, 0], [0; 4]] {
        store.budget().set_limit(store.usage().kept_bytes - 1);
        store.budget().count_beside(0).unwrap();
        assert_eq!(layers.each_ref().map(|layer| u8::from(store.holds(layer))), held);
    }
}

#[test]
fn a_timed_pin_survives_a_restart_is_evicted_last_and_yields_to_the_limit() {
    let (directory, store) = new_store(1 << 30);
    let tasks = [1, 2, 3].map(|name| commit(&store, &fixture(name), 4).digest());
    let [pinned, expired, _] = tasks;
    store.budget().pin_until(&PreheatContent::new([pinned]), u64::MAX).unwrap();
    // Another image that shares the layer does not shorten its pin.
    store.budget().pin_until(&PreheatContent::new([pinned, expired]), 1).unwrap();
    drop(store);
    let store = open(directory.path(), 1 << 30);
    tasks.iter().for_each(|task| drop(store.task(*task)));
    for held in [[true, false, true], [true, false, false], [false; 3]] {
        store.budget().set_limit(store.usage().kept_bytes - 1);
        store.budget().count_beside(0).unwrap();
        let kept: Vec<_> = store.tasks().iter().map(|layer| layer.digest()).collect();
        assert_eq!(tasks.map(|task| kept.contains(&task)), held);
    }
}

#[test]
fn timed_pins_leave_a_fifth_of_the_limit_and_can_be_ended() {
    let (_directory, store) = new_store(1 << 30);
    let [first, second] = [1, 2].map(|name| commit(&store, &fixture(name), 4).digest());
    let budget = store.budget();
    budget.set_limit(store.usage().kept_bytes);
    budget.pin_until(&PreheatContent::new([first]), u64::MAX).unwrap();
    assert!(matches!(budget.pin_until(&PreheatContent::new([second]), u64::MAX), Err(PinError::TooLarge)));
    budget.pin_until(&PreheatContent::new([first]), 1).unwrap();
    budget.pin_until(&PreheatContent::new([second]), u64::MAX).unwrap();
}

#[test]
fn images_are_stored_beside_a_pinned_cache_that_fills_the_default_limit() {
    let ((_directory, store), image) = (new_store(1 << 30), fixture(1));
    let task = commit(&store, &image, 0);
    commit(&store, &fixture(2), 4).retain().unwrap();
    store.budget().set_images([task.digest()]);
    store.budget().set_limit(1);
    assert_eq!(store.budget().room_for_images(), Room { bytes: 0, bound: Shortage::Limit });
    store.budget().spare_images(true);
    let missing = task.missing_chunks();
    store.keep(&task, 0, &image.frames[0], &image.data[0]).unwrap();
    assert_eq!(task.missing_chunks(), missing - 1);
}

/// The floor is above the free space of any disk here.
#[test]
fn a_small_cache_stays_on_a_disk_that_is_below_the_floor() {
    let (_directory, store) = new_store(1 << 30);
    store.budget().keep_free(100);
    store.budget().spare_for(std::time::Duration::ZERO);
    let layers = [1, 2].map(|name| commit(&store, &fixture(name), 4));
    store.budget().relieve_disk();
    assert!(layers.iter().all(|layer| store.holds(layer)));
}

/// A disk takes what is written into the page cache, and says half a minute later that it cannot.
#[test]
fn what_the_disk_refuses_later_is_found_and_not_believed() {
    let mkfs = ["mkfs.ext4", "-q", "-N", "64", "-O", "^has_journal"];
    let Some(scratch) = Scratch::thin(&mkfs, 400 << 20, 16 << 20) else { return };
    let store = std::sync::Arc::new(open(&scratch.mounted.join("store"), 1 << 30));
    let fixture = fixture(1);
    let layer = commit(&store, &fixture, 1);
    rustix::fs::sync();
    assert!(layer.write_out().is_none(), "all of it was taken");
    let mut filler = fs::File::create(scratch.room.join("filler")).unwrap();
    while std::io::Write::write_all(&mut filler, &[1; 4096]).is_ok() {}
    for number in [1, 3] {
        store.keep(&layer, number, &fixture.frames[number as usize], &fixture.data[number as usize]).unwrap();
    }
    assert!(layer.has_written() && layer.readable().is_full(), "nothing is known yet");
    let unwritten = layer.write_out().expect("the disk refuses it");
    assert_eq!(unwritten.chunks, [1, 3], "{}", unwritten.error);
    let mut scrub = d7y_store::Scrub::begin(&store, &layer).unwrap();
    for number in unwritten.chunks {
        assert!(scrub.check(number).unwrap().data_lost, "{number}");
        assert!(!layer.readable().get(number), "{number}");
    }
    assert!(layer.readable().get(0), "what was there before is not touched");
    let found = store.check_directories();
    assert!(matches!(found, Err(StoreError::Unwritable { .. })), "{found:?}");
}

#[test]
fn a_lack_of_inodes_is_named_until_files_are_deleted() {
    let Some(scratch) = Scratch::new(&["mkfs.ext4", "-q", "-N", "64"], 400 << 20) else { return };
    let (store, others) = (open(&scratch.mounted.join("store"), 1 << 30), scratch.mounted.join("others"));
    fs::create_dir(&others).unwrap();
    (0..).find(|number| fs::File::create(others.join(format!("{number}"))).is_err());
    for refused in [store.stage(&fixture(1).reference).map(drop), store.check_directories()] {
        let message = refused.unwrap_err().to_string();
        assert!(message.contains("no free inodes") && !message.contains("space"), "{message}");
    }
    fs::remove_dir_all(&others).unwrap();
    store.check_directories().unwrap();
    commit(&store, &fixture(1), 4);
}

/// As under a backup of the machine: what changes names waits for the disk, and what only looks does not.
#[test]
fn a_frozen_disk_holds_up_nobody_who_only_looks() {
    let Some(scratch) = Scratch::new(&["mkfs.ext4", "-q"], 400 << 20) else { return };
    let store = open(&scratch.mounted.join("store"), 1 << 30);
    let [oldest, other] = [1, 2].map(|name| commit(&store, &fixture(name), 4).digest());
    let freeze = |how: &str| {
        run(std::process::Command::new("fsfreeze").arg(how).arg(&scratch.mounted));
    };
    freeze("-f");
    let (say, said) = std::sync::mpsc::channel();
    let heard = std::thread::scope(|scope| {
        store.budget().set_limit(store.usage().kept_bytes - 1);
        scope.spawn(|| store.budget().count_beside(0).unwrap());
        scope.spawn(|| {
            while store.tasks().iter().any(|task| task.digest() == oldest) {
                std::thread::yield_now();
            }
            say.send(store.task(other).is_some()).unwrap();
        });
        let heard = said.recv_timeout(std::time::Duration::from_secs(20));
        // Before anything is asserted: the others wait for it.
        freeze("-u");
        heard
    });
    assert_eq!(heard, Ok(true));
    assert_eq!(store.usage().layers, 1, "it is evicted in the end");
}

mod privileged {
    use std::process::Command;

    use d7y_store::StoreError;
    use nix::unistd::{AccessFlags, access};

    use crate::fixture::scratch::{Scratch, run};
    use crate::fixture::{commit, fixture, open};

    /// As after an error of the disk: what is open for writing stays so, and whoever asks may write.
    #[test]
    fn a_file_system_that_has_shut_itself_down_is_an_alarm_although_access_is_granted() {
        let Some(scratch) = Scratch::new(&["mkfs.ext4", "-q"], 512 << 20) else { return };
        let mounted = &scratch.mounted;
        let (fixture, store) = (fixture(1), open(&mounted.join("store"), 1 << 30));
        let layer = commit(&store, &fixture, 1);
        store.check_directories().unwrap();
        run(Command::new("mount").args(["-o", "remount,abort"]).arg(mounted));
        let granted = access(mounted, AccessFlags::W_OK).is_ok();
        let refused = store.keep(&layer, 3, &fixture.frames[3], &fixture.data[3]);
        assert!(matches!(refused, Err(StoreError::Io { .. })), "{refused:?}");
        for look in 0..3 {
            let found = store.check_directories();
            assert!(
                matches!(found, Err(StoreError::Unwritable { .. })),
                "look {look}, access granted: {granted}"
            );
        }
    }
}

/// At its start a peer does not know yet what is mounted and what images have: it threw out what containers were running on.
#[test]
fn a_start_counts_and_evicts_nothing() {
    let (directory, first) = new_store(1 << 30);
    let task = commit(&first, &fixture(1), 4);
    let digest = task.digest();
    drop((task, first));
    let store = open(directory.path(), 1);
    store.budget().begin_beside(1000);
    assert!(store.task(digest).is_some());
    assert!(store.usage().kept_bytes > 1000);
}

/// A power cut leaves files of the right length, some of whose blocks are not there: `d7y get` gave zeros.
#[test]
fn a_file_is_gone_on_with_from_the_pieces_that_are_still_as_they_were() {
    let (directory, store) = new_store(1 << 30);
    let file = Content::File(FileRef::new("http://files.example/a".into(), FileVersion::default()));
    let staging = store.stage(file.clone()).unwrap();
    for number in 0..4 {
        push_sevens(&store, &staging, number).unwrap();
    }
    staging.prove(4).unwrap();
    drop((staging, store));
    let begun = fs::read_dir(directory.path().join("staging")).unwrap().next().unwrap().unwrap();
    let device = fs::File::options().write(true).open(begun.path().join("device")).unwrap();
    device.write_all_at(&[0; 4096], 2 * CHUNK_BYTES as u64).unwrap();
    let staging = open(directory.path(), 1 << 30).stage(file).unwrap();
    assert_eq!(staging.len(), 4);
    staging.keep_sound().unwrap();
    assert_eq!(staging.len(), 2);
}

#[test]
fn a_flood_of_small_tasks_leaves_large_and_retained_ones_also_after_a_restart() {
    let (directory, store) = new_store(1 << 30);
    commit(&store, &fixture::layer_of(1, vec![vec![1; CHUNK_BYTES]; 20], 3), 20);
    commit(&store, &fixture(2), 0).retain().unwrap();
    drop(store);
    let store = open(directory.path(), 1 << 30);
    store.budget().set_most_tasks(3);
    store.budget().spare_for(std::time::Duration::ZERO);
    (3..9).for_each(|name| drop(commit(&store, &fixture(name), 0)));
    let mut left: Vec<_> = store.tasks().iter().map(|task| task.digest().0[0]).collect();
    left.sort_unstable();
    assert_eq!(left, [1, 2, 8]);
}
