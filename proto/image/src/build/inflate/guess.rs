//! A worker's job: find the first deflate block in a piece, and decode from there without knowing the window.

use super::deflate::{Decoder, Piece, Stop};
use super::page::{Loan, MARKER, Page, Share};
use super::{OVERLAP_BYTES, Sizes};

/// The most pages of one guess. The stitcher decodes the rest of a piece that expands more than 16 times.
const MOST_PAGES: usize = 32;
/// The most positions in one piece that are examined closely. Random bytes have about one in 250 bytes, and a crafted
/// stream could have many more.
const MOST_CANDIDATES: usize = 2048;
/// The most positions in one piece from which a worker begins to decode.
const MOST_ATTEMPTS: usize = 8;

/// The most bits of a stored block's header: its type, padding and two lengths.
const STORED_HEADER_BITS: u64 = 3 + 7 + 32;

/// For three code lengths of three bits each, the share of the code space that they use, in 128ths.
const CODE_SPACE: [u8; 512] = {
    const SHARE: [u8; 8] = [0, 64, 32, 16, 8, 4, 2, 1];
    let (mut table, mut index) = ([0; 512], 0);
    while index < 512 {
        table[index] = SHARE[index & 7] + SHARE[index >> 3 & 7] + SHARE[index >> 6];
        index += 1;
    }
    table
};

/// What follows in the stream, provided that a block really has this [`Piece::block_id`].
pub(super) struct Guess<'p> {
    pub block_id: u64,
    pub output: Loan<'p>,
    /// The decoder's state after the output.
    pub decoder: Decoder,
}

pub(super) fn guess<'p>(piece: &Piece, share: &Share<'p>, sizes: Sizes) -> Option<Guess<'p>> {
    let first = piece.offset + OVERLAP_BYTES as u64;
    // A stream with giant blocks has no start to find, and searching costs almost as much as decoding.
    let middle = (first + piece.end() / 8) / 2;
    let (mut decoder, mut resume, mut attempts) = (Decoder::new(), 0, 0);
    for bit in (first..middle).step_by(6).flat_map(|byte| candidates(piece, byte * 8)).take(MOST_CANDIDATES) {
        if bit < resume || !is_block(piece, bit, &mut decoder) {
            continue;
        }
        // The stitcher copies stored blocks faster than it would read them from a worker's pages.
        if std::iter::successors(Some(bit), |bit| after_stored(piece, *bit))
            .any(|bit| bit + STORED_HEADER_BITS > piece.end())
        {
            return None;
        }
        decoder.restart(bit);
        let (output, stop) = decode(piece, &mut decoder, share, sizes);
        // An early end is often that of a compressed file within a stored block.
        if stop != Stop::Corrupt && (stop != Stop::EndOfMember || decoder.bit >= middle * 8) {
            return Some(Guess { block_id: piece.block_id(bit), output, decoder });
        }
        (resume, attempts) = (decoder.bit, attempts + 1);
        if attempts == MOST_ATTEMPTS {
            break;
        }
    }
    None
}

fn decode<'p>(piece: &Piece, decoder: &mut Decoder, share: &Share<'p>, sizes: Sizes) -> (Loan<'p>, Stop) {
    let (mut output, mut stop) = (share.loan(), Stop::PageFull);
    while stop == Stop::PageFull && output.pages.len() < MOST_PAGES && share.extend(&mut output, sizes.page) {
        let ((page, end), earlier) = output.pages.split_last_mut().expect("a page was just added");
        match earlier.last() {
            Some((previous, _)) => page.begin(Page::tail(previous).iter().copied()),
            None => page.begin((0..MARKER).map(|index| MARKER + index)),
        }
        stop = decoder.fill(piece, page, None);
        *end = decoder.bit;
    }
    (output, stop)
}

/// The positions among the 48 bits from `from` that pass a quick test for a stored or dynamic block that is not the last.
/// Blocks with fixed codes have no header that could be recognized.
fn candidates(piece: &Piece, from: u64) -> impl Iterator<Item = u64> {
    let word = piece.peek(from);
    let all_set =
        |first: u32| word >> first & word >> (first + 1) & word >> (first + 2) & word >> (first + 3);
    // Type 2, with at most 286 literal and length codes and at most 30 distance codes.
    let mut dynamic = !word & !word >> 1 & word >> 2 & !all_set(4) & !all_set(9) & ((1 << 48) - 1);
    let mut found = 0_u64;
    while dynamic != 0 {
        let at = dynamic.trailing_zeros();
        dynamic &= dynamic - 1;
        let count = 4 + (word >> (at + 13) & 15);
        let lengths = piece.peek(from + u64::from(at) + 17) & ((1 << (3 * count)) - 1);
        let space: u32 =
            (0..7).map(|part| u32::from(CODE_SPACE[(lengths >> (9 * part)) as usize % 512])).sum();
        found |= u64::from(space == 128) << at;
    }
    for at in (5..48).step_by(8) {
        found |= u64::from(after_stored(piece, from + at).is_some()) << at;
    }
    std::iter::from_fn(move || {
        let at = (found != 0).then(|| found.trailing_zeros())?;
        found &= found - 1;
        Some(from + u64::from(at))
    })
}

fn is_block(piece: &Piece, bit: u64, decoder: &mut Decoder) -> bool {
    // Random bytes look like a stored block every 512 KiB, so the next header must be valid too. An empty stored block, as
    // pigz and pgzip write between their parts, is rare enough by itself.
    let checked = after_stored(piece, bit).filter(|next| next - bit > STORED_HEADER_BITS).unwrap_or(bit);
    decoder.restart(checked);
    piece.peek(checked) & 0b010 == 0 && decoder.read_header(piece).is_ok()
}

/// Where the next block begins, if the one at `bit` is stored and not the last.
fn after_stored(piece: &Piece, bit: u64) -> Option<u64> {
    let lengths_at = (bit + 3).next_multiple_of(8);
    let lengths = piece.peek(lengths_at);
    let is_stored = (piece.peek(bit) & 7 == 0) & ((lengths ^ lengths >> 16) as u16 == 0xffff);
    is_stored.then_some(lengths_at + 32 + 8 * (lengths & 0xffff))
}
