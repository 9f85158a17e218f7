//! [`BufferedPieces`]: the verified pieces that wait in memory, and the choice of the next one to write or to discard.
//!
//! A piece is *held* until its readers have had it. After that it is *expendable*, if it can be fetched again. Held pieces make downloads
//! wait. Expendable ones are discarded when the buffer is full, the oldest first. *Overflow* is the part of a seed's new layers that does not fit
//! into the buffer. It has its own limit, and makes no download wait.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use d7y_types::Moment;

use crate::policy::{DISCARDING_LASTS, PART_OF_LAST_READ, READ_LASTS, TRICKLE};

/// The forms of a chunk that are to be written.
#[derive(Debug, Clone, Default)]
pub struct Piece {
    pub frame: Option<Bytes>,
    pub data: Option<Bytes>,
    pub is_overflow: bool,
    /// The length of the raw chunk, if both forms hold it compressed.
    pub raw_bytes: Option<u64>,
}

/// The place of a frame's bytes.
#[derive(Debug, Clone)]
pub enum Place {
    File,
    Memory(Piece),
    /// It was discarded before it was written.
    Nowhere,
}

/// A committed layer's share of the store's limit, which includes its buffered pieces.
pub trait StoredBytes: std::fmt::Debug + Send + Sync {
    fn add(&self, bytes: u64);
    fn subtract(&self, bytes: u64);
}

/// A layer or file, as numbered by the caller.
pub type Key = u64;

#[derive(Debug, Default)]
pub struct BufferedPieces {
    tasks: HashMap<Key, BufferedTask>,
    /// The tasks that have pieces here. They take turns at the disk.
    waiting: BTreeSet<Key>,
    last_written: Key,
    /// By the order in which they became expendable.
    expendable: BTreeMap<u64, (Key, u32)>,
    last_rank: u64,
    bytes: u64,
    held_bytes: u64,
    pub(super) overflow_bytes: u64,
    /// The disk space that all pieces will take.
    pub stored_bytes: u64,
    discarded_bytes: u64,
    discarded_at: Option<Moment>,
}

#[derive(Debug, Default)]
pub struct BufferedTask {
    entries: BTreeMap<u32, BufferedPiece>,
    held: BTreeSet<u32>,
    held_bytes: u64,
    discarded: BTreeSet<u32>,
    /// The next piece of each reader that takes the staged pieces in order.
    cursors: HashMap<u64, u32>,
    read_at: Option<Moment>,
    /// When the last piece arrived, whether or not the buffer had room for it.
    pub(super) offered_at: Option<Moment>,
    /// A staging area counts its pieces itself.
    kept: Option<Arc<dyn StoredBytes>>,
    /// Present when the layer's offered pieces have changed without an announcement, with those that were discarded.
    pub changes: Option<Vec<u32>>,
    /// When a command last read the task for a copy of its own.
    pub(super) saved_at: Option<Moment>,
    /// The programs that wait for a piece that is not staged or not signed yet.
    pub waiting_readers: u32,
}

#[derive(Debug)]
struct BufferedPiece {
    piece: Piece,
    may_discard: bool,
    is_read: bool,
    /// Its key in [`BufferedPieces::expendable`].
    rank: Option<u64>,
}

impl Piece {
    /// The bytes that it takes in memory.
    pub fn bytes(&self) -> u64 {
        let [frame, data] = [&self.frame, &self.data].map(|form| form.as_deref().unwrap_or_default());
        (data.len() + if std::ptr::eq(frame, data) { 0 } else { frame.len() }) as u64
    }

    fn stored_bytes(&self) -> u64 {
        self.raw_bytes.unwrap_or(self.bytes())
    }

    /// Its bytes in the buffer, and in the overflow.
    fn shares(&self) -> (u64, u64) {
        if self.is_overflow { (0, self.bytes()) } else { (self.bytes(), 0) }
    }
}

