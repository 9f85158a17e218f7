//! Follows the gzip stream (RFC 1952) from its beginning, and skips ahead wherever a worker has guessed correctly.

use std::io;

use zlib_rs::InflateError;
use zlib_rs::crc32::crc32;

use super::deflate::{Decoder, Piece, Stop};
use super::guess::Guess;
use super::page::{Loan, MARKER, Page};
use super::{Feed, Sizes};
use crate::build::gzip::{Inlet, WINDOW_BYTES, corrupt, most_inlets};

/// Flags of a member's header.
const HAS_CRC: u32 = 2;
const HAS_EXTRA: u32 = 4;
const HAS_NAME: u32 = 8;
const HAS_COMMENT: u32 = 16;
const RESERVED: u32 = 0xe0;

/// Symbols that are checked for markers at once.
const RUN_SYMBOLS: usize = 64;

/// The uncompressed stream. Its bytes, inlets and errors do not depend on the guesses or on how the input is cut.
pub(in crate::build) struct Stitcher<'f, 'p> {
    feed: &'f Feed<'p>,
    piece: Piece,
    /// For a later block of `piece`.
    guess: Option<Guess<'p>>,
    /// The output of a correct guess, and how many of its pages have been returned.
    adopted: Option<(Loan<'p>, usize)>,
    decoder: Decoder,
    /// Why the decoder stopped last; `None` between two members.
    stop: Option<Stop>,
    page: Page,
    output: Output,
    taken: u64,
    #[cfg(test)]
    pub(super) adopted_bytes: usize,
}

impl<'f, 'p> Stitcher<'f, 'p> {
    pub(super) fn new(feed: &'f Feed<'p>, sizes: Sizes, inlets_every: u64) -> Self {
        Self {
            feed,
            piece: Piece::default(),
            guess: None,
            adopted: None,
            decoder: Decoder::new(),
            stop: None,
            page: Page::new(sizes.page),
            output: Output::new(inlets_every),
            taken: 0,
            #[cfg(test)]
            adopted_bytes: 0,
        }
    }

    /// As `Read::read`, but `out` must have room for a whole block.
    pub fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let mut made = 0;
            if let Some((loan, done)) = &mut self.adopted
                && let Some((page, end)) = loan.pages.get(*done)
            {
                (*done, self.taken) = (*done + 1, end / 8);
                made = self.output.resolve(page, out);
                #[cfg(test)]
                (self.adopted_bytes += made);
            } else {
                self.adopted = None;
                let stop = self.stop;
                match stop {
                    None if self.decoder.bit > 0 && !self.has_byte() => return Ok(0),
                    None => self.begin_member()?,
                    Some(Stop::NeedsInput) if !self.next_piece() => return Err(truncated()),
                    Some(Stop::NeedsInput | Stop::PageFull) => made = self.decode(out),
                    Some(Stop::Reached) => self.adopt(),
                    Some(Stop::EndOfMember) => self.end_member()?,
                    Some(Stop::Corrupt) => return Err(corrupt(InflateError::DataError)),
                }
            }
            if made > 0 {
                return Ok(made);
            }
        }
    }

    /// The bytes of the blob from which the output so far was made.
    pub fn taken(&self) -> u64 {
        self.taken
    }

    pub fn take_inlets(&mut self) -> Vec<Inlet> {
        std::mem::take(&mut self.output.inlets)
    }

    fn decode(&mut self, out: &mut [u8]) -> usize {
        self.page.begin(self.output.member_window().iter().map(|byte| u16::from(*byte)));
        let until = self.guess.as_ref().map(|guess| guess.block_id);
        self.stop = Some(self.decoder.fill(&self.piece, &mut self.page, until));
        self.taken = self.decoder.bit / 8;
        self.output.resolve(&self.page, out)
    }

    fn adopt(&mut self) {
        self.stop = Some(Stop::PageFull);
        // A reference to before the member's beginning is an error. Without the guess, the decoder finds it.
        let missing = WINDOW_BYTES - self.output.member_window().len();
        let is_outside = |symbol: &u16| usize::from(symbol ^ MARKER) < missing;
        let is_valid = |guess: &Guess<'_>| {
            missing == 0 || !guess.output.pages.iter().flat_map(|(page, _)| page.output()).any(is_outside)
        };
        if let Some(guess) = self.guess.take().filter(is_valid) {
            self.output.bytes_of[MARKER.into()..].copy_from_slice(&self.output.window);
            (self.decoder, self.adopted) = (guess.decoder, Some((guess.output, 0)));
        }
    }

    fn begin_member(&mut self) -> io::Result<()> {
        self.output.crc = 0;
        require(self.number(2)? == 0x8b1f)?;
        let method_and_flags = self.number(2)?;
        let flags = method_and_flags >> 8;
        require(method_and_flags & 0xff == 8 && flags & RESERVED == 0)?;
        self.skip(6)?;
        if flags & HAS_EXTRA != 0 {
            self.number(2).and_then(|bytes| self.skip(bytes))?;
        }
        for text in [HAS_NAME, HAS_COMMENT] {
            while flags & text != 0 && self.number(1)? != 0 {}
        }
        if flags & HAS_CRC != 0 {
            require(self.output.crc & 0xffff == self.number(2)?)?;
        }
        (self.output.crc, self.output.member_bytes, self.stop) = (0, 0, Some(Stop::PageFull));
        self.decoder.restart(self.decoder.bit);
        self.output.note_block(self.decoder.bit, &[]);
        Ok(())
    }

    fn end_member(&mut self) -> io::Result<()> {
        self.decoder.bit = self.decoder.bit.next_multiple_of(8);
        require(self.output.crc == self.number(4)?)?;
        require(self.output.member_bytes as u32 == self.number(4)?)?;
        self.stop = None;
        Ok(())
    }

    /// Reads a little-endian number of a header or trailer, and adds its bytes to the CRC.
    fn number(&mut self, bytes: u32) -> io::Result<u32> {
        (0..bytes).try_fold(0, |number, index| {
            let byte =
                self.has_byte().then(|| self.piece.peek(self.decoder.bit) as u8).ok_or_else(truncated)?;
            self.decoder.bit += 8;
            self.output.crc = crc32(self.output.crc, &[byte]);
            Ok(number | u32::from(byte) << (8 * index))
        })
    }

    fn skip(&mut self, bytes: u32) -> io::Result<()> {
        (0..bytes).try_for_each(|_| self.number(1).map(drop))
    }

    fn has_byte(&mut self) -> bool {
        self.decoder.bit < self.piece.end() || self.next_piece()
    }

    /// Returns false at the end of the input.
    fn next_piece(&mut self) -> bool {
        self.guess = None;
        self.feed.next(&mut self.piece).map(|guess| self.guess = guess).is_some()
    }
}

