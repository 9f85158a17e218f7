//! The invariants, which hold after every step.

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt;

use d7y_store::{FrameLocation, Staging, StoredTask, Usage};
use d7y_types::BLOCK_BYTES;

use super::{Begun, Kept, State, TASKS, World, is_resumable, is_small};
use crate::fixture::pieces::{Piece, Task};

/// Of a task with a directory, before its first piece: index, two files of bits and four small things, a block each.
pub const OVERHEAD_BYTES: u64 = 7 * BLOCK_BYTES;
const TABLE_BYTES: u64 = 64 << 10;

impl World {
    /// Takes from the model what was evicted, and fails where that was not to be.
    pub(super) fn check_room(&mut self, before: Usage, wanted_bytes: Option<u64>, user: Option<usize>) {
        let now = self.store().usage();
        let was_short = wanted_bytes.is_some_and(|bytes| before.kept_bytes + bytes > self.limit_bytes);
        let has_lacked = now.lacked_room > before.lacked_room;
        assert!(was_short || !has_lacked, "refused with room to spare");
        for (number, task) in TASKS.iter().enumerate() {
            let is_kept = self.store().is_in_segment(task.id()) || self.layer_directory(task).exists();
            let has_part = self.part_directory(task).exists();
            let (state, is_user) = (&mut self.states[number], user == Some(number));
            if state.kept.is_some() && !is_kept {
                assert!(was_short && !state.is_pinned(), "task {number} was evicted");
                assert!(!is_user || is_small(task), "task {number} made room for itself");
                state.kept = None;
                self.met.insert("eviction");
            }
            if let Some(begun) = state.begun.take_if(|_| is_resumable(task) && !has_part) {
                assert!(was_short && begun.held.is_none() && !is_user, "the part of task {number} is gone");
                self.met.insert("a part dropped");
            }
            if has_lacked && !is_user {
                assert!(state.kept.is_none() || state.is_pinned(), "task {number} could have made room");
                assert!(
                    state.begun.as_ref().is_none_or(|it| it.held.is_some()),
                    "so could its part: {number}"
                );
                self.met.insert(if state.kept.is_some() { "pin held" } else { "no room" });
            }
        }
        // Room is made for a record's bytes; a segment counts whole blocks, of table and of records.
        let slack = if user.is_some_and(|user| is_small(&TASKS[user])) { 2 * BLOCK_BYTES } else { 0 };
        // The limit gives way to an index, and to nothing else.
        let most = if has_lacked { before.kept_bytes + OVERHEAD_BYTES } else { before.kept_bytes };
        assert!(now.kept_bytes <= most.max(self.limit_bytes + slack), "{before:?} became {now:?}");
    }

    pub(super) fn check(&self) {
        let (store, mut bytes) = (self.store(), self.beside_bytes + self.segment_bytes());
        // Unlike `layer`, this is no use of them.
        let layers = store.tasks();
        for (task, State { begun, kept, .. }) in TASKS.iter().zip(&self.states) {
            match (layers.iter().find(|layer| layer.digest() == task.id()), kept) {
                (Some(layer), Some(kept)) => check_layer(layer, task, kept),
                (Some(layer), None) => assert!(is_small(task) && layer.readable().is_empty()),
                (None, kept) => assert!(kept.is_none() || is_small(task)),
            }
            if let Some(begun) = begun {
                begun.held.iter().for_each(|staging| check_staging(staging, begun));
                bytes += begun.pieces.iter().map(|piece| piece.data.len() as u64).sum::<u64>();
            }
            bytes += kept.as_ref().filter(|_| !is_small(task)).map_or(0, |kept| kept_bytes(task, kept));
        }
        let tasks = self.states.iter().filter(|state| state.kept.is_some()).count();
        assert_eq!((store.usage().kept_bytes, store.usage().layers), (bytes, tasks));
        let listed = store.page(u64::MAX, usize::MAX).tasks;
        let listed: BTreeSet<_> = listed.iter().map(|it| (it.task.0, it.is_retained)).collect();
        let small = TASKS.iter().zip(&self.states).filter(|(task, _)| is_small(task));
        let small = small.filter_map(|(task, state)| Some((task.id().0, state.kept.as_ref()?.is_retained)));
        assert_eq!(listed, small.collect());
    }

    /// As the disk has them. No table here has more slots than fit into a block.
    fn segment_bytes(&self) -> u64 {
        let records = self.segments().into_iter().map(|path| path.metadata().unwrap().len() - TABLE_BYTES);
        records.map(|bytes| BLOCK_BYTES + bytes.next_multiple_of(BLOCK_BYTES)).sum()
    }
}

fn check_layer(layer: &StoredTask, task: &Task, kept: &Kept) {
    assert_eq!(layer.is_retained(), kept.is_retained);
    for (n, piece) in task.pieces.iter().enumerate() {
        let (is_readable, frame) = (layer.readable().get(n as u32), layer.frame(n as u32));
        let what = (&task.content, n);
        assert_eq!((is_readable, frame.is_some()), (kept.readable[n], kept.shareable[n]), "{what:?}");
        assert!(!is_readable || piece.lies_in(layer), "other bytes are readable: {what:?}");
        assert!(frame.is_none_or(|frame| read(&frame) == piece.frame), "another frame is shared: {what:?}");
    }
}

fn check_staging(staging: &Staging, begun: &Begun) {
    assert_eq!(staging.len() as usize, begun.pieces.len());
    let mut records = blake3::Hasher::new();
    for (n, piece) in begun.pieces.iter().enumerate() {
        let (chunk, frame) = staging.chunk(n as u32).unwrap();
        assert!(chunk == piece.chunk && read(&frame) == piece.frame, "staged piece {n}");
        for byte in [chunk.device_range().offset, chunk.device_range().end() - 1] {
            assert_eq!(
                staging.proven_at(byte).map(|(_, found, _)| found),
                (n < begun.proven).then_some(chunk)
            );
        }
        records.update(&chunk.encode());
    }
    assert_eq!(staging.hash_of_records(staging.len()).finalize(), records.finalize());
}

fn kept_bytes(task: &Task, kept: &Kept) -> u64 {
    let of_piece = |(n, piece): (usize, &Piece)| {
        let has_frame = kept.shareable[n] && task.has_pack();
        usize::from(kept.readable[n]) * piece.data.len() + usize::from(has_frame) * piece.frame.len()
    };
    OVERHEAD_BYTES + task.pieces.iter().enumerate().map(of_piece).sum::<usize>() as u64
}

fn read(frame: &FrameLocation) -> Vec<u8> {
    let mut bytes = vec![0; frame.length as usize];
    frame.file.read_exact_at(&mut bytes, frame.offset).unwrap();
    bytes
}
