//! All segments of a store: records are appended to the newest, and the oldest goes as a whole.
//!
//! No file stays open. Whoever changes one holds `head` meanwhile; `catalogue` is taken after it, and never held while the disk is
//! waited for. Readers take no lock over their reads: what they find changed under them they read again.

use std::collections::{BTreeSet, HashSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use d7y_types::{Content, TaskId};
use parking_lot::Mutex;

use crate::catalogue::{Catalogue, Entry};
use crate::error::StoreError;
use crate::segment::{Found, Record, SLOTS, SegmentFile, Slot, TABLE_BYTES, name_of};

/// A segment takes no more records once it has so many bytes of them...
const SEGMENT_BYTES: u64 = 16 << 20;
/// ...or this part of the store's limit: so much goes at once.
const LIMIT_PART: u64 = 16;

#[derive(Debug)]
pub(crate) struct Segments {
    pub directory: PathBuf,
    catalogue: Mutex<Catalogue>,
    /// The segment that is appended to. Never one of an earlier process: nobody knows how that ends.
    head: Mutex<Option<u32>>,
    /// Records that were found not to be what was written, since the start.
    pub damaged: AtomicU64,
}

/// The state of the store at a write.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    pub limit_bytes: u64,
    /// The place among all uses.
    pub place: u64,
}

/// A record as it was read.
#[derive(Debug)]
pub(crate) struct Stored {
    pub slot: Slot,
    pub record: Record,
}

