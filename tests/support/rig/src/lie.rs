//! A peer that says what it has and sends wrong bytes for all of it, without knowing: its frames are altered on its disk.
//!
//! Frames that it gets or mends meanwhile are altered within [`AGAIN`].

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result};
use d7y_image::LayerIndex;

/// Between two rounds over the store.
const AGAIN: Duration = Duration::from_millis(20);

/// The part of a frame that is inverted: so long that no other bytes there are taken for it.
type Word = [u8; 8];

/// A lie that goes on until it is ended. Dropped, it ends without being waited for.
pub struct Lie {
    end: Sender<()>,
    thread: JoinHandle<io::Result<()>>,
}

impl Lie {
    /// Returns when all frames that the store has now are wrong.
    ///
    /// # Errors
    /// The disk's.
    pub fn begin(store: &Path) -> Result<Self> {
        let mut forger = Forger { layers: store.join("layers"), packs: HashMap::new() };
        forger.alter().context("cannot alter a store's frames")?;
        let (end, ended) = channel();
        let thread = std::thread::Builder::new().name("lie".into()).spawn(move || {
            while ended.recv_timeout(AGAIN) == Err(RecvTimeoutError::Timeout) {
                forger.alter()?;
            }
            forger.put_back()
        })?;
        Ok(Self { end, thread })
    }

    /// Puts back what the peer has not mended itself.
    ///
    /// # Errors
    /// The disk's.
    pub fn end(self) -> Result<()> {
        drop(self.end);
        let ended = self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        ended.context("cannot alter a store's frames, or put them back")
    }
}

/// The file in a layer's directory from which its chunks are uploaded. Containers read the same file unless the layer has a pack.
pub fn frames_of(layer: &Path) -> PathBuf {
    Some(layer.join("pack")).filter(|pack| pack.exists()).unwrap_or_else(|| layer.join("device"))
}

struct Forger {
    layers: PathBuf,
    /// By inode: a layer that is evicted and comes again is another one, and these stay open.
    packs: HashMap<u64, Pack>,
}

struct Pack {
    file: File,
    /// For each chunk, the middle of its frame; none where that is shorter than a word.
    places: Vec<Option<u64>>,
    /// The words that were written, by place.
    wrong: HashMap<u64, Word>,
}

impl Forger {
    fn alter(&mut self) -> io::Result<()> {
        for layer in fs::read_dir(&self.layers)? {
            match self.alter_layer(&layer?.path()) {
                // A layer may be evicted at any time.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => other?,
            }
        }
        Ok(())
    }

    fn alter_layer(&mut self, layer: &Path) -> io::Result<()> {
        let path = frames_of(layer);
        let file = File::options().read(true).write(true).open(&path)?;
        let (inode, bits) = (file.metadata()?.ino(), fs::read(path.with_extension("bits"))?);
        if let Some(pack) = self.packs.get_mut(&inode) {
            return pack.alter(&bits);
        }
        let chunks = LayerIndex::chunks_of(&fs::read(layer.join("index"))?).map_err(io::Error::other)?;
        let places = chunks.iter().map(|chunk| {
            let spare = u64::from(chunk.frame_bytes).checked_sub(size_of::<Word>() as u64)?;
            Some(
                if path.ends_with("pack") { chunk.pack_offset } else { chunk.device_range().offset }
                    + spare / 2,
            )
        });
        let pack = Pack { file, places: places.collect(), wrong: HashMap::new() };
        self.packs.entry(inode).or_insert(pack).alter(&bits)
    }

    fn put_back(&self) -> io::Result<()> {
        self.packs.values().try_for_each(Pack::put_back)
    }
}

impl Pack {
    /// Alters the frames that are valid by `bits`, and true.
    fn alter(&mut self, bits: &[u8]) -> io::Result<()> {
        for (number, place) in self.places.iter().enumerate() {
            let is_valid = bits.get(number / 8).is_some_and(|byte| byte >> (number % 8) & 1 == 1);
            let Some(place) = place.filter(|_| is_valid) else { continue };
            let word = self.word(place)?;
            if self.wrong.get(&place) != Some(&word) {
                self.file.write_all_at(&inverted(word), place)?;
                self.wrong.insert(place, inverted(word));
            }
        }
        Ok(())
    }

    fn put_back(&self) -> io::Result<()> {
        for (place, wrong) in &self.wrong {
            if self.word(*place)? == *wrong {
                self.file.write_all_at(&inverted(*wrong), *place)?;
            }
        }
        Ok(())
    }

    fn word(&self, place: u64) -> io::Result<Word> {
        let mut word = Word::default();
        self.file.read_exact_at(&mut word, place).map(|()| word)
    }
}

fn inverted(word: Word) -> Word {
    word.map(|byte| !byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_frames_are_wrong_until_they_are_put_back_whatever_the_peer_repairs() {
        let file = tempfile::tempfile().unwrap();
        let truth = [[1; 8], [2; 8], [3; 8]];
        file.write_all_at(truth.as_flattened(), 0).unwrap();
        let mut pack = Pack { file, places: vec![Some(0), Some(8), Some(16)], wrong: HashMap::new() };
        let are_true = |pack: &Pack| [0, 1, 2].map(|at| pack.word(at as u64 * 8).unwrap() == truth[at]);
        let repair_the_first = |pack: &Pack| pack.file.write_all_at(&truth[0], 0).unwrap();
        pack.alter(&[0b011]).unwrap();
        assert_eq!(are_true(&pack), [false, false, true]);
        repair_the_first(&pack);
        pack.alter(&[0b111]).unwrap();
        assert_eq!(are_true(&pack), [false; 3]);
        repair_the_first(&pack);
        pack.put_back().unwrap();
        assert_eq!(are_true(&pack), [true; 3]);
    }
}
