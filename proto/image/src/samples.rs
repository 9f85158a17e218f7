//! By what somebody shows that he has a layer's blob, without sending all of it: digests of parts of it, which stand in the
//! layer's index.
//!
//! The first 64 KiB of every MiB, and the last 64 KiB. Those depend on all that is before them: a gzip member ends with a check
//! sum of its content (RFC 1952, 2.3.1).

use d7y_types::{ByteRange, ChunkHash};

use crate::frames::{skippable, skippable_frame};

/// What one sample is of, at most.
const SAMPLE_BYTES: u64 = 64 << 10;
const EVERY: u64 = 1 << 20;
/// Magic number of a zstd frame that decoders skip (RFC 8878, 3.1.2).
const SKIPPABLE: u32 = 0x184d_2a57;

/// Digests of parts of a blob. None of a file, nor in indexes from before 2026-12-19.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Samples {
    blob_bytes: u64,
    /// Those at every MiB, then the last one.
    hashes: Vec<ChunkHash>,
}

impl Samples {
    /// The length of one, at most.
    pub const BYTES: u64 = SAMPLE_BYTES;

    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    /// Two parts of the blob and their digests: one that `choice` decides, and the last one.
    pub fn choose(&self, choice: u64) -> Vec<(ByteRange, ChunkHash)> {
        let Some((last, others)) = self.hashes.split_last() else { return Vec::new() };
        let last_bytes = self.blob_bytes.min(SAMPLE_BYTES);
        let last = (ByteRange::new(self.blob_bytes - last_bytes, last_bytes), *last);
        let chosen = choice.checked_rem(others.len() as u64).map(|number| {
            let offset = number * EVERY;
            let range = ByteRange::new(offset, SAMPLE_BYTES.min(self.blob_bytes - offset));
            (range, others[number as usize])
        });
        chosen.into_iter().filter(|chosen| *chosen != last).chain([last]).collect()
    }

    /// The parts of a blob of this length that its access key is made of: one from the middle, and the last one.
    pub fn key_parts(blob_bytes: u64) -> Vec<ByteRange> {
        let (offset, last_bytes) = (middle(blob_bytes) * EVERY, blob_bytes.min(SAMPLE_BYTES));
        let mut parts = vec![
            ByteRange::new(offset, SAMPLE_BYTES.min(blob_bytes - offset)),
            ByteRange::new(blob_bytes - last_bytes, last_bytes),
        ];
        parts.dedup();
        parts
    }

    /// The digests of [`Self::key_parts`]; none without samples.
    pub fn key_hashes(&self) -> Vec<ChunkHash> {
        self.choose(middle(self.blob_bytes)).into_iter().map(|(_, hash)| hash).collect()
    }

    /// As a frame that zstd decoders skip: the blob's length, and the digests.
    pub(crate) fn encode(&self) -> Vec<u8> {
        if self.is_empty() {
            return Vec::new();
        }
        let mut content = self.blob_bytes.to_le_bytes().to_vec();
        content.extend(self.hashes.iter().flat_map(|hash| hash.0));
        skippable_frame(SKIPPABLE, &content)
    }

    /// Those behind a zstd frame; none where there are none, or malformed ones.
    pub(crate) fn behind(frames: &[u8]) -> Self {
        Self::find(frames).unwrap_or_default()
    }

    fn find(frames: &[u8]) -> Option<Self> {
        let (blob_bytes, hashes) = skippable(frames, SKIPPABLE)?.split_first_chunk()?;
        let blob_bytes = u64::from_le_bytes(*blob_bytes);
        let is_whole =
            hashes.len().is_multiple_of(32) && hashes.len() as u64 / 32 == blob_bytes.div_ceil(EVERY) + 1;
        let hashes = hashes.as_chunks().0.iter().map(|hash| ChunkHash(*hash)).collect();
        is_whole.then_some(Self { blob_bytes, hashes })
    }
}

/// The number of the sample in the middle of a blob.
fn middle(blob_bytes: u64) -> u64 {
    blob_bytes.saturating_sub(1) / EVERY / 2
}

