//! [`StoredCopies`]: verified copies of pieces that are on a seed's slow disk, which spare its uploads that disk.
//!
//! They use only the part of the write buffer that pieces for the disk leave free.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use d7y_types::Moment;

use super::buffered::Key;
use crate::policy::COPY_LASTS;

#[derive(Debug, Default)]
pub struct StoredCopies {
    pieces: BTreeMap<(Key, u32), StoredCopy>,
    /// The copies that were uploaded, the earliest first.
    sent: VecDeque<(Key, u32)>,
    bytes: u64,
    unsent_bytes: u64,
    most_bytes: u64,
}

#[derive(Debug)]
struct StoredCopy {
    data: Bytes,
    added_at: Moment,
    is_sent: bool,
}

impl StoredCopies {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes of further copies that would displace none that is still to be sent.
    pub fn room_bytes(&self) -> u64 {
        self.most_bytes.saturating_sub(self.unsent_bytes)
    }

    pub fn add(&mut self, piece: (Key, u32), data: Bytes, now: Moment) {
        self.remove(piece);
        self.bytes += data.len() as u64;
        self.unsent_bytes += data.len() as u64;
        self.pieces.insert(piece, StoredCopy { data, added_at: now, is_sent: false });
    }

    /// The copy stays for other children until its room is needed.
    pub fn send(&mut self, piece: (Key, u32)) -> Option<Bytes> {
        let copy = self.pieces.get_mut(&piece)?;
        if !std::mem::replace(&mut copy.is_sent, true) {
            self.unsent_bytes -= copy.data.len() as u64;
            self.sent.push_back(piece);
        }
        Some(copy.data.clone())
    }

    /// Frees the copies that were sent, and then those that lie furthest ahead.
    pub(super) fn shrink_to(&mut self, bytes: u64) {
        self.most_bytes = bytes;
        while self.bytes > bytes
            && let Some(piece) = self.sent.pop_front().or_else(|| self.pieces.keys().next_back().copied())
        {
            self.remove(piece);
        }
    }

    pub(super) fn expire(&mut self, now: Moment) {
        let old = self.pieces.iter().filter(|(_, copy)| now.since(copy.added_at) >= COPY_LASTS);
        Vec::from_iter(old.map(|(piece, _)| *piece)).into_iter().for_each(|piece| self.remove(piece));
        self.sent.retain(|piece| self.pieces.contains_key(piece));
    }

    fn remove(&mut self, piece: (Key, u32)) {
        if let Some(StoredCopy { data, is_sent, .. }) = self.pieces.remove(&piece) {
            self.bytes -= data.len() as u64;
            self.unsent_bytes -= if is_sent { 0 } else { data.len() as u64 };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> StoredCopies {
        let mut copies = StoredCopies::default();
        (0..3).for_each(|number| copies.add((0, number), Bytes::from(vec![number as u8; 10]), Moment::START));
        copies
    }

    #[test]
    fn sent_copies_are_freed_first_and_then_the_last_ones() {
        for (room, kept) in [(30, &[0, 1, 2][..]), (29, &[0, 2]), (10, &[0]), (9, &[])] {
            let mut copies = three();
            assert_eq!(copies.send((0, 1)).as_deref(), Some(&[1; 10][..]));
            copies.shrink_to(room);
            assert_eq!(Vec::from_iter(copies.pieces.keys().map(|(_, number)| *number)), kept);
            assert_eq!(copies.unsent_bytes, copies.bytes().min(20));
        }
    }

    #[test]
    fn copies_expire() {
        let mut copies = three();
        copies.send((0, 0));
        copies.expire(Moment::START + COPY_LASTS / 2);
        assert_eq!((copies.bytes(), copies.unsent_bytes), (30, 20));
        copies.expire(Moment::START + COPY_LASTS);
        assert_eq!((copies.bytes(), copies.unsent_bytes, copies.sent.len()), (0, 0, 0));
    }
}
