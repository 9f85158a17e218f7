//! Files whose padding was removed for a mount.

use std::fs;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use d7y_image::LayerIndex;
use d7y_store::{Recovered, Scrub, Store, StoredTask};
use d7y_types::ChunkHash;

use crate::fixture::pieces::{PIECE_BYTES, Task};
use crate::fixture::small::content;
use crate::fixture::{flip_bits, new_store, open, sign_index};

const PADDING: usize = 1000;
const BYTES: u64 = 5 * PIECE_BYTES - PADDING as u64;

/// A file of five pieces. The last one consists of this byte and the padding.
fn file(number: u32, last_byte: u8) -> Task {
    let mut file = Task::of(content(number, BYTES as usize), &[1, 2, 0, 3, last_byte]);
    let last = &mut file.pieces[4];
    if !last.is_zero() {
        last.data[PIECE_BYTES as usize - PADDING..].fill(0);
        (last.frame, last.chunk.hash) = (last.data.clone(), ChunkHash(blake3::hash(&last.data).into()));
    }
    let chunks = file.pieces.iter().map(|piece| piece.chunk).collect();
    let index = LayerIndex { padding: PADDING as u32, chunks, ..file.index };
    Task { signed: sign_index(&index), index, ..file }
}

fn commit(store: &Store, file: &Task, pieces: usize) -> Arc<StoredTask> {
    let staging = store.stage(&file.content).unwrap();
    for piece in &file.pieces[..pieces] {
        piece.push(store, &staging).unwrap();
    }
    store.commit(&staging, &file.index, &file.signed).unwrap()
}

fn check(store: &Arc<Store>, file: &Task, stored_bytes: u64) {
    let task = store.task(file.id()).unwrap();
    let mut scrub = Scrub::begin(store, &task).unwrap();
    for (number, piece) in (0..).zip(&file.pieces) {
        assert_eq!(store.recover(&task, number).unwrap(), Recovered::Here);
        assert!(!scrub.check(number).unwrap().data_lost && piece.lies_in(&task));
        let place = task.frame(number).unwrap();
        let mut frame = vec![9; place.length as usize];
        place.file.read_exact_at(&mut frame, place.offset).unwrap();
        assert!(frame == piece.frame && task.read_frame(number).unwrap() == piece.frame);
    }
    assert_eq!(task.open_device().unwrap().metadata().unwrap().len(), stored_bytes);
}

#[test]
fn padding_is_not_missed_by_uploads_the_scrub_or_a_reboot() {
    for last_byte in [4, 0] {
        let ((directory, store), file) = (new_store(1 << 30), file(1, last_byte));
        let (layer, store) = (commit(&store, &file, 5), Arc::new(store));
        check(&store, &file, 5 * PIECE_BYTES);
        let queued = layer.frame(4).unwrap();
        layer.remove_padding().unwrap();
        let mut frame = vec![9; queued.length as usize];
        queued.file.read_exact_at(&mut frame, queued.offset).unwrap();
        assert!(frame == file.pieces[4].frame);
        check(&store, &file, BYTES);
        assert_eq!(store.usage().damaged_chunks, 0);
        fs::write(layer.paths().device.with_file_name("boot"), "another boot").unwrap();
        drop((layer, store));
        check(&Arc::new(open(directory.path(), 1 << 30)), &file, BYTES);
    }
}

#[test]
fn padding_does_not_return_when_the_last_piece_is_repaired() {
    for last_byte in [4, 0] {
        let ((directory, store), file) = (new_store(1 << 30), file(1, last_byte));
        commit(&store, &file, 5).remove_padding().unwrap();
        drop(store);
        let store = Arc::new(open(directory.path(), 1 << 30));
        let (task, last) = (store.task(file.id()).unwrap(), &file.pieces[4]);
        flip_bits(&task.paths().device, BYTES - 1, 1);
        if Scrub::begin(&store, &task).unwrap().check(4).unwrap().data_lost {
            store.keep(&task, 4, &last.frame, &last.data).unwrap();
        }
        assert_eq!(store.usage().damaged_chunks, 1);
        check(&store, &file, BYTES);
    }
}
