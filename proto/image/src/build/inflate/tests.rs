use std::io::{self, BufReader, Read, Write};
use std::sync::mpsc::{Receiver, channel};

use flate2::write::GzEncoder;
use flate2::{Compression, GzBuilder};

use super::testing::{self, check, parallel};
use super::*;

/// A seeded generator, so that a failure can be repeated.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % end
    }

    fn noise(&mut self, bytes: usize) -> Vec<u8> {
        (0..bytes).map(|_| self.below(256) as u8).collect()
    }

    fn text(&mut self, bytes: usize) -> Vec<u8> {
        std::iter::repeat_with(|| format!("{} ", self.below(4000)).into_bytes())
            .flatten()
            .take(bytes)
            .collect()
    }

    /// Stretches that lead to each kind of block, to long codes, and to near and far matches.
    fn content(&mut self, bytes: usize) -> Vec<u8> {
        let mut all = self.text(20);
        while all.len() < bytes {
            let (length, period) = (1 + self.below(bytes / 4 + 1), 1 + self.below(20));
            let stretch = match self.below(6) {
                0 => self.noise(length),
                1 => self.noise(period).repeat(length / period),
                2 => all[all.len().saturating_sub(32_000)..].iter().copied().take(length).collect(),
                3 => (0..length)
                    .map(|_| self.below(1 << 30).trailing_zeros() as u8 * 8 + self.below(8) as u8)
                    .collect(),
                4 => member(&self.text(length), 6, length),
                _ => self.text(length),
            };
            all.extend(stretch);
        }
        all
    }

    /// One to three members. Level 0 gives stored blocks, and level 1 fixed ones.
    fn blob(&mut self, bytes: usize) -> Vec<u8> {
        let members = 1 + self.below(3);
        let one = |_| {
            let (level, sync_every) = ([0, 1, 2, 4, 6, 9][self.below(6)], bytes >> self.below(7));
            member(&self.content(bytes / members), level, sync_every)
        };
        (0..members).flat_map(one).collect()
    }

    fn sizes(&mut self, most_piece: usize) -> Sizes {
        Sizes { piece: 1 + self.below(most_piece), page: [3000, 40_000, BLOCK_BYTES][self.below(3)] }
    }
}

/// With a sync marker after every so many bytes, as pigz and pgzip write.
fn member(content: &[u8], level: u32, sync_every: usize) -> Vec<u8> {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::new(level));
    for part in content.chunks(sync_every) {
        gzip.write_all(part).and_then(|()| gzip.flush()).unwrap();
    }
    gzip.finish().unwrap()
}

/// As [`check`], and the errors must be equal too. Returns whether there is one.
fn check_error(blob: &[u8], sizes: Sizes) -> bool {
    let found = parallel(blob, 2, sizes);
    let describe = |error: Option<io::Error>| error.map(|error| (error.kind(), error.to_string()));
    let expected = describe(check(blob, &found));
    assert_eq!(describe(found.error), expected);
    expected.is_some()
}

#[test]
fn bytes_and_inlets_do_not_depend_on_workers_or_pieces() {
    let (mut bytes, mut guessed, mut inlets) = (0, 0, 0);
    for seed in 0..40 {
        println!("seed {seed}");
        let mut random = Random(seed);
        let blob = random.blob(400_000);
        let found = parallel(&*blob, 1 + random.below(16), random.sizes(60_000));
        assert!(check(&blob, &found).is_none());
        let other = parallel(&*blob, 4, random.sizes(2000));
        assert!(other.bytes == found.bytes && other.inlets == found.inlets && other.error.is_none());
        (bytes, guessed, inlets) =
            (bytes + found.bytes.len(), guessed + found.guessed, inlets + found.inlets.len());
    }
    assert!(guessed > bytes / 5 && inlets > 100, "{guessed} of {bytes} bytes guessed, {inlets} inlets");
}