/// Takes samples of a blob that passes by.
#[derive(Default)]
pub(crate) struct Sampler {
    at: u64,
    current: blake3::Hasher,
    hashes: Vec<ChunkHash>,
    /// The newest bytes; of those the last [`SAMPLE_BYTES`] count.
    newest: Vec<u8>,
}

impl Sampler {
    pub fn update(&mut self, mut bytes: &[u8]) {
        self.remember(bytes);
        while !bytes.is_empty() {
            let within = self.at % EVERY;
            let (end, is_sampled) = if within < SAMPLE_BYTES { (SAMPLE_BYTES, true) } else { (EVERY, false) };
            let (now, rest) = bytes.split_at(bytes.len().min((end - within) as usize));
            if is_sampled {
                self.current.update(now);
            }
            self.at += now.len() as u64;
            if self.at % EVERY == SAMPLE_BYTES {
                self.end_sample();
            }
            bytes = rest;
        }
    }

    fn remember(&mut self, bytes: &[u8]) {
        const KEPT: usize = SAMPLE_BYTES as usize;
        let bytes = &bytes[bytes.len().saturating_sub(KEPT)..];
        if self.newest.len() + bytes.len() > 4 * KEPT {
            self.newest.drain(..self.newest.len() - KEPT);
        }
        self.newest.extend_from_slice(bytes);
    }

    fn end_sample(&mut self) {
        self.hashes.push(ChunkHash(self.current.finalize().into()));
        self.current.reset();
    }

    pub fn finish(mut self) -> Samples {
        if (1..SAMPLE_BYTES).contains(&(self.at % EVERY)) {
            self.end_sample();
        }
        let last = &self.newest[self.newest.len().saturating_sub(SAMPLE_BYTES as usize)..];
        self.hashes.push(ChunkHash(blake3::hash(last).into()));
        Samples { blob_bytes: self.at, hashes: self.hashes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1 << 10;

    fn blob(length: usize) -> Vec<u8> {
        (0..length).map(|at| (at / 7 + at * at / 1021) as u8).collect()
    }

    #[test]
    fn samples_are_what_the_blob_has_there_however_it_came() {
        for length in [0, 1, 64 * KIB - 1, 64 * KIB, 100 * KIB, 1024 * KIB, 1025 * KIB, 3 * 1024 * KIB + 5] {
            let blob = blob(length);
            let taken = [1000, 64 * KIB, 300 * KIB].map(|step| {
                let mut sampler = Sampler::default();
                blob.chunks(step).for_each(|part| sampler.update(part));
                sampler.finish()
            });
            assert!(taken.iter().all(|samples| *samples == taken[0]), "{length}");
            let mut ends = 0;
            for choice in 0..9 {
                for (range, hash) in taken[0].choose(choice) {
                    let part = &blob[range.offset as usize..range.end() as usize];
                    assert_eq!(hash.0, *blake3::hash(part).as_bytes(), "{length}: {range:?}");
                    ends += usize::from(range.end() == length as u64);
                }
            }
            assert!(ends >= 9, "the end is always asked for");
            let hash = |part: ByteRange| blake3::hash(&blob[part.offset as usize..part.end() as usize]);
            let parts = Samples::key_parts(length as u64).into_iter();
            let hashes: Vec<_> = parts.map(|part| ChunkHash(hash(part).into())).collect();
            assert_eq!(taken[0].key_hashes(), hashes, "{length}");
        }
    }

    #[test]
    fn decoders_that_know_nothing_of_samples_skip_them() {
        let mut sampler = Sampler::default();
        sampler.update(&blob(2000 * KIB));
        let samples = sampler.finish();
        let frame = zstd::bulk::compress(b"a bootstrap", 3).unwrap();
        let both = [frame.clone(), samples.encode()].concat();
        assert_eq!(zstd::bulk::decompress(&both, 11).unwrap(), b"a bootstrap");
        assert_eq!(Samples::behind(&both), samples);
        for other in [frame.as_slice(), &both[..both.len() - 1], &both[..frame.len() + 3], b"no frame", b""] {
            assert!(Samples::behind(other).is_empty());
        }
    }
}