impl BufferedTask {
    pub fn piece(&self, number: u32) -> Option<&Piece> {
        Some(&self.entries.get(&number)?.piece)
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn pieces(&self) -> impl Iterator<Item = (u32, &Piece)> {
        self.entries.iter().map(|(number, entry)| (*number, &entry.piece))
    }

    pub fn place(&self, number: u32) -> Place {
        match self.piece(number).filter(|piece| piece.frame.is_some()) {
            Some(piece) => Place::Memory(piece.clone()),
            None if self.discarded.contains(&number) => Place::Nowhere,
            None => Place::File,
        }
    }

    pub fn has_discarded(&self) -> bool {
        !self.discarded.is_empty()
    }

    pub fn is_committed(&self) -> bool {
        self.kept.is_some()
    }

    /// No piece from this one on is expendable.
    fn floor(&self) -> u32 {
        self.cursors.values().copied().min().unwrap_or(u32::MAX)
    }
}

impl BufferedPieces {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    pub fn discarded_bytes(&self) -> u64 {
        self.discarded_bytes
    }

    /// True while readers outrun the disk by more than the buffer.
    pub fn is_discarding(&self, now: Moment) -> bool {
        self.bytes > 0 && self.discarded_at.is_some_and(|at| now.since(at) < DISCARDING_LASTS)
    }

    pub fn add_task(&mut self, key: Key) -> &mut BufferedTask {
        self.tasks.entry(key).or_default()
    }

    pub fn task(&self, key: Key) -> Option<&BufferedTask> {
        self.tasks.get(&key)
    }

    /// The frames that children are told of. A child reports a parent that lacks an announced piece, and accuses it the second time. So the
    /// pieces that will be discarded next are left out, and so is one that was discarded before and may be again.
    pub fn offered(&self, key: Key, numbers: Range<u32>) -> Vec<u32> {
        let Some(task) = self.tasks.get(&key) else { return Vec::new() };
        let oldest = self.expendable.keys().next().copied().unwrap_or(0);
        let safe_from = if task.has_discarded() { oldest.midpoint(self.last_rank) } else { 0 };
        let is_offered = |(number, entry): &(&u32, &BufferedPiece)| {
            entry.piece.frame.is_some()
                && entry.rank.is_none_or(|rank| rank > safe_from)
                && !(entry.may_discard && task.discarded.contains(number))
        };
        task.entries.range(numbers).filter(is_offered).map(|(number, _)| *number).collect()
    }

    pub fn remove_task(&mut self, key: Key) {
        let numbers =
            Vec::from_iter(self.tasks.get(&key).into_iter().flat_map(|task| task.entries.keys().copied()));
        numbers.into_iter().for_each(|number| drop(self.remove(key, number)));
        self.tasks.remove(&key);
    }

    /// Whether a download in order may take another piece, while `coming_bytes` of it are still being verified.
    ///
    /// All downloads share half of the buffer, or a quarter while readers outrun the disk. Beyond that, one that is being read may hold
    /// a part of what is still free. So no number of stalled downloads fills the buffer.
    pub(super) fn has_room(&self, key: Key, coming_bytes: u64, limit: u64, now: Moment) -> bool {
        let Some(task) = self.tasks.get(&key) else { return true };
        let shared_bytes = if self.is_discarding(now) { limit / 4 } else { limit / 2 };
        let free_bytes = (limit - limit / PART_OF_LAST_READ).saturating_sub(self.held_bytes);
        let own_bytes = match task.waiting_readers {
            0 if task.read_at.is_some_and(|at| now.since(at) < READ_LASTS) => free_bytes / 2,
            0 => free_bytes.min(1),
            _ => free_bytes,
        };
        self.bytes == 0
            || self.held_bytes + coming_bytes <= shared_bytes
            || task.held_bytes + coming_bytes < own_bytes
            || (coming_bytes == 0 && task.offered_at.is_none_or(|at| now.since(at) >= TRICKLE))
    }

    /// Discards expendable pieces until `bytes` more fit. False if they do not.
    pub(super) fn make_room(&mut self, bytes: u64, limit: u64, now: Moment) -> bool {
        while self.bytes + bytes > limit {
            let has_spare = self.bytes - self.held_bytes > limit / PART_OF_LAST_READ;
            let oldest = self.expendable.first_key_value().filter(|_| has_spare);
            let Some((_, &(key, number))) = oldest else { return false };
            self.discard(key, number, now);
        }
        true
    }