#[test]
fn damaged_streams_fail_as_with_the_serial_decoder() {
    let mut failures = 0;
    for seed in 0..600 {
        println!("seed {seed}");
        let mut random = Random(seed);
        let mut blob = random.blob(12_000);
        let at = random.below(blob.len());
        match seed % 6 {
            0 => blob.truncate(at),
            1 => blob.extend(vec![random.below(2) as u8 * 0x1f; 1 + at % 12]),
            2 => *blob.iter_mut().nth_back(at % 10).unwrap() ^= 1 << random.below(8),
            3 => blob[at % 60] ^= 1 << random.below(8),
            _ => blob[at] ^= 1 << random.below(8),
        }
        failures += usize::from(check_error(&blob, random.sizes(3000)));
    }
    assert!(failures > 550, "{failures}");
}

#[test]
fn header_fields_are_skipped_and_every_truncation_fails() {
    let fields = GzBuilder::new().extra([1; 300]).filename("layer.tar").comment("none");
    let mut gzip = fields.write(Vec::new(), Compression::default());
    gzip.write_all(&Random(0).text(300)).unwrap();
    let mut blob = gzip.finish().unwrap();
    let header_bytes = 10 + 302 + 10 + 5;
    blob[3] |= 2;
    let crc = zlib_rs::crc32::crc32(0, &blob[..header_bytes]) as u16;
    blob.splice(header_bytes..header_bytes, crc.to_le_bytes());
    let sizes = Sizes { piece: 100, page: 100 };
    for length in 0..=blob.len() {
        assert_eq!(check_error(&blob[..length], sizes), length < blob.len(), "{length} bytes");
    }
    blob[header_bytes] ^= 1;
    assert!(check_error(&blob, sizes));
}

#[test]
fn reference_to_before_the_member_fails_also_in_a_guess() {
    let text = Random(0).text(3000);
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(&text).and_then(|()| gzip.flush()).unwrap();
    let cut = gzip.get_ref().len();
    gzip.write_all(&[&*text, &Random(1).text(20_000)].concat()).unwrap();
    let whole = gzip.finish().unwrap();
    // The second member would be valid if the first one were its window.
    let trailer = member(&[&*text, &Random(1).text(20_000)].concat(), 6, usize::MAX);
    let blocks = &whole[cut - 4..whole.len() - 8];
    let blob = [&member(&text, 6, 3000), &whole[..10], &[0], blocks, &trailer[trailer.len() - 8..]].concat();
    for piece in (100..1400).step_by(50) {
        assert!(check_error(&blob, Sizes { piece, page: 5000 }), "pieces of {piece}");
    }
}

#[test]
fn workers_decode_most_of_each_kind_of_stream() {
    let text = Random(0).text(6 << 20);
    let mixed = |seed| [Random(seed).noise(400_000), Random(seed).text(100_000)].concat();
    for (name, blob) in [
        ("dynamic", member(&text, 4, usize::MAX)),
        ("dynamic with sync markers", member(&text, 4, 128 << 10)),
        ("fixed with sync markers", member(&text, 1, 64 << 10)),
        ("mostly stored", member(&(0..8).flat_map(mixed).collect::<Vec<_>>(), 4, usize::MAX)),
    ] {
        let found = parallel(&*blob, 4, Sizes { piece: PIECE_BYTES, page: BLOCK_BYTES });
        assert!(check(&blob, &found).is_none());
        assert!(found.guessed > found.bytes.len() * 2 / 3, "{name}: {} bytes", found.guessed);
    }
}

#[test]
fn all_that_has_arrived_is_decoded_while_the_source_pauses() {
    /// Sends each part only after the one before has been decoded.
    struct Pausing<'a>(std::slice::Iter<'a, Vec<u8>>, Receiver<()>);
    impl Read for Pausing<'_> {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            self.1.recv_timeout(std::time::Duration::from_secs(60)).map_err(io::Error::other)?;
            self.0.next().map_or(Ok(0), |part| part.as_slice().read(out))
        }
    }
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    let part = |seed| {
        gzip.write_all(&Random(seed).text(1000)).and_then(|()| gzip.flush()).unwrap();
        std::mem::take(gzip.get_mut())
    };
    let parts: Vec<_> = (0..20).map(part).collect();
    let (pool, (decoded, waiting)) = (Pool::new(), channel());
    let sizes = Sizes { piece: PIECE_BYTES, page: BLOCK_BYTES };
    let parallel = Parallel { share: pool.join(4).unwrap(), workers: 4, sizes };
    let consume = move |stitcher: &mut Stitcher<'_, '_>| {
        for _ in 0..20 {
            decoded.send(()).unwrap();
            assert_eq!(stitcher.read(&mut vec![0; BLOCK_BYTES]).unwrap(), 1000);
        }
    };
    parallel.inflate(&mut BufReader::new(Pausing(parts.iter(), waiting)), u64::MAX, consume).unwrap();
}

