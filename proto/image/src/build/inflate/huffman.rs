//! Deflate's Huffman codes (RFC 1951, 3.2.2) as lookup tables.

/// An entry of a table is `value << 16 | flags | code bits << 8 | code bits + extra bits`.
pub(super) const LITERAL: u32 = 1 << 15;
pub(super) const END_OF_BLOCK: u32 = 1 << 14;
pub(super) const INVALID: u32 = 1 << 13;
/// The code is longer than the table's index.
pub(super) const LONG: u32 = 1 << 12;

const MAX_CODE_BITS: usize = 15;
const MAX_SYMBOLS: usize = 288;

/// One code. `N` is a power of two; the next bits of the stream are the index.
pub(super) struct Table<const N: usize> {
    short: [u32; N],
    /// The entries of all symbols, in the order of their codes.
    sorted: [u32; MAX_SYMBOLS],
    /// The number of codes of each length.
    counts: [u16; MAX_CODE_BITS + 1],
    /// The first code that is too long for `short`, and its position in `sorted`.
    first_long: (usize, usize),
}

impl<const N: usize> Table<N> {
    const BITS: usize = N.ilog2() as usize;

    pub fn new() -> Self {
        Self { short: [0; N], sorted: [0; MAX_SYMBOLS], counts: [0; MAX_CODE_BITS + 1], first_long: (0, 0) }
    }

    /// Builds the table from each symbol's code length. Returns false for the lengths that zlib rejects: too many codes,
    /// or too few unless there is at most one code, of one bit.
    pub fn build(&mut self, lengths: &[u8], entry_of: impl Fn(u32) -> u32) -> bool {
        self.counts.fill(0);
        lengths.iter().filter(|bits| **bits > 0).for_each(|bits| self.counts[usize::from(*bits)] += 1);
        let (mut next, mut used, mut codes) = ([0; MAX_CODE_BITS + 1], 0, 0);
        for (bits, (next, count)) in next.iter_mut().zip(self.counts).enumerate() {
            *next = codes;
            codes += usize::from(count);
            used += usize::from(count) << (MAX_CODE_BITS - bits);
        }
        if used != 1 << MAX_CODE_BITS && codes > usize::from(self.counts[1] == 1) {
            return false;
        }
        for (symbol, &bits) in (0..).zip(lengths).filter(|(_, bits)| **bits > 0) {
            self.sorted[next[usize::from(bits)]] = entry_of(symbol) + u32::from(bits) * 0x101;
            next[usize::from(bits)] += 1;
        }
        // The table for one more bit is the table so far, twice, with the codes of that length added.
        self.short[0] = if codes > 1 { LONG } else { INVALID | 0x101 };
        let (mut code, mut position) = (0, 0);
        for bits in 1..=Self::BITS {
            self.short.copy_within(..1 << (bits - 1), 1 << (bits - 1));
            for _ in 0..self.counts[bits] {
                self.short[usize::from((code as u16).reverse_bits() >> (16 - bits))] = self.sorted[position];
                (code, position) = (code + 1, position + 1);
            }
            code *= 2;
        }
        self.first_long = (code, position);
        true
    }

    /// The entry for the code in the lowest of `bits`, or [`LONG`].
    #[inline(always)]
    pub fn short(&self, bits: u64) -> u32 {
        self.short[bits as usize % N]
    }

    /// The entry for the code in the lowest of `bits`.
    #[inline(always)]
    pub fn entry(&self, bits: u64) -> u32 {
        let entry = self.short(bits);
        if entry & LONG == 0 { entry } else { self.long(bits) }
    }

    #[cold]
    #[inline(always)]
    pub fn long(&self, bits: u64) -> u32 {
        let reversed = usize::from((bits as u16).reverse_bits());
        let (mut first, mut position) = self.first_long;
        for length in Self::BITS + 1..=MAX_CODE_BITS {
            let (rank, count) = ((reversed >> (16 - length)) - first, usize::from(self.counts[length]));
            if rank < count {
                return self.sorted[position + rank];
            }
            (first, position) = ((first + count) * 2, position + count);
        }
        INVALID
    }
}

/// The number of bits that an entry's code and extra bits take.
#[inline(always)]
pub(super) fn width(entry: u32) -> u32 {
    entry & 63
}

/// An entry's value plus its extra bits; `bits` begins with its code.
#[inline(always)]
pub(super) fn value(entry: u32, bits: u64) -> usize {
    (entry >> 16) as usize + ((bits & ((1 << width(entry)) - 1)) >> (entry >> 8 & 15)) as usize
}

/// RFC 1951, 3.2.5.
pub(super) fn literal_or_length(symbol: u32) -> u32 {
    match symbol {
        0..256 => symbol << 16 | LITERAL,
        256 => END_OF_BLOCK,
        257..261 => (symbol - 254) << 16,
        261..285 => {
            let (extra, step) = ((symbol - 261) / 4, (symbol - 261) % 4);
            (3 + ((4 + step) << extra)) << 16 | extra
        }
        285 => 258 << 16,
        _ => INVALID,
    }
}

/// RFC 1951, 3.2.5.
pub(super) fn distance(symbol: u32) -> u32 {
    match symbol {
        0..2 => (symbol + 1) << 16,
        2..30 => {
            let extra = symbol / 2 - 1;
            (1 + ((2 + symbol % 2) << extra)) << 16 | extra
        }
        _ => INVALID,
    }
}

/// RFC 1951, 3.2.7. The value is the symbol; the extra bits of a repeat are not included.
pub(super) fn code_length(symbol: u32) -> u32 {
    symbol << 16
}