    /// Discards the overflow that takes memory beyond the limit, the ends of layers first.
    pub(super) fn shrink_overflow(&mut self, limit: u64, now: Moment) {
        let tasks = self.tasks.iter().filter(|_| self.overflow_bytes > limit);
        let pieces = tasks.flat_map(|(key, task)| task.pieces().map(|(number, piece)| (*key, number, piece)));
        let mut all = Vec::from_iter(pieces.filter(|it| it.2.shares().1 > 0).map(|(key, n, _)| (key, n)));
        while let Some((key, number)) = all.pop().filter(|_| self.overflow_bytes > limit) {
            self.discard(key, number, now);
        }
    }

    /// The caller has made room. False if the task is unknown.
    pub(super) fn insert(&mut self, key: Key, number: u32, piece: Piece, may_discard: bool) -> bool {
        let earlier = self.remove(key, number);
        let known = earlier.as_ref().map_or(&piece, |earlier| &earlier.piece);
        let piece = Piece {
            frame: known.frame.clone().or(piece.frame.clone()),
            data: known.data.clone().or(piece.data.clone()),
            ..known.clone()
        };
        let (bytes, overflow_bytes) = piece.shares();
        let Some(task) = self.tasks.get_mut(&key) else { return false };
        let may_discard = may_discard && earlier.as_ref().is_none_or(|earlier| earlier.may_discard);
        task.kept.iter().for_each(|kept| kept.add(piece.stored_bytes()));
        self.stored_bytes += piece.stored_bytes();
        task.entries.insert(number, BufferedPiece { piece, may_discard, is_read: false, rank: None });
        task.held.insert(number);
        task.held_bytes += bytes;
        self.held_bytes += bytes;
        self.bytes += bytes;
        self.overflow_bytes += overflow_bytes;
        self.waiting.insert(key);
        true
    }

    pub fn note_read(&mut self, key: Key, numbers: Range<u32>, now: Moment) {
        let Some(task) = self.tasks.get_mut(&key) else { return };
        task.read_at = Some(now);
        task.entries.range_mut(numbers.clone()).for_each(|(_, entry)| entry.is_read = true);
        self.classify(key, numbers);
    }

    /// Moves a cursor to its next piece, or removes it.
    pub fn set_cursor(&mut self, key: Key, cursor: u64, next: Option<u32>) {
        let task = self.add_task(key);
        let before = task.floor();
        // A reader that will meet a discarded piece cannot use the later ones.
        match next.filter(|next| task.discarded.range(next..).next().is_none()) {
            Some(next) => task.cursors.insert(cursor, next),
            None => task.cursors.remove(&cursor),
        };
        let after = task.floor();
        self.classify(key, before.min(after)..before.max(after));
    }

    /// The next piece to write. Held pieces come first, because downloads wait for their room.
    ///
    /// While readers outrun the disk, up to `ahead_bytes` of new files that they have not reached stay in memory. A reader would otherwise
    /// have to get those from the busy disk, if the kernel has freed their pages.
    ///
    /// Of the tasks that were saved since `saving_since`, only pieces are written that the command cannot free by reading them.
    pub(super) fn next_to_write(
        &mut self,
        saving_since: Option<Moment>,
        ahead_bytes: u64,
        now: Moment,
    ) -> Option<(Key, u32)> {
        let keeps_unread = self.is_discarding(now) && self.held_bytes < ahead_bytes;
        let mut turns =
            self.waiting.range(self.last_written + 1..).chain(self.waiting.range(..=self.last_written));
        let next = turns.find_map(|key| {
            let task = &self.tasks[key];
            let (first, entry) = task.entries.first_key_value()?;
            let number = match keeps_unread && !task.is_committed() {
                true if entry.rank.is_some() || !entry.may_discard || task.waiting_readers > 0 => *first,
                true => return None,
                false => *task.held.first().unwrap_or(first),
            };
            let is_saved = saving_since.is_some() && task.saved_at >= saving_since;
            let entry = &task.entries[&number];
            // A command that resumes a file waits for a later piece, and never reads the earlier ones that fill the buffer.
            let is_in_the_way = task.waiting_readers > 0 && task.held_bytes > ahead_bytes / 2;
            let is_stuck = !entry.may_discard || (entry.is_read && entry.rank.is_none()) || is_in_the_way;
            (!is_saved || is_stuck).then_some((*key, number))
        })?;
        self.last_written = next.0;
        Some(next)
    }

