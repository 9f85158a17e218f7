//! Each step, done to the store and to the model.

use std::sync::Arc;
use std::time::Duration;

use d7y_image::Codec;
use d7y_store::{Recovered, Shortage, Staging, StoreError};

use super::check::OVERHEAD_BYTES;
use super::{Begun, Kept, Step, TASKS, World, is_resumable, is_small};
use crate::fixture::pieces::Piece;

impl World {
    /// Returns the most bytes that the step may have made room for; none where it has no reason to evict.
    pub(super) fn take(&mut self, task: usize, step: Step) -> Option<u64> {
        let pieces = TASKS[task].pieces.len();
        match step {
            Step::Push | Step::PushLie => return self.push(task, step),
            Step::Commit => return Some(self.commit(task)),
            Step::Keep(n) | Step::KeepData(n) | Step::Recover(n) => return self.keep(task, n % pieces, step),
            Step::Beside(bytes) => {
                if had_room(self.store().budget().count_beside(bytes)).is_some() {
                    assert!(self.store().usage().kept_bytes <= self.limit_bytes);
                    self.beside_bytes = bytes;
                }
                return Some(bytes);
            }
            Step::Prove(count) => {
                let (staging, begun) = self.stage(task);
                // Nobody signs a lie. Where there is none, more may be signed than has come.
                let honest = begun.honest(&TASKS[task]);
                let count = if honest < begun.pieces.len() { count.min(honest) } else { count };
                staging.prove(count as u32).unwrap();
                if is_resumable(&TASKS[task]) {
                    begun.proven = begun.proven.max(count.min(honest));
                }
            }
            Step::KeepProven => {
                let (staging, begun) = self.stage(task);
                staging.keep_proven().unwrap();
                begun.truncate(begun.proven);
            }
            Step::Truncate(count) => {
                let (staging, begun) = self.stage(task);
                staging.truncate(count as u32).unwrap();
                begun.truncate(count);
            }
            Step::LetGo => self.let_go(task),
            Step::ToggleRetained => self.toggle_retained(task),
            Step::ToggleMounted => {
                self.states[task].is_mounted ^= !is_small(&TASKS[task]);
                self.tell_mounts();
            }
            Step::Remove => self.remove(task),
            Step::Rest => self.store().rest(Duration::ZERO),
            Step::Limit(bytes) => {
                self.store().budget().set_limit(bytes);
                self.limit_bytes = bytes;
            }
            Step::Kill => self.kill(),
            Step::PowerCut(damage, n) => self.power_cut(task, damage, n % pieces),
        }
        None
    }

    pub(super) fn stage(&mut self, task: usize) -> (Arc<Staging>, &mut Begun) {
        let store = self.store.as_ref().unwrap();
        let begun = self.states[task].begun.get_or_insert_default();
        let staging = begun.held.get_or_insert_with(|| store.stage(&TASKS[task].content).unwrap()).clone();
        staging.keep_sound().unwrap();
        (staging, begun)
    }

    pub(super) fn let_go(&mut self, task: usize) {
        match &mut self.states[task].begun {
            Some(begun) if is_resumable(&TASKS[task]) => begun.held = None,
            other => *other = None,
        }
    }

    fn push(&mut self, number: usize, step: Step) -> Option<u64> {
        let task = &TASKS[number];
        let (staging, begun) = self.stage(number);
        let next = begun.pieces.len();
        let own = task.pieces.get(next)?;
        let piece = match step {
            Step::Push if begun.honest(task) == next && own.chunk.codec != Codec::Zstd => own.clone(),
            _ => Piece::after(&begun.pieces, 0xee),
        };
        let wanted = (piece.frame.len() + piece.data.len()) as u64;
        if let Some(pushed) = had_room(piece.push(self.store(), &staging)) {
            assert_eq!(pushed as usize, next);
            self.stage(number).1.pieces.push(piece);
        }
        Some(wanted)
    }

    fn commit(&mut self, number: usize) -> u64 {
        let task = &TASKS[number];
        let (staging, _) = self.stage(number);
        let (begun, store) = (self.states[number].begun.take().unwrap(), self.store.as_ref().unwrap());
        let lacked_before = store.usage().lacked_room;
        let layer = store.commit(&staging, &task.index, &task.signed).unwrap();
        if self.states[number].kept.is_some() {
            return 0;
        }
        if is_small(task) {
            let Piece { frame, data, .. } = &task.pieces[0];
            if had_room(store.keep(&layer, 0, frame, data)).is_some() {
                let kept = Kept { readable: vec![true], shareable: vec![true], is_retained: false };
                self.states[number].kept = Some(kept);
            }
            return (data.len() + task.signed.len() + 1024) as u64;
        }
        // Pieces give way to the index, and only where nothing else does.
        let (taken, honest) = (staging.len() as usize, begun.honest(task));
        assert!(taken == honest || (taken < honest && store.usage().lacked_room > lacked_before));
        if taken == honest && honest < begun.pieces.len() {
            self.met.insert("a lie cut off");
        }
        let here = Vec::from_iter(task.pieces.iter().enumerate().map(|(n, it)| n < taken || it.is_zero()));
        let kept = Kept { readable: here.clone(), shareable: here, is_retained: false };
        self.states[number].kept = Some(kept);
        OVERHEAD_BYTES
    }

    fn keep(&mut self, number: usize, n: usize, step: Step) -> Option<u64> {
        let (task, store) = (&TASKS[number], self.store.as_ref().unwrap());
        let kept = self.states[number].kept.as_mut()?;
        let (layer, Piece { frame, data, .. }) = (store.load(task.id()).unwrap().unwrap(), &task.pieces[n]);
        let is_here = kept.readable[n] || kept.shareable[n];
        let done = match step {
            Step::Keep(_) => had_room(store.keep(&layer, n as u32, frame, data)),
            Step::KeepData(_) => had_room(store.keep_from_origin(&layer, n as u32, None, data)),
            _ => had_room(store.recover(&layer, n as u32)).and_then(|found| {
                assert_eq!(found, if is_here { Recovered::Here } else { Recovered::No });
                is_here.then_some(())
            }),
        };
        if done.is_some() {
            kept.readable[n] = true;
            kept.shareable[n] |= matches!(step, Step::Keep(_)) || !task.has_pack();
        }
        Some((frame.len() + data.len()) as u64)
    }

    fn toggle_retained(&mut self, task: usize) {
        let Some(kept) = &mut self.states[task].kept else { return };
        let layer = self.store.as_ref().unwrap().load(TASKS[task].id()).unwrap().unwrap();
        kept.is_retained ^= true;
        if kept.is_retained { layer.retain() } else { layer.release() }.unwrap();
    }

    fn remove(&mut self, task: usize) {
        let Some(layer) = self.store().load(TASKS[task].id()).unwrap() else { return };
        let is_gone = self.store().drop_damaged(&layer).unwrap();
        assert_eq!(is_gone, !self.states[task].is_mounted);
        self.states[task].kept.take_if(|_| is_gone);
    }
}

fn had_room<T>(outcome: Result<T, StoreError>) -> Option<T> {
    match outcome {
        Err(StoreError::Full(Shortage::Limit)) => None,
        other => Some(other.unwrap()),
    }
}
