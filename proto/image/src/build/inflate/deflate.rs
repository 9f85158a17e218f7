//! A deflate decoder (RFC 1951) that can begin at any block and pause at any symbol.
//!
//! It writes 16-bit symbols, so the window may hold markers in place of bytes that are not known yet. Unlike zlib-rs, it
//! reports the exact bit at which each block ends. It accepts the same streams as zlib-rs.

use std::sync::LazyLock;

use super::huffman::{self, END_OF_BLOCK, INVALID, LITERAL, LONG, Table, value, width};
use super::page::{COPY_SYMBOLS, MAX_STEP_SYMBOLS, PAGE_END, Page, Symbols};

/// The order in which a block's header lists the lengths of the code for code lengths (RFC 1951, 3.2.7).
const LENGTH_ORDER: [usize; 19] = [16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15];

/// RFC 1951, 3.2.6.
static FIXED: LazyLock<Codes> = LazyLock::new(|| {
    let mut codes = Codes::new();
    let lengths = [&[8; 144][..], &[9; 112], &[7; 24], &[8; 8]].concat();
    assert!(codes.build(&lengths, &[5; 32]), "the fixed codes are complete");
    codes
});

/// A part of the blob. Positions are bits from the beginning of the blob.
#[derive(Default)]
pub(super) struct Piece {
    pub offset: u64,
    pub bytes: Vec<u8>,
}

impl Piece {
    pub fn end(&self) -> u64 {
        (self.offset + self.bytes.len() as u64) * 8
    }

    /// The bytes from the one that holds `bit`.
    pub fn from(&self, bit: u64) -> &[u8] {
        self.bytes.get((bit / 8 - self.offset) as usize..).unwrap_or_default()
    }

    /// At least 57 bits from `bit` on. Those past the end are zeros.
    #[inline(always)]
    pub fn peek(&self, bit: u64) -> u64 {
        let rest = self.from(bit);
        let padded = || rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        rest.first_chunk().map_or_else(padded, |word| u64::from_le_bytes(*word)) >> (bit % 8)
    }

    /// Equal for two positions if the same block begins at both. Padding follows the three header bits of a stored block,
    /// so a search cannot tell at which of several bits it begins. Its id is inverted to differ from that of any other block.
    pub fn block_id(&self, bit: u64) -> u64 {
        if self.peek(bit) & 7 == 0 { !(bit + 3).next_multiple_of(8) } else { bit }
    }

    /// Reads `count` bits and advances `bit`.
    fn take(&self, bit: &mut u64, count: u32) -> Result<usize, Stop> {
        let bits = self.peek(*bit) & ((1 << count) - 1);
        *bit += u64::from(count);
        if *bit > self.end() { Err(Stop::NeedsInput) } else { Ok(bits as usize) }
    }

    /// Reads a code and its extra bits. Returns its entry and its value.
    fn code<const N: usize>(&self, bit: &mut u64, table: &Table<N>) -> Result<(u32, usize), Stop> {
        let entry = table.entry(self.peek(*bit));
        let bits = self.take(bit, width(entry))?;
        if entry & INVALID == 0 { Ok((entry, value(entry, bits as u64))) } else { Err(Stop::Corrupt) }
    }
}

/// Why [`Decoder::fill`] returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    PageFull,
    /// The next symbol or block header is not wholly in the piece.
    NeedsInput,
    /// The block that the caller named comes next.
    Reached,
    EndOfMember,
    Corrupt,
}

pub(super) struct Decoder {
    /// The next bit to read.
    pub bit: u64,
    block: Block,
    is_last: bool,
    dynamic: Box<Codes>,
}

#[derive(Clone, Copy)]
enum Block {
    Between,
    Stored { left: usize },
    Fixed,
    Dynamic,
}

impl Decoder {
    pub fn new() -> Self {
        Self { bit: 0, block: Block::Between, is_last: false, dynamic: Box::new(Codes::new()) }
    }

    /// Expects a block at `bit`.
    pub fn restart(&mut self, bit: u64) {
        (self.bit, self.block, self.is_last) = (bit, Block::Between, false);
    }

    /// Appends to `page`. `until` is the [`Piece::block_id`] of a block before which to stop.
    pub fn fill(&mut self, piece: &Piece, page: &mut Page, until: Option<u64>) -> Stop {
        loop {
            let step = match self.block {
                Block::Between if self.is_last => return Stop::EndOfMember,
                Block::Between if until == Some(piece.block_id(self.bit)) => return Stop::Reached,
                _ if page.is_full() => return Stop::PageFull,
                Block::Between => self.read_header(piece),
                Block::Stored { left } => self.copy_stored(piece, page, left),
                Block::Fixed | Block::Dynamic => self.read_symbols(piece, page),
            };
            if let Err(stop) = step {
                return stop;
            }
        }
    }

