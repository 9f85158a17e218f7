//! Compares the parallel decoder with the serial one, for tests and the fuzz target.

use std::io::{self, BufReader, Read, Write};

use flate2::write::GzEncoder;

use super::page::Pool;
use super::{Parallel, Sizes};
use crate::build::blocks::BLOCK_BYTES;
use crate::build::gzip::{Gzip, Inlet};

/// Both decoders stop here, so that no input takes seconds.
const MOST_BYTES: usize = 16 << 20;
const INLETS_EVERY: u64 = 40_000;

/// What a decoder made of a blob.
#[derive(Default)]
pub(super) struct Inflated {
    pub bytes: Vec<u8>,
    pub error: Option<io::Error>,
    pub inlets: Vec<Inlet>,
    /// How many of the bytes came from guesses.
    #[cfg(test)]
    pub guessed: usize,
}

/// The fuzz target. The first byte chooses the size of the pieces, and the rest is a blob.
pub fn inflate(data: &[u8]) {
    let Some((first, blob)) = data.split_first() else { return };
    let sizes = Sizes { piece: 16 * (1 + usize::from(*first)), page: 5000 };
    check(blob, &parallel(blob, 2, sizes));
}

/// Inputs with stored, fixed and dynamic blocks, sync markers and two members.
pub fn inflate_seeds() -> Vec<Vec<u8>> {
    let words: Vec<u8> = (0..1000_u64).flat_map(|n| format!("{:x} ", n * n % 509).into_bytes()).collect();
    let member = |level| {
        let mut gzip = GzEncoder::new(Vec::new(), flate2::Compression::new(level));
        let written = words.chunks(500).try_for_each(|part| gzip.write_all(part).and_then(|()| gzip.flush()));
        written.and_then(|()| gzip.finish()).expect("memory takes it")
    };
    [0, 1, 6].map(|level| [vec![40], member(level), member(9)].concat()).into()
}

/// Panics unless the serial decoder agrees with `found`. Returns the serial decoder's error.
pub(super) fn check(blob: &[u8], found: &Inflated) -> Option<io::Error> {
    let mut bytes = Vec::new();
    let error = Gzip::new(blob, u64::MAX).take(MOST_BYTES as u64).read_to_end(&mut bytes).err();
    // The serial decoder drops the output of a call that fails.
    assert!(found.bytes.starts_with(&bytes), "the bytes differ");
    if found.bytes.len() < MOST_BYTES {
        assert_eq!(found.error.is_some(), error.is_some(), "{:?}, serially {error:?}", found.error);
        assert!(error.is_some() || found.bytes.len() == bytes.len(), "the lengths differ");
    }
    for inlet in found.inlets.iter().filter(|_| error.is_none()) {
        let expected = bytes.get(inlet.offset as usize..).unwrap_or_default();
        let mut rest = vec![0; expected.len().min(INLETS_EVERY as usize)];
        let gzip = Gzip::begin_at(&blob[inlet.blob_offset as usize..], inlet);
        gzip.and_then(|mut gzip| gzip.read_exact(&mut rest)).expect("reading can begin at an inlet");
        assert!(expected.starts_with(&rest), "the bytes from the inlet at {} differ", inlet.offset);
    }
    error
}

/// Reads `blob` in whole pieces, so that nearly all of them go to a worker.
pub(super) fn parallel(blob: impl Read, workers: usize, sizes: Sizes) -> Inflated {
    let pool = Pool::new();
    let parallel = Parallel { share: pool.join(64).expect("the pool is unused"), workers, sizes };
    let mut input = BufReader::with_capacity(sizes.piece, blob);
    let inflated = parallel.inflate(&mut input, INLETS_EVERY, |stitcher| {
        let (mut all, mut block) = (Inflated::default(), vec![0; BLOCK_BYTES]);
        while all.error.is_none() && all.bytes.len() < MOST_BYTES {
            match stitcher.read(&mut block) {
                Ok(0) => break,
                Ok(bytes) => all.bytes.extend_from_slice(&block[..bytes]),
                Err(error) => all.error = Some(error),
            }
        }
        #[cfg(test)]
        (all.guessed = stitcher.adopted_bytes);
        Inflated { inlets: stitcher.take_inlets(), ..all }
    });
    inflated.expect("threads can be started")
}
