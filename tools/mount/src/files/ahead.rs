//! Decides which files to download before they are read. Model servers load one shard after the other, in name order.
//!
//! A program that has read a file in earnest gets the next ones of the same directory and extension. Their number doubles with each
//! further file that it reads in order. Reading a header starts nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

/// The most files that are downloaded ahead of one reader.
const MOST_FILES: usize = 16;
/// Smaller files take no part, because the kernel's read-ahead for a header can cover them.
const LEAST_FILE_BYTES: u64 = 8 << 20;
/// A file counts as read after this many bytes, or after all of it. The largest headers, those of GGUF, have about 10 MiB.
const READ_BYTES: u64 = 32 << 20;
/// Open files and files ahead take at most the cache's size divided by this. The cache evicts by last use, so a file must outlast
/// both the window that is read before it and the window that is downloaded after it. The last third is for other content.
const CACHE_DIVISOR: u64 = 3;
/// After this time, a file that no program has opened no longer counts against the window.
const EXPECTED_FOR: Duration = Duration::from_secs(600);

pub struct ReadAhead {
    shards: BTreeMap<usize, Shard>,
    window_bytes: u64,
    open: BTreeSet<usize>,
    /// The files that were requested ahead and have not been read yet, with the time of the request.
    expected: BTreeMap<usize, Instant>,
}

#[derive(Default)]
struct Shard {
    bytes: u64,
    next: Option<usize>,
    /// The next file's name continues this one's numbering.
    is_numbered: bool,
    /// The number of files directly before this one that were read in order.
    run: u32,
    /// Since the file was opened.
    read_bytes: u64,
}

impl ReadAhead {
    /// `files` are the paths and sizes of all files, sorted by path.
    pub fn new<'a>(files: impl Iterator<Item = (&'a Path, u64)>, cache_bytes: u64) -> Self {
        let (mut shards, mut last_of_kind) = (BTreeMap::<usize, Shard>::new(), BTreeMap::new());
        for (number, (path, bytes)) in files.enumerate().filter(|(_, (_, bytes))| *bytes >= LEAST_FILE_BYTES)
        {
            // In `model.tar.001`, the extension is the shard's number.
            let extension =
                path.extension().filter(|it| !it.as_encoded_bytes().iter().all(u8::is_ascii_digit));
            if let Some((last, last_path)) = last_of_kind.insert((path.parent(), extension), (number, path)) {
                let last = shards.entry(last).or_default();
                (last.next, last.is_numbered) = (Some(number), is_next_shard(last_path, path));
            }
            shards.insert(number, Shard { bytes, ..Shard::default() });
        }
        let (open, expected) = Default::default();
        Self { shards, window_bytes: cache_bytes / CACHE_DIVISOR, open, expected }
    }

    /// The number of files that `--prefetch` downloads at once, so that they fit in the window.
    pub fn files_at_once(&self) -> usize {
        let largest = self.shards.values().map(|shard| shard.bytes).max().unwrap_or(1);
        (self.window_bytes / largest).clamp(2, MOST_FILES as u64) as usize
    }

    /// Returns the files to download. The mount sees no reads of a file that is passed through, so its open stands for them.
    pub fn opened(&mut self, number: usize, is_passed_through: bool, now: Instant) -> Vec<usize> {
        if self.shards.contains_key(&number) {
            self.open.insert(number);
        }
        if is_passed_through && self.expected.contains_key(&number) {
            self.advance(number, now)
        } else {
            Vec::new()
        }
    }

    /// Returns the files to download.
    pub fn read(&mut self, number: usize, bytes: u64, now: Instant) -> Vec<usize> {
        let Some(shard) = self.shards.get_mut(&number) else { return Vec::new() };
        let (enough, before) = (READ_BYTES.min(shard.bytes), shard.read_bytes);
        shard.read_bytes += bytes;
        if before < enough && shard.read_bytes >= enough { self.advance(number, now) } else { Vec::new() }
    }

    /// The file's last open has ended.
    pub fn closed(&mut self, number: usize) {
        self.open.remove(&number);
        self.shards.entry(number).and_modify(|shard| shard.read_bytes = 0);
    }

    fn advance(&mut self, number: usize, now: Instant) -> Vec<usize> {
        self.expected.retain(|file, since| *file != number && now.duration_since(*since) < EXPECTED_FOR);
        let Shard { next, is_numbered, run, .. } = self.shards[&number];
        let Some(next) = next else { return Vec::new() };
        self.shards.entry(next).and_modify(|next| next.run = run + 1);
        // Files that are not numbered may be alternatives, such as the quantisations of one model.
        let count = if is_numbered || run > 0 { 2usize.saturating_pow(run + 1).min(MOST_FILES) } else { 0 };
        let mut taken: BTreeSet<usize> = self.open.iter().chain(self.expected.keys()).copied().collect();
        taken.insert(number);
        let mut bytes: u64 = taken.iter().map(|file| self.shards[file].bytes).sum();
        let following = std::iter::successors(Some(next), |file| self.shards[file].next).take(count);
        let fits = |file: &usize| {
            bytes += self.shards[file].bytes;
            bytes <= self.window_bytes
        };
        let new: Vec<_> =
            following.filter(|file| !self.expected.contains_key(file)).take_while(fits).collect();
        self.expected.extend(new.iter().map(|file| (*file, now)));
        new
    }
}