    /// Begins the block. Consumes nothing if it fails.
    pub fn read_header(&mut self, piece: &Piece) -> Result<(), Stop> {
        let mut bit = self.bit;
        let header = piece.take(&mut bit, 3)?;
        self.block = match header >> 1 {
            0 => {
                bit = bit.next_multiple_of(8);
                let (left, complement) = (piece.take(&mut bit, 16)?, piece.take(&mut bit, 16)?);
                (left ^ complement == 0xffff).then_some(Block::Stored { left }).ok_or(Stop::Corrupt)?
            }
            1 => Block::Fixed,
            2 => self.dynamic.read(piece, &mut bit).map(|()| Block::Dynamic)?,
            _ => return Err(Stop::Corrupt),
        };
        (self.bit, self.is_last) = (bit, header & 1 == 1);
        Ok(())
    }

    fn copy_stored(&mut self, piece: &Piece, page: &mut Page, left: usize) -> Result<(), Stop> {
        let input = piece.from(self.bit);
        let copied = page.push_bytes(&input[..left.min(input.len())]);
        self.bit += 8 * copied as u64;
        self.block = Block::Stored { left: left - copied };
        if copied == left {
            self.end_block(page);
        } else if copied == 0 {
            return Err(Stop::NeedsInput);
        }
        Ok(())
    }

    /// Decodes as much as the fast loop can, and then one symbol with all checks.
    fn read_symbols(&mut self, piece: &Piece, page: &mut Page) -> Result<(), Stop> {
        let codes = if matches!(self.block, Block::Fixed) { &*FIXED } else { &*self.dynamic };
        self.bit = codes.decode_fast(piece, self.bit, page)?;
        if page.is_full() {
            return Ok(());
        }
        let mut bit = self.bit;
        let (entry, value) = piece.code(&mut bit, &codes.literals)?;
        if entry & LITERAL != 0 {
            page.push_bytes(&[value as u8]);
        } else if entry & END_OF_BLOCK == 0 {
            let (_, distance) = piece.code(&mut bit, &codes.distances)?;
            if distance > page.end - page.floor {
                return Err(Stop::Corrupt);
            }
            copy_match(&mut page.symbols, page.end, distance, value);
            page.end += value;
        }
        self.bit = bit;
        if entry & END_OF_BLOCK != 0 {
            self.end_block(page);
        }
        Ok(())
    }

    fn end_block(&mut self, page: &mut Page) {
        self.block = Block::Between;
        if !self.is_last {
            page.note_block(self.bit);
        }
    }
}

struct Codes {
    literals: Table<2048>,
    distances: Table<512>,
}

impl Codes {
    fn new() -> Self {
        Self { literals: Table::new(), distances: Table::new() }
    }

    fn build(&mut self, literals: &[u8], distances: &[u8]) -> bool {
        self.distances.build(distances, huffman::distance)
            && self.literals.build(literals, huffman::literal_or_length)
    }

    /// RFC 1951, 3.2.7.
    fn read(&mut self, piece: &Piece, bit: &mut u64) -> Result<(), Stop> {
        let counts = piece.take(bit, 14)?;
        let (literals, distances) = (257 + (counts & 31), 1 + (counts >> 5 & 31));
        if literals > 286 || distances > 30 {
            return Err(Stop::Corrupt);
        }
        let mut lengths = [0; 19];
        for symbol in &LENGTH_ORDER[..4 + (counts >> 10)] {
            lengths[*symbol] = piece.take(bit, 3)? as u8;
        }
        let mut table = Table::<128>::new();
        // This code must be complete, which a single code is not.
        if lengths.iter().sum::<u8>() < 2 || !table.build(&lengths, huffman::code_length) {
            return Err(Stop::Corrupt);
        }
        let (mut lengths, mut done) = ([0; 286 + 30], 0_usize);
        let lengths = &mut lengths[..literals + distances];
        while done < lengths.len() {
            let (times, length) = match piece.code(bit, &table)?.1 {
                16 => (3 + piece.take(bit, 2)?, *lengths[..done].last().ok_or(Stop::Corrupt)?),
                17 => (3 + piece.take(bit, 3)?, 0),
                18 => (11 + piece.take(bit, 7)?, 0),
                length => (1, length as u8),
            };
            lengths.get_mut(done..done + times).ok_or(Stop::Corrupt)?.fill(length);
            done += times;
        }
        let (literals, distances) = lengths.split_at(literals);
        if literals[256] > 0 && self.build(literals, distances) { Ok(()) } else { Err(Stop::Corrupt) }
    }

