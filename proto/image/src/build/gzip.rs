//! Gzip (RFC 1952), read so that somebody can begin in its middle later.
//!
//! Deflate's blocks begin at any bit and refer to the 32 KiB before them (RFC 1951, 3.2): an [`Inlet`] is both. The decoder
//! stops between two blocks when it is asked to, and does not say at which bit: it is the one from which the same bytes follow.

use std::io::{self, BufRead, Read};

use zlib_rs::{Inflate, InflateFlush, Status};

/// As far back as deflate refers.
pub(crate) const WINDOW_BYTES: usize = 32 << 10;
/// Of the decoder: with a gzip header (16 more than the window's bits), and without any.
const WITH_HEADER: (bool, u8) = (true, 16 + 15);
const RAW: (bool, u8) = (false, 15);
/// Check sum and length at a member's end (RFC 1952, 2.3.1).
const TRAILER_BYTES: usize = 8;
/// What is decoded from each of eight bits to find the right one: input, and the least output that proves it. A block behind
/// which less has come yet is no inlet, so where they are depends on how the stream came.
const PROBE_BYTES: usize = 1 << 10;
const PROOF_BYTES: usize = 64;

/// The inlets of one blob, with 32 KiB of memory each, if they are wanted `every` so many bytes. Of more, every second one goes, and they
/// lie twice as far apart. Only the short segments of `d7y image index` need many.
pub(crate) fn most_inlets(every: u64) -> usize {
    if every < 1 << 20 { 4096 } else { 64 }
}

/// Where reading can begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Inlet {
    pub blob_offset: u64,
    /// So many of that byte's bits, the lowest, belong to what comes before.
    pub bit: u8,
    /// Of the uncompressed stream.
    pub offset: u64,
    /// The uncompressed bytes before.
    pub window: Vec<u8>,
}

impl Inlet {
    /// The same with zeros for the bytes of the window that `input` never refers to, so that it compresses several times better.
    ///
    /// Only the first 32 KiB of output can refer to the window. They are decoded with windows whose bytes hold their own position.
    pub fn without_unused_bytes(&self, input: &[u8]) -> Self {
        let decode = |mark: fn(usize) -> u8| {
            let marked = Self { window: (0..self.window.len()).map(mark).collect(), ..*self };
            let mut out = Vec::new();
            // The output before an error is all that a reader can get.
            let _ =
                Gzip::begin_at(input, &marked).map(|it| it.take(WINDOW_BYTES as u64).read_to_end(&mut out));
            out
        };
        let (low, inverted) = (decode(|at| at as u8), decode(|at| !at as u8));
        let mut window = vec![0; self.window.len()];
        for ((low, inverted), high) in low.into_iter().zip(inverted).zip(decode(|at| (at >> 8) as u8)) {
            // A literal is the same with every window.
            if low != inverted {
                let at = usize::from(u16::from_le_bytes([low, high]));
                window[at] = self.window[at];
            }
        }
        Self { window, ..*self }
    }
}

pub(crate) struct Gzip<R> {
    input: R,
    /// Nothing between two members.
    member: Option<Inflate>,
    /// Whether the current member was begun in its middle: nobody looks at its trailer then.
    is_begun_late: bool,
    to_skip: usize,
    taken: u64,
    finder: Finder,
}

impl<R: BufRead> Gzip<R> {
    /// Notes an inlet about every so many uncompressed bytes.
    pub fn new(input: R, inlets_every: u64) -> Self {
        let finder = Finder {
            every: inlets_every,
            next: inlets_every,
            most: most_inlets(inlets_every),
            ..Finder::default()
        };
        Self { input, member: None, is_begun_late: false, to_skip: 0, taken: 0, finder }
    }

    /// The stream from an inlet on; `input` begins at its byte.
    pub fn begin_at(mut input: R, inlet: &Inlet) -> io::Result<Self> {
        let first = match inlet.bit {
            0 => 0,
            _ => *input.fill_buf()?.first().ok_or(io::ErrorKind::UnexpectedEof)?,
        };
        input.consume(usize::from(inlet.bit > 0));
        let member = Some(begin(&inlet.window, inlet.bit, first)?);
        let finder = Finder { every: u64::MAX, next: u64::MAX, ..Finder::default() };
        Ok(Self { input, member, is_begun_late: true, to_skip: 0, taken: 0, finder })
    }