impl Segments {
    /// Reads the tables, and no record.
    pub fn open(directory: PathBuf) -> Result<Self, StoreError> {
        let mut names = match fs::read_dir(&directory) {
            Err(missing) if missing.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => names_in(entries.map_err(StoreError::io(&directory))?),
        };
        names.sort_unstable();
        let (catalogue, head, damaged) = Default::default();
        let this = Self { directory, catalogue, head, damaged };
        for name in names {
            let path = this.path(name);
            match this.take_in(name).map_err(StoreError::io(&path)) {
                Ok(()) => {}
                Err(error) if error.is_shortage() => return Err(error),
                Err(error) if error.is_unreadable() => {
                    this.found_damage(&path);
                    drop(fs::remove_file(path));
                }
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::error!(
                        error,
                        "failed to open a cache file that holds small downloads; it stays on disk unused"
                    );
                }
            }
        }
        Ok(this)
    }

    pub fn len(&self) -> usize {
        self.catalogue.lock().len()
    }

    pub fn bytes(&self) -> u64 {
        self.catalogue.lock().bytes()
    }

    pub fn has(&self, task: TaskId) -> bool {
        self.catalogue.lock().get(task).is_some()
    }

    /// True when the task has a record whose file has not been deleted. Asks the file system.
    pub fn is_intact(&self, task: TaskId) -> bool {
        self.place(task).is_some_and(|(_, path)| path.exists())
    }

    pub fn note_use(&self, task: TaskId) {
        self.catalogue.lock().note_use(task);
    }

    /// The task's record, verified. A damaged one is dropped.
    pub fn read(&self, task: TaskId) -> Result<Option<Stored>, StoreError> {
        let read = || {
            let Some((entry, path)) = self.place(task) else { return Ok(None) };
            let stored = SegmentFile::look(&path).and_then(|file| stored(&file, file.slot(entry.slot)?));
            stored.map(|stored| Some(stored).filter(|it| it.slot.task == task)).map_err(StoreError::io(path))
        };
        if let Ok(found) = read() {
            return Ok(found);
        }
        let _head = self.head.lock();
        match read() {
            Err(error) if is_lost(&error) => {
                let entry = self.catalogue.lock().remove(task);
                entry.into_iter().for_each(|entry| drop(self.erase(entry)));
                self.found_damage(&self.directory);
                Ok(None)
            }
            other => other,
        }
    }

    /// The versions of a file, and perhaps other files; the one that was written last first.
    pub fn named(&self, reference: &Content) -> impl Iterator<Item = Stored> {
        let entries = self.catalogue.lock().named(name_of(reference));
        entries.into_iter().rev().filter_map(|entry| {
            let file = SegmentFile::look(&self.path_of(entry.segment)?).ok()?;
            stored(&file, file.slot(entry.slot).ok()?).ok()
        })
    }

    /// The name of the newest segment before this name, and its sound records, the newest first.
    pub fn before(&self, name: u64) -> Option<(u64, impl Iterator<Item = Stored> + use<>)> {
        let name = self.catalogue.lock().segments().map(|(_, it)| it.name).rfind(|found| *found < name)?;
        let file = SegmentFile::look(&self.path(name)).ok();
        let table = file.as_ref().and_then(|file| file.table().ok()).unwrap_or_default();
        let records = table.into_iter().rev().filter_map(move |found| match found {
            Found::Slot(slot) => stored(file.as_ref()?, slot).ok(),
            Found::Empty | Found::Damaged => None,
        });
        Some((name, records))
    }

    /// Appends a record in place of the one that the task had; a pin stays.
    pub fn put(&self, mut slot: Slot, record: &[u8], now: Moment) -> Result<(), StoreError> {
        let mut head = self.head.lock();
        let before = self.catalogue.lock().get(slot.task);
        slot.is_pinned |= before.is_some_and(|entry| entry.is_pinned);
        self.append(&mut head, slot, record, now)?;
        before.map_or(Ok(()), |before| self.erase(before))
    }

    /// Overwrites the task's record. Its space is free when the segment goes.
    pub fn remove(&self, task: TaskId) -> Result<(), StoreError> {
        let _head = self.head.lock();
        let entry = self.catalogue.lock().remove(task);
        entry.map_or(Ok(()), |entry| self.erase(entry))
    }

    /// Waits for the disk.
    pub fn set_pinned(&self, task: TaskId, is_pinned: bool) -> Result<(), StoreError> {
        let _head = self.head.lock();
        let Some((entry, path)) = self.place(task) else { return Ok(()) };
        let written = SegmentFile::open(&path).and_then(|file| {
            let mut slot = file.slot(entry.slot)?;
            slot.is_pinned = is_pinned;
            file.write_slot(entry.slot, &slot)
        });
        written.map_err(StoreError::io(path))?;
        self.catalogue.lock().insert(task, Entry { is_pinned, ..entry });
        self.sync([entry.segment])
    }

    /// The place of the last use of the segment that would go next, unless that was within this time.
    pub fn oldest(&self, unused_for: Duration, spared: &HashSet<TaskId>) -> Option<u64> {
        let catalogue = self.catalogue.lock();
        let (_, oldest) = catalogue.oldest(spared)?;
        (!oldest.last_use.is_within(unused_for)).then(|| oldest.last_use.place())
    }

    /// Deletes the oldest segment, but for its survivors, which are appended anew. Returns the bytes that this frees.
    pub fn evict(&self, now: Moment, spared: &HashSet<TaskId>) -> Result<Option<u64>, StoreError> {
        let mut head = self.head.lock();
        let (before, oldest) = (self.bytes(), self.catalogue.lock().oldest(spared).map(|(number, _)| number));
        let Some((number, path)) = oldest.and_then(|number| Some((number, self.path_of(number)?))) else {
            return Ok(None);
        };
        head.take_if(|head| *head == number);
        self.move_survivors(number, &mut head, now, spared)?;
        self.delete(number).map_err(StoreError::io(path))?;
        Ok(Some(before.saturating_sub(self.bytes())))
    }

    /// Survivors are all that is pinned or spared, and of the rest what was used, up to half: each eviction gets somewhere.
    /// `spared` files survive as pinned files do, unless the disk is full.
    fn move_survivors(
        &self,
        number: u32,
        head: &mut Option<u32>,
        now: Moment,
        spared: &HashSet<TaskId>,
    ) -> Result<(), StoreError> {
        let Some(path) = self.path_of(number) else { return Ok(()) };
        let opened = SegmentFile::look(&path).and_then(|file| Ok((file.table()?, file)));
        let (table, file) = match opened.map_err(StoreError::io(&path)) {
            Err(error) if is_lost(&error) => return Ok(()),
            opened => opened?,
        };
        let live = |found| {
            let Found::Slot(slot) = found else { return None };
            Some((slot, self.catalogue.lock().get(slot.task).filter(|entry| entry.segment == number)?))
        };
        let live: Vec<(Slot, Entry)> = table.into_iter().filter_map(live).collect();
        let unpinned = live.iter().filter(|(slot, entry)| !entry.is_pinned && !spared.contains(&slot.task));
        let mut spare_bytes = unpinned.map(|(slot, _)| u64::from(slot.bytes)).sum::<u64>() / 2;
        let (mut with_pins, mut moved) = (BTreeSet::new(), Vec::new());
        // No task may lie in two places: removed from one, it would be back after a restart.
        let erase_old = |moved: &[Entry]| moved.iter().for_each(|entry| drop(self.erase(*entry)));
        for (slot, entry) in live {
            if !entry.is_pinned && !spared.contains(&slot.task) {
                let left = spare_bytes.checked_sub(slot.bytes.into()).filter(|_| entry.is_used);
                let Some(left) = left else { continue };
                spare_bytes = left;
            }
            let Ok(record) = file.read(&slot) else {
                self.found_damage(&path);
                continue;
            };
            match self.append(head, slot, &record, now) {
                Ok(()) => moved.push(entry),
                Err(error) if entry.is_pinned => {
                    erase_old(&moved);
                    return Err(error);
                }
                Err(_) => spare_bytes = 0,
            }
            with_pins.extend(head.filter(|_| entry.is_pinned));
        }
        if with_pins.is_empty() { Ok(()) } else { self.sync(with_pins).inspect_err(|_| erase_old(&moved)) }
    }

    fn append(
        &self,
        head: &mut Option<u32>,
        mut slot: Slot,
        record: &[u8],
        now: Moment,
    ) -> Result<(), StoreError> {
        let (segment, file) = self.open_head(head, now).map_err(StoreError::io(&self.directory))?;
        let next = self.catalogue.lock().segment(segment).map(|segment| (segment.slots, segment.end));
        let (number, offset) = next.expect("the head is in the catalogue");
        slot.offset = offset;
        if let Err(error) = file.write(number, &slot, record) {
            // The next one tries another place on the disk.
            *head = None;
            drop(self.delete_if_empty(segment));
            return Err(StoreError::io(&self.directory)(error));
        }
        let mut catalogue = self.catalogue.lock();
        catalogue.grow(segment, number + 1, offset + slot.bytes);
        catalogue.segment(segment).into_iter().for_each(|segment| segment.last_use.is_now(now.place));
        catalogue.insert(slot.task, entry_of(&slot, segment, number));
        Ok(())
    }

    /// The segment that has room for a record; a new one where the last is full, or somebody has deleted it.
    fn open_head(&self, head: &mut Option<u32>, now: Moment) -> io::Result<(u32, SegmentFile)> {
        let most_bytes = SEGMENT_BYTES.min(now.limit_bytes / LIMIT_PART);
        let with_room = head.and_then(|number| {
            let catalogue = self.catalogue.lock();
            let segment = catalogue.segment(number)?;
            (segment.slots < SLOTS && u64::from(segment.end - TABLE_BYTES) < most_bytes)
                .then_some((number, segment.name))
        });
        if let Some((number, name)) = with_room {
            match SegmentFile::open(&self.path(name)) {
                Err(missing) if missing.kind() == io::ErrorKind::NotFound => self.delete(number)?,
                file => return Ok((number, file?)),
            }
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        let newest = self.catalogue.lock().segments().next_back().map_or(0, |(_, segment)| segment.name);
        let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        let name = time.max(newest.saturating_add(1));
        let file = SegmentFile::create(&self.path(name))?;
        Ok((*head.insert(self.catalogue.lock().add_segment(name)), file))
    }

    /// Adds a segment of an earlier process. Of two records of a task the later counts: that process ended while it moved one.
    fn take_in(&self, name: u64) -> io::Result<()> {
        let path = self.path(name);
        let file = SegmentFile::look(&path)?;
        let (table, end) = (file.table()?, file.end()?);
        let segment = self.catalogue.lock().add_segment(name);
        let slots = table.iter().rposition(|found| !matches!(found, Found::Empty)).map_or(0, |last| last + 1);
        self.catalogue.lock().grow(segment, slots as u16, end);
        for (number, found) in (0..).zip(table) {
            match found {
                Found::Empty => {}
                Found::Damaged => {
                    self.found_damage(&path);
                    drop(SegmentFile::open(&path).and_then(|file| file.erase_slot(number)));
                }
                Found::Slot(slot) => {
                    let before = self.catalogue.lock().insert(slot.task, entry_of(&slot, segment, number));
                    before.into_iter().for_each(|before| drop(self.erase(before)));
                }
            }
        }
        self.delete_if_empty(segment)
    }

    /// Takes from the disk what the catalogue does not have any more.
    fn erase(&self, entry: Entry) -> Result<(), StoreError> {
        let erased = self.delete_if_empty(entry.segment).and_then(|()| match self.path_of(entry.segment) {
            Some(path) => SegmentFile::open(&path)?.erase(entry.slot),
            None => Ok(()),
        });
        match erased {
            Err(missing) if missing.kind() == io::ErrorKind::NotFound => self.delete(entry.segment),
            erased => erased,
        }
        .map_err(StoreError::io(&self.directory))
    }

    fn delete_if_empty(&self, number: u32) -> io::Result<()> {
        let is_empty = self.catalogue.lock().segment(number).is_some_and(|segment| segment.is_empty());
        if is_empty { self.delete(number) } else { Ok(()) }
    }

    fn delete(&self, number: u32) -> io::Result<()> {
        self.path_of(number).map_or(Ok(()), crate::disk::remove_if_exists)?;
        self.catalogue.lock().remove_segment(number);
        Ok(())
    }

    /// Waits until these segments and their names are on the disk.
    fn sync(&self, numbers: impl IntoIterator<Item = u32>) -> Result<(), StoreError> {
        let mut paths = numbers.into_iter().filter_map(|number| self.path_of(number));
        let synced = paths.try_for_each(|path| SegmentFile::look(&path)?.sync());
        synced.and_then(|()| File::open(&self.directory)?.sync_all()).map_err(StoreError::io(&self.directory))
    }

    fn found_damage(&self, path: &Path) {
        self.damaged.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(path = %path.display(), "a small file on disk is corrupt; it will be downloaded again");
    }

    fn place(&self, task: TaskId) -> Option<(Entry, PathBuf)> {
        let catalogue = self.catalogue.lock();
        let entry = catalogue.get(task)?;
        Some((entry, self.path(catalogue.segment(entry.segment)?.name)))
    }

    fn path_of(&self, number: u32) -> Option<PathBuf> {
        Some(self.path(self.catalogue.lock().segment(number)?.name))
    }

    fn path(&self, name: u64) -> PathBuf {
        self.directory.join(format!("{name:016x}"))
    }
}

fn names_in(entries: fs::ReadDir) -> Vec<u64> {
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    names.filter(|name| name.len() == 16).filter_map(|name| u64::from_str_radix(&name, 16).ok()).collect()
}

fn entry_of(slot: &Slot, segment: u32, number: u16) -> Entry {
    Entry { segment, slot: number, name: slot.name, is_pinned: slot.is_pinned, is_used: false }
}

fn stored(file: &SegmentFile, slot: Slot) -> io::Result<Stored> {
    let record = Record::decode(slot.task, &file.read(&slot)?).ok_or(io::ErrorKind::InvalidData)?;
    Ok(Stored { slot, record })
}

/// True when reading again would be of no use.
fn is_lost(error: &StoreError) -> bool {
    use io::ErrorKind::{InvalidData, UnexpectedEof};
    error.is_damage()
        || error.is_unreadable()
        || matches!(error, StoreError::Io { source, .. } if matches!(source.kind(), InvalidData | UnexpectedEof))
}
