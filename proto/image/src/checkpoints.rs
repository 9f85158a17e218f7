//! Where a layer can be read again from, without all that comes before: a reader who waits for the end of a large layer that no
//! peer holds is not to wait for its beginning.
//!
//! They stand in the layer's index, at most 64 of them. A gzip one takes some 12 KiB there, for the bytes to
//! which those that follow may refer.

use std::io;

use crate::build::gzip::{Inlet, most_inlets};
use crate::fields::Fields;
use crate::frames::{skippable, skippable_frame};

/// The most uncompressed bytes from one to the next, in layers of up to 8 GiB: decoded in half a second. The index of so much has 40 KiB or more, and a checkpoint
/// takes 12 to 32.
pub(crate) const CHECKPOINT_EVERY: u64 = 128 << 20;
/// So many places are noted from one checkpoint to the next.
const PLACES: u64 = 128;
/// The most that an index stores. Of more, it keeps evenly spaced ones.
const MOST_STORED: usize = 64;
/// Magic number of the zstd frame that has them, which decoders skip (RFC 8878, 3.1.2).
const SKIPPABLE: u32 = 0x184d_2a58;
/// What is decoded at most: 64 checkpoints, each with a window of 32 KiB.
const MOST_BYTES: usize = 4 << 20;

/// In the order of the layer. None in indexes from before 2026-12-20, of small layers, and of such in one zstd frame.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Checkpoints(Vec<Checkpoint>);

/// Where reading can begin, and what is made of it from there on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// Nothing where the blob is the tar itself.
    pub(crate) inlet: Option<Inlet>,
    pub(crate) place: Place,
}

/// Where in a tar a chunk begins, and nothing of the one before is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    pub tar_offset: u64,
    pub chunk: u32,
    /// What of a file's content comes first; nothing at the header of an entry.
    pub file: Option<RestOfFile>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RestOfFile {
    pub bytes: u64,
    pub is_large: bool,
}

/// From where a blob can be decoded.
pub(crate) enum Inlets {
    Everywhere,
    At(Vec<Inlet>),
}

/// Takes note of places while a tar passes.
pub(crate) struct Places {
    /// Bytes of the tar from one checkpoint to the next.
    every: u64,
    all: Vec<Place>,
}

impl Places {
    pub fn new(every: u64) -> Self {
        Self { every, all: Vec::new() }
    }

    pub fn note(&mut self, place: Place) {
        let is_apart = |last: &Place| place.tar_offset - last.tar_offset >= self.every / PLACES;
        if self.all.last().is_none_or(is_apart) {
            self.all.push(place);
        }
    }

    pub fn join(self, inlets: Inlets) -> Checkpoints {
        let first_from =
            |offset: u64| self.all.get(self.all.partition_point(|place| place.tar_offset < offset)).copied();
        let mut all: Vec<Checkpoint> = match inlets {
            Inlets::At(inlets) => {
                let checkpoint = |inlet: Inlet| Some((first_from(inlet.offset)?, inlet));
                let joined = inlets.into_iter().filter_map(checkpoint);
                joined.map(|(place, inlet)| Checkpoint { inlet: Some(inlet), place }).collect()
            }
            Inlets::Everywhere => {
                let end = self.all.last().map_or(0, |place| place.tar_offset);
                let every = self.every.max(end / most_inlets(self.every) as u64);
                let places = (1..=end / every).filter_map(|number| first_from(number * every));
                places.map(|place| Checkpoint { inlet: None, place }).collect()
            }
        };
        all.dedup_by_key(|checkpoint| checkpoint.place.chunk);
        Checkpoints(all)
    }
}

impl Checkpoint {
    pub(crate) const BEGINNING: Self =
        Self { inlet: None, place: Place { tar_offset: 0, chunk: 0, file: None } };

    /// Of the blob.
    pub fn blob_offset(&self) -> u64 {
        self.inlet.as_ref().map_or(self.place.tar_offset, |inlet| inlet.blob_offset)
    }

    /// The first that is made from here.
    pub fn chunk(&self) -> u32 {
        self.place.chunk
    }
}

impl Checkpoints {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Checkpoint> {
        self.0.iter()
    }

    /// The last one from which this chunk is made.
    pub fn before(&self, chunk: u32) -> Option<&Checkpoint> {
        self.0[..self.0.partition_point(|checkpoint| checkpoint.chunk() <= chunk)].last()
    }

    /// As a frame that zstd decoders skip, itself with one zstd frame.
    pub(crate) fn encode(&self) -> io::Result<Vec<u8>> {
        if self.0.is_empty() {
            return Ok(Vec::new());
        }
        let mut plain = Vec::new();
        let step = self.0.len().div_ceil(MOST_STORED);
        for Checkpoint { inlet, place } in self.iter().skip(step - 1).step_by(step) {
            let rest = place.file.unwrap_or(RestOfFile { bytes: 0, is_large: false });
            let numbers = [
                place.tar_offset,
                u64::from(place.chunk),
                rest.bytes,
                u64::from(rest.is_large),
                inlet.as_ref().map_or(0, |inlet| inlet.window.len() as u64),
                inlet.as_ref().map_or(0, |inlet| inlet.blob_offset),
                inlet.as_ref().map_or(0, |inlet| u64::from(inlet.bit)),
                inlet.as_ref().map_or(0, |inlet| inlet.offset),
            ];
            numbers.iter().for_each(|number| plain.extend_from_slice(&number.to_le_bytes()));
            plain.extend_from_slice(inlet.as_ref().map_or(&[], |inlet| &inlet.window));
        }
        Ok(skippable_frame(SKIPPABLE, &zstd::bulk::compress(&plain, 9)?))
    }

    /// Those behind a zstd frame; none where there are none, or malformed ones.
    pub(crate) fn behind(frames: &[u8]) -> Self {
        Self::find(frames).unwrap_or_default()
    }

    fn find(frames: &[u8]) -> Option<Self> {
        let plain = zstd::bulk::decompress(skippable(frames, SKIPPABLE)?, MOST_BYTES).ok()?;
        let (mut rest, mut all) = (&*plain, Vec::<Checkpoint>::new());
        while !rest.is_empty() {
            let numbers = Fields::take(&mut rest, 8 * 8)?;
            let number = |at: usize| numbers.u64(8 * at);
            let window = Fields::take(&mut rest, usize::try_from(number(4)).ok()?)?.0;
            let file = RestOfFile { bytes: number(2), is_large: number(3) == 1 };
            let place = Place {
                tar_offset: number(0),
                chunk: u32::try_from(number(1)).ok()?,
                file: (file.bytes > 0).then_some(file),
            };
            let inlet = Inlet {
                blob_offset: number(5),
                bit: u8::try_from(number(6)).ok().filter(|bit| *bit < 8)?,
                offset: number(7),
                window: window.to_vec(),
            };
            let is_sound =
                inlet.offset <= place.tar_offset && all.last().is_none_or(|last| last.chunk() < place.chunk);
            if !is_sound {
                return None;
            }
            all.push(Checkpoint { inlet: (!window.is_empty()).then_some(inlet), place });
        }
        Some(Self(all))
    }
}