    pub fn get_mut(&mut self) -> &mut R {
        &mut self.input
    }

    pub fn take_inlets(&mut self) -> Vec<Inlet> {
        std::mem::take(&mut self.finder.found)
    }

    fn end_member(&mut self) {
        self.member = None;
        self.to_skip = if std::mem::take(&mut self.is_begun_late) { TRAILER_BYTES } else { 0 };
    }
}

impl<R: BufRead> Read for Gzip<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while !out.is_empty() {
            let input = self.input.fill_buf()?;
            if self.to_skip > 0 && !input.is_empty() {
                let skipped = input.len().min(self.to_skip);
                self.to_skip -= skipped;
                self.input.consume(skipped);
                continue;
            }
            if self.member.is_none() && input.is_empty() && self.taken > 0 {
                break;
            }
            let member = self.member.get_or_insert_with(|| Inflate::new(WITH_HEADER.0, WITH_HEADER.1));
            let before = (member.total_in(), member.total_out());
            let flush = if self.finder.is_due() { InflateFlush::Block } else { InflateFlush::NoFlush };
            let status = member.decompress(input, out, flush).map_err(corrupt)?;
            let taken = (member.total_in() - before.0) as usize;
            let made = (member.total_out() - before.1) as usize;
            if input.is_empty() && made == 0 && status != Status::StreamEnd {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.taken += taken as u64;
            self.finder.made(&out[..made]);
            if status == Status::Ok && made < out.len() && taken > 0 {
                self.finder.between_blocks(self.taken, input[taken - 1], &input[taken..]);
            }
            self.input.consume(taken);
            if status == Status::StreamEnd {
                self.end_member();
            }
            if made > 0 {
                return Ok(made);
            }
        }
        Ok(0)
    }
}

pub(super) fn corrupt(error: zlib_rs::InflateError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.as_str())
}

/// A decoder of the block that begins behind `bit` bits of the byte `first`; at the next byte where that is 0.
fn begin(window: &[u8], bit: u8, first: u8) -> io::Result<Inflate> {
    let mut inflate = Inflate::new(RAW.0, RAW.1);
    inflate.set_dictionary(window).map_err(corrupt)?;
    if bit > 0 {
        // Decoders begin at whole bytes: blocks without content in front take the place of the bits before.
        let mut bits = Bits::default();
        bits.empty_blocks(bit);
        bits.push(u32::from(first >> bit), 8 - u32::from(bit));
        inflate.decompress(&bits.bytes, &mut [0], InflateFlush::NoFlush).map_err(corrupt)?;
    }
    Ok(inflate)
}

/// Bits as deflate packs them: from the lowest of each byte on (RFC 1951, 3.1.1).
#[derive(Default)]
struct Bits {
    bytes: Vec<u8>,
    count: usize,
}

impl Bits {
    fn push(&mut self, value: u32, count: u32) {
        for bit in 0..count {
            if self.count.is_multiple_of(8) {
                self.bytes.push(0);
            }
            let last = self.bytes.last_mut().expect("pushed above");
            *last |= ((value >> bit & 1) as u8) << (self.count % 8);
            self.count += 1;
        }
    }

    /// Blocks without content that end `bit` bits into a byte. One with fixed codes has 10 bits, so an odd number of bits takes
    /// one with codes of its own, which has 93.
    fn empty_blocks(&mut self, bit: u8) {
        if bit % 2 == 1 {
            self.empty_block_with_codes();
        }
        while self.count % 8 != usize::from(bit) {
            // Not the last block, fixed codes, end of block (RFC 1951, 3.2.6).
            self.push(0b010, 3);
            self.push(0, 7);
        }
    }