#[test]
fn builds_share_one_budget_and_need_no_page_to_finish() {
    let pool = Pool::new();
    let (first, share) = (pool.join(2).unwrap(), pool.join(2).unwrap());
    assert!(pool.join(2).is_none());
    let mut loan = first.loan();
    while first.extend(&mut loan, 1000) {}
    assert_eq!(loan.pages.len(), 48);
    let bomb = member(&vec![0; 8 << 20], 6, 1 << 20);
    let parallel = Parallel { share, workers: 4, sizes: Sizes { piece: 2000, page: BLOCK_BYTES } };
    let count = |stitcher: &mut Stitcher<'_, '_>| {
        let mut block = vec![0; BLOCK_BYTES];
        std::iter::repeat_with(|| stitcher.read(&mut block).unwrap())
            .take_while(|bytes| *bytes > 0)
            .sum::<usize>()
    };
    assert_eq!(parallel.inflate(&mut &*bomb, u64::MAX, count).unwrap(), 8 << 20);
    drop(loan);
    assert!(first.has_room());
}

/// The pages of guesses have their bound in the test above.
#[test]
fn input_is_read_ahead_by_one_piece_per_worker_and_five_more() {
    /// Reports how many bytes each read takes.
    struct Reporting<'a>(&'a [u8], Sender<usize>);
    impl Read for Reporting<'_> {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            self.0.read(out).inspect(|bytes| _ = self.1.send(*bytes))
        }
    }
    let (text, sizes) = (Random(0).text(2 << 20), Sizes { piece: 4096, page: BLOCK_BYTES });
    let blob = member(&text, 4, 4096);
    for workers in [4, 16] {
        let (pool, (reports, reads)) = (Pool::new(), channel());
        let parallel = Parallel { share: pool.join(64).unwrap(), workers, sizes };
        let consume = move |stitcher: &mut Stitcher<'_, '_>| {
            let (mut block, mut read, mut made, mut most_ahead) = (vec![0; BLOCK_BYTES], 0, 0, 0);
            // The stitcher begins when the queue is full, as behind a slow disk.
            while read < (workers + 3) * sizes.piece {
                read += reads.recv_timeout(std::time::Duration::from_secs(60)).unwrap();
            }
            while let bytes @ 1.. = stitcher.read(&mut block).unwrap() {
                (read, made) = (read + reads.try_iter().sum::<usize>(), made + bytes);
                most_ahead = most_ahead.max(read - stitcher.taken() as usize);
            }
            (made, most_ahead)
        };
        let mut input = BufReader::with_capacity(sizes.piece, Reporting(&blob, reports));
        let (made, most_ahead) = parallel.inflate(&mut input, u64::MAX, consume).unwrap();
        // The queue has two more than there are workers. The stitcher, the open piece and `input` hold one each.
        let bound = (workers + 5) * sizes.piece + OVERLAP_BYTES;
        assert!(made == text.len() && blob.len() > 4 * bound);
        assert!(most_ahead <= bound, "{workers} workers: {most_ahead} bytes");
    }
}

#[test]
fn few_workers_and_small_blobs_use_the_serial_decoder() {
    assert!(Parallel::admit(3, 1 << 30).is_none() && Parallel::admit(16, 1 << 20).is_none());
    assert!(Parallel::admit(4, 1 << 30).is_some());
}

#[test]
fn fuzz_target_accepts_its_seeds() {
    testing::inflate_seeds().iter().for_each(|seed| testing::inflate(seed));
}