    /// Decodes literals and matches from `bit` on, and returns the bit at which it stopped: near the end of the piece or the
    /// page, or before any other symbol.
    #[inline(never)]
    fn decode_fast(&self, piece: &Piece, bit: u64, page: &mut Page) -> Result<u64, Stop> {
        let mut input = Bits { rest: piece.from(bit), bits: 0, count: 0 };
        if !input.refill() {
            return Ok(bit);
        }
        input.skip((bit % 8) as u32);
        let (floor, full, mut end) = (page.floor, page.full.min(PAGE_END - MAX_STEP_SYMBOLS), page.end);
        let out = &mut *page.symbols;
        // Each entry is looked up before the refill and the copy that precede its use, so that they overlap.
        let mut entry = self.literals.short(input.bits);
        'symbols: while end < full && input.refill() {
            if entry & LITERAL != 0 {
                for more in [true, true, true, false] {
                    out[end] = (entry >> 16) as u16;
                    end += 1;
                    input.skip(entry);
                    entry = self.literals.short(input.bits);
                    if !more {
                        continue 'symbols;
                    } else if entry & LITERAL == 0 {
                        break;
                    }
                }
                if !input.refill() {
                    break;
                }
            }
            if entry & (LONG | END_OF_BLOCK | INVALID) != 0 {
                entry = if entry & LONG != 0 { self.literals.long(input.bits) } else { break };
                if entry & LITERAL != 0 {
                    out[end] = (entry >> 16) as u16;
                    end += 1;
                    input.skip(entry);
                    entry = self.literals.short(input.bits);
                    continue;
                } else if entry & (END_OF_BLOCK | INVALID) != 0 {
                    break;
                }
            }
            let length = value(entry, input.bits);
            input.skip(entry);
            entry = self.distances.entry(input.bits);
            let distance = value(entry, input.bits);
            input.skip(entry);
            // An invalid code has the distance 0.
            if distance.wrapping_sub(1) >= end - floor {
                page.end = end;
                return Err(Stop::Corrupt);
            }
            entry = self.literals.short(input.bits);
            copy_match(out, end, distance, length);
            end += length;
        }
        page.end = end;
        Ok(piece.end() - 8 * input.rest.len() as u64 - u64::from(input.count % 64))
    }
}

/// The bit buffer of the fast loop.
struct Bits<'p> {
    rest: &'p [u8],
    bits: u64,
    /// The lowest six bits count the bits that were taken from `rest` and are still unread.
    count: u32,
}

impl Bits<'_> {
    /// Makes all 64 bits valid and counts at least 56 of them. A match takes at most 48, and four short literals take 44.
    #[inline(always)]
    fn refill(&mut self) -> bool {
        let Some(word) = self.rest.first_chunk() else { return false };
        self.bits |= u64::from_le_bytes(*word).wrapping_shl(self.count);
        self.rest = &self.rest[(!self.count as usize >> 3) & 7..];
        self.count |= 56;
        true
    }

    /// Skips the [`width`] of an entry.
    #[inline(always)]
    fn skip(&mut self, entry: u32) {
        self.bits = self.bits.wrapping_shr(entry);
        self.count = self.count.wrapping_sub(entry);
    }
}

/// Repeats `length` symbols from `distance` before `to`. Overwrites up to [`COPY_SYMBOLS`] more.
#[inline(always)]
fn copy_match(out: &mut Symbols, mut to: usize, distance: usize, length: usize) {
    let (mut from, end) = (to - distance, to + length);
    if distance < COPY_SYMBOLS && distance < length {
        if distance == 1 {
            let run = [out[from]; COPY_SYMBOLS];
            while to < end {
                out[to..to + COPY_SYMBOLS].copy_from_slice(&run);
                to += COPY_SYMBOLS;
            }
            return;
        }
        // Each copy doubles the repeated pattern, until whole copies no longer overlap.
        while to - from < COPY_SYMBOLS && to < end {
            out.copy_within(from..from + COPY_SYMBOLS, to);
            to += to - from;
        }
        if to >= end {
            return;
        }
    }
    loop {
        out.copy_within(from..from + COPY_SYMBOLS, to);
        (from, to) = (from + COPY_SYMBOLS, to + COPY_SYMBOLS);
        if to >= end {
            return;
        }
    }
}