    /// RFC 1951, 3.2.7: only the end of the block has a code, of one bit.
    fn empty_block_with_codes(&mut self) {
        self.push(0b100, 3);
        // 257 codes for literals and lengths, 1 for distances, 18 lengths of the codes that those are written with.
        self.push(0, 5 + 5);
        self.push(18 - 4, 4);
        let lengths = [(2, 2), (3, 2), (17, 1)];
        for place in 0..18 {
            let length = lengths.iter().find(|(at, _)| *at == place).map_or(0, |(_, length)| *length);
            self.push(length, 3);
        }
        // "Length 1" is then written 0, "length 0" 10, and "so many times length 0" 11, each from its first bit on.
        for zeros in [138, 118] {
            self.push(0b11, 2);
            self.push(zeros - 11, 7);
        }
        self.push(0, 1);
        self.push(0b01, 2);
        self.push(0, 1);
    }
}

/// Looks for inlets while the stream passes.
#[derive(Default)]
struct Finder {
    every: u64,
    most: usize,
    /// From this uncompressed byte on the next one is due.
    next: u64,
    made: u64,
    /// The newest bytes, since then.
    newest: Vec<u8>,
    probe: Option<Probe>,
    found: Vec<Inlet>,
}

/// An inlet whose bit is not known yet.
struct Probe {
    inlet: Inlet,
    /// The byte before, of which some bits may belong to the block.
    last: u8,
    input: Vec<u8>,
}

impl Finder {
    fn is_due(&self) -> bool {
        self.made >= self.next && self.probe.is_none()
    }

    fn made(&mut self, out: &[u8]) {
        if let Some(probe) = self.probe.take_if(|_| !out.is_empty())
            && let Some(inlet) = probe.find_bit(out)
        {
            self.newest = Vec::new();
            self.next = inlet.offset.saturating_add(self.every);
            self.found.push(inlet);
            self.thin_out();
        }
        if self.made >= self.next {
            if self.newest.len() > 4 * WINDOW_BYTES {
                self.newest.drain(..self.newest.len() - WINDOW_BYTES);
            }
            self.newest.extend_from_slice(out);
        }
        self.made += out.len() as u64;
    }

    fn between_blocks(&mut self, taken: u64, last: u8, rest: &[u8]) {
        let Some(from) = self.newest.len().checked_sub(WINDOW_BYTES) else { return };
        if !self.is_due() || rest.len() < PROBE_BYTES {
            return;
        }
        let window = self.newest[from..].to_vec();
        let inlet = Inlet { blob_offset: taken, bit: 0, offset: self.made, window };
        self.probe = Some(Probe { inlet, last, input: rest[..PROBE_BYTES].to_vec() });
    }

    fn thin_out(&mut self) {
        if self.found.len() > self.most {
            self.found = self.found.drain(..).skip(1).step_by(2).collect();
            self.every *= 2;
        }
    }
}

impl Probe {
    /// The inlet, if what follows it is `out`.
    fn find_bit(self, out: &[u8]) -> Option<Inlet> {
        let Self { inlet, last, input } = self;
        let follows = |bit: &u8| {
            let mut found = vec![0; out.len().min(4 * PROBE_BYTES)];
            let Ok(mut inflate) = begin(&inlet.window, *bit, last) else { return false };
            let _ = inflate.decompress(&input, &mut found, InflateFlush::NoFlush);
            let made = inflate.total_out() as usize;
            made >= PROOF_BYTES && found[..made] == out[..made]
        };
        let bit = (0..8).find(follows)?;
        // The byte before is the first one then.
        let blob_offset = inlet.blob_offset - u64::from(bit > 0);
        Some(Inlet { blob_offset, bit, ..inlet })
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Write};

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    const EVERY: u64 = 100_000;

    /// Words in an order that compresses like text.
    fn text(length: usize) -> Vec<u8> {
        let mut state = 1u32;
        let mut text = Vec::with_capacity(length);
        while text.len() < length {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            write!(text, "{} ", state >> 20).unwrap();
        }
        text.truncate(length);
        text
    }