impl Drop for Stitcher<'_, '_> {
    fn drop(&mut self) {
        self.feed.close();
    }
}

fn require(is_valid: bool) -> io::Result<()> {
    if is_valid { Ok(()) } else { Err(corrupt(InflateError::DataError)) }
}

fn truncated() -> io::Error {
    io::ErrorKind::UnexpectedEof.into()
}

/// Turns pages into bytes, and keeps what is needed of those bytes later.
struct Output {
    /// The byte that each symbol stands for.
    bytes_of: Box<[u8; 1 << 16]>,
    /// The last [`WINDOW_BYTES`] bytes.
    window: Vec<u8>,
    bytes: u64,
    member_bytes: u64,
    crc: u32,
    inlets: Vec<Inlet>,
    inlets_every: u64,
    most_inlets: usize,
    next_inlet: u64,
}

impl Output {
    fn new(inlets_every: u64) -> Self {
        Self {
            bytes_of: Box::new(std::array::from_fn(|symbol| symbol as u8)),
            window: vec![0; WINDOW_BYTES],
            bytes: 0,
            member_bytes: 0,
            crc: 0,
            inlets: Vec::new(),
            inlets_every,
            most_inlets: most_inlets(inlets_every),
            next_inlet: inlets_every.max(WINDOW_BYTES as u64),
        }
    }

    fn member_window(&self) -> &[u8] {
        &self.window[(WINDOW_BYTES as u64).saturating_sub(self.member_bytes) as usize..]
    }

    fn resolve(&mut self, page: &Page, out: &mut [u8]) -> usize {
        let out = &mut out[..page.output().len()];
        let look_up = |symbol: u16| self.bytes_of[usize::from(symbol)];
        let ((runs, rest), (out_runs, out_rest)) = (page.output().as_chunks(), out.as_chunks_mut());
        for (run, out) in runs.iter().zip(out_runs) {
            let run: &[u16; RUN_SYMBOLS] = run;
            // The compiler vectorizes the test and the case without markers.
            if run.iter().fold(0, |all, symbol| all | symbol) < MARKER {
                *out = std::array::from_fn::<_, RUN_SYMBOLS, _>(|at| run[at] as u8);
            } else {
                out.iter_mut().zip(run).for_each(|(byte, symbol)| *byte = look_up(*symbol));
            }
        }
        out_rest.iter_mut().zip(rest).for_each(|(byte, symbol)| *byte = look_up(*symbol));
        page.blocks().iter().for_each(|(bit, offset)| self.note_block(*bit, &out[..*offset]));
        let newest = &out[out.len().saturating_sub(WINDOW_BYTES)..];
        self.window.drain(..newest.len());
        self.window.extend_from_slice(newest);
        self.crc = crc32(self.crc, out);
        self.bytes += out.len() as u64;
        self.member_bytes += out.len() as u64;
        out.len()
    }

    /// Makes the block at `bit` an inlet if one is due. `newest` is the output between the window and the block.
    fn note_block(&mut self, bit: u64, newest: &[u8]) {
        let offset = self.bytes + newest.len() as u64;
        if offset < self.next_inlet {
            return;
        }
        let newest = &newest[newest.len().saturating_sub(WINDOW_BYTES)..];
        let window = [&self.window[newest.len()..], newest].concat();
        self.inlets.push(Inlet { blob_offset: bit / 8, bit: (bit % 8) as u8, offset, window });
        self.next_inlet = offset.saturating_add(self.inlets_every);
        if self.inlets.len() > self.most_inlets {
            self.inlets = self.inlets.drain(..).skip(1).step_by(2).collect();
            self.inlets_every = self.inlets_every.saturating_mul(2);
        }
    }
}
