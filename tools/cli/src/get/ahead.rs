//! Copies a file out of the peer's store while the rest of it is still arriving.
//!
//! The peer has verified each piece, and the kernel copies it. Until the file is whole the peer may still replace pieces, which changes
//! its device's version. A piece is copied again at the end unless the whole file has the version under which it was copied.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_proto::local::FileProgress;
use rustix::fs::FallocateFlags;

use super::copy::{self, STEP_BYTES};

/// Then the command can be ended, and takes the next progress report.
const STEP: Duration = Duration::from_millis(200);
/// As the peer cuts files; of longer pieces none is copied ahead.
const MAX_PIECE_BYTES: u64 = 1 << 20;
const EXT4_MAGIC: u64 = 0xef53;

pub struct Ahead {
    to: Arc<File>,
    /// On ext4 a write to allocated blocks takes a fifth less CPU. On btrfs allocating would turn compression off.
    allocates: bool,
    source: Source,
    /// The numbers of the pieces that were copied from `source`.
    copied: HashSet<u64>,
}

/// One state of the peer's file.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Source {
    inode: u64,
    version: u64,
    piece_bytes: u64,
}

impl Source {
    /// `None` if nothing can be copied ahead.
    fn of(file: &File, progress: &FileProgress) -> Option<Self> {
        let (version, piece_bytes) = (progress.device_version, progress.piece_bytes);
        let is_usable = (1..=MAX_PIECE_BYTES).contains(&piece_bytes);
        is_usable.then_some(Self { inode: file.metadata().ok()?.ino(), version, piece_bytes })
    }
}

impl Ahead {
    pub fn begin(from: &File, progress: &FileProgress, to: &Arc<File>) -> Option<Self> {
        Some(Self::new(Source::of(from, progress)?, to))
    }

    fn new(source: Source, to: &Arc<File>) -> Self {
        let allocates =
            rustix::fs::fstatfs(to).is_ok_and(|found| u64::try_from(found.f_type) == Ok(EXT4_MAGIC));
        Self { to: to.clone(), allocates, source, copied: HashSet::new() }
    }

    /// Copies for a moment. What fails is left for the end, where it is said.
    pub fn step(&mut self, from: &File, progress: &FileProgress) {
        let Some(source) = Source::of(from, progress) else { return };
        if source != self.source {
            (self.source, self.copied) = (source, HashSet::new());
        }
        let (began, here) = (Instant::now(), &progress.pieces_here);
        for number in (0..here.len() * 8).filter(|number| here[number / 8] >> (number % 8) & 1 == 1) {
            let number = number as u64;
            if self.copied.contains(&number) {
                continue;
            }
            if self.copy(from, number * source.piece_bytes, source.piece_bytes).is_ok() {
                self.copied.insert(number);
            }
            if began.elapsed() >= STEP {
                return;
            }
        }
    }

    pub fn copied_bytes(&self) -> u64 {
        self.copied.len() as u64 * self.source.piece_bytes
    }

    /// Copies all else of the whole file.
    pub async fn finish(self, whole: File, progress: &FileProgress) -> io::Result<()> {
        let length = self.source.piece_bytes;
        // The peer sends a hash for each of the first pieces that have the usual length. Only those lie where they were expected.
        let unchanged = match Source::of(&whole, progress) == Some(self.source) {
            true => (progress.piece_hashes.len() / blake3::OUT_LEN) as u64,
            false => 0,
        };
        let total = progress.bytes_total;
        let is_missing = |number: &u64| *number >= unchanged || !self.copied.contains(number);
        let offsets: Vec<_> =
            (0..total.div_ceil(length)).filter(is_missing).map(|number| number * length).collect();
        let files = Arc::new((self, whole));
        for offsets in offsets.chunks((STEP_BYTES / length) as usize).map(<[u64]>::to_vec) {
            let files = files.clone();
            let copy_piece = move |at| files.0.copy(&files.1, at, length.min(total - at));
            copy::step(move || offsets.into_iter().try_for_each(copy_piece)).await?;
        }
        // Some file systems refuse to truncate, even to the same length.
        if files.0.to.metadata()?.len() == total { Ok(()) } else { files.0.to.set_len(total) }
    }

    fn copy(&self, mut from: &File, at: u64, bytes: u64) -> io::Result<()> {
        let mut to = &*self.to;
        if self.allocates {
            // The write reports a full disk.
            let _ = rustix::fs::fallocate(to, FallocateFlags::KEEP_SIZE, at, bytes);
        }
        from.seek(SeekFrom::Start(at))?;
        to.seek(SeekFrom::Start(at))?;
        copy::exactly(from, to, bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    fn file(bytes: &[u8]) -> File {
        tempfile::tempfile().inspect(|file| file.write_all_at(bytes, 0).unwrap()).unwrap()
    }

    fn progress(device_version: u64, hashes: usize) -> FileProgress {
        let (pieces_here, piece_hashes) = (vec![0b11011], vec![0; hashes * blake3::OUT_LEN]);
        FileProgress {
            device_version,
            piece_bytes: 2,
            pieces_here,
            piece_hashes,
            bytes_total: 7,
            ..Default::default()
        }
    }

    /// The peer's file changes in every piece, so the output shows when each one was copied.
    #[tokio::test]
    async fn only_pieces_of_the_final_version_are_kept() {
        for (case, last, is_same_file, expected) in [
            ("unchanged", progress(5, 4), true, "aabbCCd"),
            ("a piece was replaced", progress(6, 4), true, "AABBCCD"),
            ("pieces of uneven length", progress(5, 1), true, "aaBBCCD"),
            ("another file", progress(5, 4), false, "AABBCCD"),
        ] {
            let (from, mut to) = (file(b"aabb..d\0YY"), Arc::new(file(b"")));
            let mut ahead = Ahead::new(Source::of(&from, &progress(5, 0)).unwrap(), &to);
            ahead.step(&from, &progress(5, 0));
            let whole = if is_same_file { from } else { file(b"") };
            whole.write_all_at(b"AABBCCD\0", 0).unwrap();
            ahead.finish(whole, &last).await.unwrap();
            to.rewind().unwrap();
            assert_eq!(io::read_to_string(to).unwrap(), expected, "{case}");
        }
    }
}