    fn member(content: &[u8], level: u32) -> Vec<u8> {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::new(level));
        gzip.write_all(content).unwrap();
        gzip.finish().unwrap()
    }

    fn read(mut gzip: Gzip<impl BufRead>, step: usize) -> io::Result<(Vec<u8>, Vec<Inlet>)> {
        let (mut all, mut part) = (Vec::new(), vec![0; step]);
        loop {
            match gzip.read(&mut part)? {
                0 => return Ok((all, gzip.take_inlets())),
                made => all.extend_from_slice(&part[..made]),
            }
        }
    }

    #[test]
    fn reading_goes_on_from_every_inlet_to_the_last_member() {
        let text = text(3_000_000);
        let mut bits = [0; 8];
        for (level, step) in [(4, 65_536), (6, 10_000), (9, 300_000), (0, 65_536)] {
            let (first, second) = text.split_at(2_500_000);
            let blob = [member(first, level), member(b"", level), member(second, level)].concat();
            let input = || BufReader::with_capacity(1 << 16, &*blob);
            let (all, inlets) = read(Gzip::new(input(), EVERY), step).unwrap();
            assert!(all == text, "level {level}");
            assert!((10..=30).contains(&inlets.len()), "level {level}: {}", inlets.len());
            for inlet in &inlets {
                bits[usize::from(inlet.bit)] += 1;
                let rest = BufReader::new(&blob[inlet.blob_offset as usize..]);
                let (rest, _) = read(Gzip::begin_at(rest, inlet).unwrap(), step).unwrap();
                assert!(rest == text[inlet.offset as usize..], "level {level}, from {}", inlet.offset);
            }
        }
        assert!(bits.iter().all(|seen| *seen > 0), "blocks that begin at each bit: {bits:?}");
    }

    #[test]
    fn blocks_without_content_end_at_any_bit() {
        for bit in 0..8 {
            let mut bits = Bits::default();
            bits.empty_blocks(bit);
            assert_eq!(bits.count % 8, usize::from(bit));
            // The last block, stored, without content.
            bits.push(1, 3);
            bits.bytes.extend([0, 0, 0xff, 0xff]);
            let mut inflate = Inflate::new(RAW.0, RAW.1);
            let end = inflate.decompress(&bits.bytes, &mut [0], InflateFlush::NoFlush);
            assert_eq!(end.unwrap(), Status::StreamEnd, "bit {bit}: {:?}", inflate.error_message());
        }
    }

    #[test]
    fn inlets_are_few_however_long_the_stream_is() {
        let inlet = |offset| Inlet { blob_offset: 0, bit: 0, offset, window: Vec::new() };
        let mut finder = Finder { every: 1, most: 64, ..Finder::default() };
        for offset in 0..320 {
            finder.found.push(inlet(offset));
            finder.thin_out();
        }
        assert!((32..=64).contains(&finder.found.len()) && finder.every > 1);
    }

    #[test]
    fn a_window_without_its_unused_bytes_decodes_the_same() {
        let text = text(1_000_000);
        let blob = member(&text, 6);
        let (_, inlets) = read(Gzip::new(&*blob, EVERY), 1 << 16).unwrap();
        assert!(inlets.len() > 3);
        for inlet in inlets {
            let rest = &blob[inlet.blob_offset as usize..];
            let sparse = inlet.without_unused_bytes(rest);
            assert!(sparse.window.iter().filter(|byte| **byte == 0).count() > WINDOW_BYTES / 4);
            let (decoded, _) = read(Gzip::begin_at(rest, &sparse).unwrap(), 1 << 16).unwrap();
            assert!(decoded == text[inlet.offset as usize..], "from {}", inlet.offset);
        }
    }

    #[test]
    fn what_is_cut_or_no_gzip_is_an_error() {
        let blob = member(&text(100_000), 6);
        for length in [0, 1, 9, 10, 5_000, blob.len() - 9, blob.len() - 8, blob.len() - 1] {
            assert!(read(Gzip::new(&blob[..length], EVERY), 1 << 16).is_err(), "cut to {length}");
        }
        let mut damaged = blob.clone();
        *damaged.last_mut().unwrap() ^= 1;
        for bad in [damaged, [&*blob, b"rubbish behind it"].concat()] {
            assert!(read(Gzip::new(&*bad, EVERY), 1 << 16).is_err());
        }
        assert!(read(Gzip::new(&*blob, EVERY), 1 << 16).is_ok());
    }
}