/// True if the names differ in one number only. A number that follows a letter needs a leading zero, because `Q4` is no shard.
fn is_next_shard(first: &Path, second: &Path) -> bool {
    let [first, second] = [first, second].map(|path| {
        let name = path.file_name().unwrap_or_default().as_encoded_bytes();
        name.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()).collect::<Vec<_>>()
    });
    let differing: Vec<_> = (0..first.len()).filter(|at| second.get(*at) != Some(&first[*at])).collect();
    let &[at] = differing.as_slice() else { return false };
    let follows_letter = first[..at].last().and_then(|text| text.last()).is_some_and(u8::is_ascii_alphabetic);
    first.len() == second.len() && first[at][0].is_ascii_digit() && (!follows_letter || first[at][0] == b'0')
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: u64 = 1 << 30;

    fn of(names: &[&str], cache_bytes: u64) -> ReadAhead {
        let size = |name: &str| if name.ends_with("json") { 1000 } else { SHARD };
        ReadAhead::new(names.iter().map(|name| (Path::new(name), size(name))), cache_bytes)
    }

    fn model(cache_shards: u64) -> ReadAhead {
        let names: Vec<_> = (0..60).map(|number| format!("model-{number:02}-of-60.safetensors")).collect();
        of(&Vec::from_iter(names.iter().map(String::as_str)), cache_shards * SHARD)
    }

    fn load(ahead: &mut ReadAhead, number: usize, bytes: u64) -> Vec<usize> {
        let now = Instant::now();
        let mut requested = ahead.opened(number, false, now);
        (0..bytes >> 20).for_each(|_| requested.extend(ahead.read(number, 1 << 20, now)));
        ahead.closed(number);
        requested
    }

    #[test]
    fn window_doubles_with_each_shard_up_to_its_limit() {
        let mut ahead = model(1000);
        for (number, expected) in [1..3, 3..6, 6..11, 11..20, 20..21].into_iter().enumerate() {
            assert_eq!(load(&mut ahead, number, SHARD), Vec::from_iter(expected));
        }
    }

    #[test]
    fn prefetch_keeps_to_the_window() {
        assert_eq!([3, 15, 1000].map(|cache_shards| model(cache_shards).files_at_once()), [2, 5, 16]);
    }

    #[test]
    fn headers_start_nothing_however_often_they_are_read() {
        let mut ahead = model(1000);
        assert!((0..600).all(|turn| load(&mut ahead, turn % 60, 12 << 20).is_empty()));
    }

    #[test]
    fn passed_through_open_counts_only_for_a_file_that_was_requested_ahead() {
        let mut ahead = model(1000);
        assert!(ahead.opened(30, true, Instant::now()).is_empty());
        load(&mut ahead, 0, SHARD);
        assert_eq!(ahead.opened(1, true, Instant::now()), [3, 4, 5]);
    }

    #[test]
    fn all_readers_share_a_third_of_the_cache() {
        assert!(load(&mut model(5), 0, SHARD).is_empty());
        let mut ahead = model(12);
        let requested = [0, 1, 2, 40].map(|number| load(&mut ahead, number, SHARD));
        assert_eq!(requested, [vec![1, 2], vec![3, 4], vec![5], vec![]]);
        assert_eq!(ahead.read(50, SHARD, Instant::now() + EXPECTED_FOR), [51, 52]);
    }

    #[test]
    fn first_file_brings_only_numbered_shards_of_its_own_kind() {
        for (names, expected) in [
            (&["0.safetensors", "1.safetensors", "2.safetensors", "3.safetensors"][..], &[1, 2][..]),
            (&["m-1.bin", "m-1.json", "m-1.safetensors", "m-2.bin", "sub/m-3.bin"], &[3]),
            (&["m.tar.001", "m.tar.002"], &[1]),
            (&["part01.bin", "part02.bin"], &[1]),
            (&["m-Q4_0.gguf", "m-Q5_0.gguf"], &[]),
            (&["a.bin", "b.bin"], &[]),
        ] {
            assert_eq!(load(&mut of(names, u64::MAX), 0, SHARD), expected, "{names:?}");
        }
    }

    #[test]
    fn second_file_in_a_row_brings_files_of_any_name() {
        let mut ahead = of(&["a.bin", "b.bin", "c.bin", "d.bin"], u64::MAX);
        assert_eq!([0, 1].map(|number| load(&mut ahead, number, SHARD)), [vec![], vec![2, 3]]);
    }
}