    /// A piece that has gained another form meanwhile stays.
    pub fn note_written(&mut self, key: Key, number: u32, written: &Piece) {
        let forms = |piece: &Piece| (piece.frame.is_some(), piece.data.is_some());
        let Some(task) = self.tasks.get_mut(&key) else { return };
        if task.entries.get(&number).is_none_or(|entry| forms(&entry.piece) == forms(written)) {
            if task.is_committed() && task.has_discarded() && !written.is_overflow {
                task.changes.get_or_insert_default();
            }
            task.discarded.remove(&number);
            self.remove(key, number);
        }
    }

    /// A discarded piece was fetched again and written past the buffer.
    pub fn note_replaced(&mut self, key: Key, number: u32) {
        self.tasks.entry(key).and_modify(|task| _ = task.discarded.remove(&number));
    }

    pub fn discard(&mut self, key: Key, number: u32, now: Moment) {
        let Some((entry, task)) = self.remove(key, number).zip(self.tasks.get_mut(&key)) else { return };
        task.discarded.insert(number);
        task.changes.get_or_insert_default().push(number);
        self.discarded_bytes += entry.piece.stored_bytes();
        self.discarded_at = Some(now);
    }

    /// Forgets all pieces from this one on.
    pub fn cut(&mut self, key: Key, first: u32, now: Moment) {
        let Some(task) = self.tasks.get_mut(&key) else { return };
        let numbers: Vec<u32> = task.entries.range(first..).map(|(number, _)| *number).collect();
        if task.is_committed() {
            return numbers.into_iter().for_each(|number| self.discard(key, number, now));
        }
        task.discarded.split_off(&first);
        numbers.into_iter().for_each(|number| drop(self.remove(key, number)));
    }

    /// The task's pieces count as the layer's from now on.
    pub fn commit(&mut self, key: Key, kept: Arc<dyn StoredBytes>) {
        let task = self.add_task(key);
        if !task.is_committed() {
            kept.add(task.pieces().map(|(_, piece)| piece.stored_bytes()).sum());
            (task.kept, task.changes) = (Some(kept), None);
        }
    }

    fn remove(&mut self, key: Key, number: u32) -> Option<BufferedPiece> {
        let task = self.tasks.get_mut(&key)?;
        let entry = task.entries.remove(&number)?;
        let (bytes, overflow_bytes) = entry.piece.shares();
        if let Some(rank) = entry.rank {
            self.expendable.remove(&rank);
        } else {
            task.held.remove(&number);
            task.held_bytes -= bytes;
            self.held_bytes -= bytes;
        }
        task.kept.iter().for_each(|kept| kept.subtract(entry.piece.stored_bytes()));
        self.stored_bytes -= entry.piece.stored_bytes();
        self.bytes -= bytes;
        self.overflow_bytes -= overflow_bytes;
        if task.entries.is_empty() {
            self.waiting.remove(&key);
        }
        Some(entry)
    }

    /// Decides again which of these pieces are expendable.
    fn classify(&mut self, key: Key, numbers: Range<u32>) {
        let Some(task) = self.tasks.get_mut(&key) else { return };
        let floor = task.floor();
        for (&number, entry) in task.entries.range_mut(numbers) {
            let bytes = entry.piece.bytes();
            match (entry.may_discard && entry.is_read && number < floor, entry.rank) {
                (true, None) => {
                    self.last_rank += 1;
                    entry.rank = Some(self.last_rank);
                    self.expendable.insert(self.last_rank, (key, number));
                    task.held.remove(&number);
                    task.held_bytes -= bytes;
                    self.held_bytes -= bytes;
                }
                (false, Some(rank)) => {
                    entry.rank = None;
                    self.expendable.remove(&rank);
                    task.held.insert(number);
                    task.held_bytes += bytes;
                    self.held_bytes += bytes;
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests;
