//! The copy of a file out of the peer's store, begun while the rest of it still comes.
//!
//! Until the file is whole the peer may read pieces anew, or take them from somebody else. So each piece is hashed as it is copied, and
//! counts only if the table of the whole file has that hash.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use d7y_proto::local::FileProgress;

/// Then the command can be ended, and asks the peer again.
const STEP: Duration = Duration::from_millis(200);
/// As the peer cuts files; of longer pieces none is copied ahead.
const MAX_PIECE_BYTES: u64 = 1 << 20;

pub struct Ahead {
    to: File,
    /// By the byte with which they begin.
    copied: HashMap<u64, blake3::Hash>,
    piece: Vec<u8>,
}

impl Ahead {
    /// Nothing where the file system shares blocks: there the whole takes no time.
    pub fn begin(from: &File, progress: &FileProgress, to: &File) -> Option<Self> {
        if !(1..=MAX_PIECE_BYTES).contains(&progress.piece_bytes)
            || rustix::fs::ioctl_ficlone(to, from).is_ok()
        {
            return None;
        }
        Some(Self {
            to: to.try_clone().ok()?,
            copied: HashMap::new(),
            piece: vec![0; progress.piece_bytes as usize],
        })
    }

    /// Copies for a moment. What fails is left for the end, where it is said.
    pub fn step(&mut self, from: &File, progress: &FileProgress) {
        let (began, here) = (Instant::now(), &progress.pieces_here);
        let numbers = (0..here.len() * 8).filter(|number| here[number / 8] >> (number % 8) & 1 == 1);
        for number in numbers.take_while(|_| began.elapsed() < STEP) {
            let at = (number * self.piece.len()) as u64;
            if !self.copied.contains_key(&at)
                && from.read_exact_at(&mut self.piece, at).is_ok()
                && self.to.write_all_at(&self.piece, at).is_ok()
            {
                self.copied.insert(at, blake3::hash(&self.piece));
            }
        }
    }

    /// Copies all else of the whole file.
    pub async fn finish(mut self, mut whole: File, progress: &FileProgress) -> io::Result<()> {
        let length = self.piece.len() as u64;
        let mut hashes =
            progress.piece_hashes.chunks_exact(blake3::OUT_LEN).filter(|_| progress.piece_bytes == length);
        for at in (0..progress.bytes_total).step_by(self.piece.len()) {
            if hashes.next().zip(self.copied.get(&at)).is_some_and(|(wanted, copied)| copied == wanted) {
                continue;
            }
            whole.seek(SeekFrom::Start(at))?;
            self.to.seek(SeekFrom::Start(at))?;
            let bytes = length.min(progress.bytes_total - at);
            if io::copy(&mut (&whole).take(bytes), &mut self.to)? < bytes {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            tokio::task::yield_now().await;
        }
        self.to.set_len(progress.bytes_total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(bytes: &[u8]) -> File {
        tempfile::tempfile().inspect(|file| file.write_all_at(bytes, 0).unwrap()).unwrap()
    }

    #[tokio::test]
    async fn a_piece_is_copied_again_unless_the_table_has_it_as_it_was_copied() {
        let to = file(b"");
        let mut ahead = Ahead { to: to.try_clone().unwrap(), copied: HashMap::new(), piece: vec![0; 2] };
        let piece_hashes =
            [b"aa", b"bb", b"cc", b"d\0"].iter().flat_map(|piece| *blake3::hash(*piece).as_bytes()).collect();
        let progress = FileProgress {
            piece_bytes: 2,
            pieces_here: vec![0b11011],
            piece_hashes,
            bytes_total: 7,
            ..FileProgress::default()
        };
        ahead.step(&file(b"aaXX..d\0YY"), &progress);
        // The first one is not looked at again.
        ahead.finish(file(b"..bbccd\0"), &progress).await.unwrap();
        (&to).rewind().unwrap();
        assert_eq!(io::read_to_string(to).unwrap(), "aabbccd");
    }
}
