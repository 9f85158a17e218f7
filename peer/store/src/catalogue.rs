//! The memory's share of segments: which there are, and in which slot each task lies. No I/O.

use std::collections::{BTreeMap, HashMap, HashSet};

use d7y_types::{BLOCK_BYTES, TaskId};

use crate::room::LastUse;
use crate::segment::{SLOT_BYTES, TABLE_BYTES};

#[derive(Debug, Default)]
pub(crate) struct Catalogue {
    /// By the first 8 bytes of their ids; the slot has all of it. Some 35 bytes a task.
    tasks: BTreeMap<u64, Entry>,
    /// By a number of this process, the oldest first.
    segments: BTreeMap<u32, Segment>,
    next: u32,
    bytes: u64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry {
    pub segment: u32,
    pub slot: u16,
    pub name: u32,
    pub is_pinned: bool,
    /// Somebody has wanted it since it was written there.
    pub is_used: bool,
}

#[derive(Debug)]
pub(crate) struct Segment {
    /// The name of its file: the time of its making in microseconds, or more. No other store has had it.
    pub name: u64,
    /// Those that were ever filled.
    pub slots: u16,
    pub end: u32,
    /// Its last record's coming.
    pub last_use: LastUse,
    live: u16,
    pinned: u16,
}

impl Segment {
    /// Of the disk: the unused part of the table is a hole.
    pub fn bytes(&self) -> u64 {
        let (table, records) =
            (u64::from(self.slots) * SLOT_BYTES as u64, self.end.saturating_sub(TABLE_BYTES).into());
        [table, records].map(|bytes| bytes.next_multiple_of(BLOCK_BYTES)).iter().sum()
    }

    pub fn is_empty(&self) -> bool {
        self.live == 0
    }
}

impl Catalogue {
    pub fn len(&self) -> usize {
        self.tasks.len()
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn get(&self, task: TaskId) -> Option<Entry> {
        self.tasks.get(&key(task)).copied()
    }

    /// Returns the entry that the task had.
    pub fn insert(&mut self, task: TaskId, entry: Entry) -> Option<Entry> {
        let before = self.remove(task);
        if let Some(segment) = self.segments.get_mut(&entry.segment) {
            segment.live += 1;
            segment.pinned += u16::from(entry.is_pinned);
            self.tasks.insert(key(task), entry);
        }
        before
    }

    pub fn remove(&mut self, task: TaskId) -> Option<Entry> {
        let entry = self.tasks.remove(&key(task))?;
        let segment = self.segments.get_mut(&entry.segment).expect("entries go with their segment");
        segment.live -= 1;
        segment.pinned -= u16::from(entry.is_pinned);
        Some(entry)
    }

    pub fn note_use(&mut self, task: TaskId) {
        self.tasks.entry(key(task)).and_modify(|entry| entry.is_used = true);
    }

    /// The entries that have this hash of a URL, in the order of their writing.
    pub fn named(&self, name: u32) -> Vec<Entry> {
        let mut found: Vec<Entry> = self.tasks.values().filter(|entry| entry.name == name).copied().collect();
        found.sort_unstable_by_key(|entry| (entry.segment, entry.slot));
        found
    }

    pub fn segment(&self, number: u32) -> Option<&Segment> {
        self.segments.get(&number)
    }

    /// The oldest first.
    pub fn segments(&self) -> impl DoubleEndedIterator<Item = (u32, &Segment)> {
        self.segments.iter().map(|(number, segment)| (*number, segment))
    }

    /// The oldest segment of which an eviction would leave less, if pinned and `spared` tasks survive.
    pub fn oldest(&self, spared: &HashSet<TaskId>) -> Option<(u32, &Segment)> {
        let mut survivors = HashMap::<u32, u16>::new();
        for entry in spared.iter().filter_map(|task| self.get(*task)).filter(|entry| !entry.is_pinned) {
            *survivors.entry(entry.segment).or_default() += 1;
        }
        self.segments().find(|(number, it)| it.pinned + survivors.get(number).unwrap_or(&0) < it.slots)
    }

    /// Adds an empty segment, as the newest.
    pub fn add_segment(&mut self, name: u64) -> u32 {
        let (number, last_use) = (self.next, LastUse::default());
        let segment = Segment { name, slots: 0, end: TABLE_BYTES, last_use, live: 0, pinned: 0 };
        self.segments.insert(number, segment);
        self.next += 1;
        number
    }

    pub fn grow(&mut self, number: u32, slots: u16, end: u32) {
        let Some(segment) = self.segments.get_mut(&number) else { return };
        self.bytes -= segment.bytes();
        (segment.slots, segment.end) = (slots, end);
        self.bytes += segment.bytes();
    }

    /// Forgets a segment and the tasks in it.
    pub fn remove_segment(&mut self, number: u32) -> Option<Segment> {
        let segment = self.segments.remove(&number)?;
        self.bytes -= segment.bytes();
        if !segment.is_empty() {
            self.tasks.retain(|_, entry| entry.segment != number);
        }
        Some(segment)
    }
}

fn key(task: TaskId) -> u64 {
    u64::from_le_bytes(*task.0.first_chunk().expect("32 bytes are more than 8"))
}
