//! The decoder's output buffers, and the memory budget that all builds of a process share.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::build::blocks::BLOCK_BYTES;
use crate::build::gzip::WINDOW_BYTES;

/// The symbol `MARKER + n` stands for byte `n` of the unknown window. Symbols below 256 are bytes.
pub(super) const MARKER: u16 = 1 << 15;
/// The symbols that a match copies at once.
pub(super) const COPY_SYMBOLS: usize = 16;
/// The most that one step of the decoder appends: three literals and a match.
pub(super) const MAX_STEP_SYMBOLS: usize = 3 + 258;
/// A page is a window, followed by at most one block of output.
pub(super) const PAGE_END: usize = WINDOW_BYTES + BLOCK_BYTES;
/// The most deflate blocks that end in one page. A stream of empty blocks would otherwise need unlimited memory.
const MOST_BLOCKS: usize = 1024;
/// The pages of 576 KiB that guesses may hold for each core.
const PAGES_PER_CORE: usize = 24;

pub(super) type Symbols = [u16; PAGE_END + COPY_SYMBOLS];

pub(super) struct Page {
    pub symbols: Box<Symbols>,
    /// A match may refer to the symbols from here on.
    pub floor: usize,
    pub end: usize,
    /// The page is full when `end` reaches this.
    pub full: usize,
    /// Where deflate blocks begin: the bit in the blob, and the offset in the page's output.
    blocks: Vec<(u64, usize)>,
}

impl Page {
    /// A page that is full at about `symbols` of output.
    pub fn new(symbols: usize) -> Self {
        let zeros = vec![0; PAGE_END + COPY_SYMBOLS].try_into().expect("the length is that of the array");
        let full = (WINDOW_BYTES + symbols).min(PAGE_END - MAX_STEP_SYMBOLS);
        Self { symbols: zeros, floor: WINDOW_BYTES, end: WINDOW_BYTES, full, blocks: Vec::new() }
    }

    /// Empties the page and sets its window.
    pub fn begin(&mut self, window: impl ExactSizeIterator<Item = u16>) {
        (self.floor, self.end) = (WINDOW_BYTES - window.len(), WINDOW_BYTES);
        self.symbols[self.floor..].iter_mut().zip(window).for_each(|(slot, symbol)| *slot = symbol);
        self.blocks.clear();
    }

    pub fn is_full(&self) -> bool {
        self.end >= self.full || self.blocks.len() >= MOST_BLOCKS
    }

    /// Appends as many of `bytes` as fit, and returns their number.
    pub fn push_bytes(&mut self, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.full - self.end);
        let room = &mut self.symbols[self.end..self.end + count];
        room.iter_mut().zip(bytes).for_each(|(slot, byte)| *slot = u16::from(*byte));
        self.end += count;
        count
    }

    pub fn note_block(&mut self, bit: u64) {
        self.blocks.push((bit, self.end - WINDOW_BYTES));
    }

    pub fn blocks(&self) -> &[(u64, usize)] {
        &self.blocks
    }

    pub fn output(&self) -> &[u16] {
        &self.symbols[WINDOW_BYTES..self.end]
    }

    /// The window for the next page.
    pub fn tail(&self) -> &[u16] {
        &self.symbols[self.end - WINDOW_BYTES..self.end]
    }
}

/// Counts the parallel builds and their pages. It keeps returned pages until the last build ends, because the kernel would
/// otherwise have to map and clear each one again.
pub(super) struct Pool(Mutex<Stock>);

struct Stock {
    builds: usize,
    lent: usize,
    spares: Vec<Page>,
}

/// One build's access to the pool.
pub(super) struct Share<'p> {
    pool: &'p Pool,
    most_pages: usize,
}

/// Pages that go back to the pool when this is dropped.
pub(super) struct Loan<'p> {
    pool: &'p Pool,
    /// Each with the bit in the blob at which it ends.
    pub pages: Vec<(Page, u64)>,
}

impl Pool {
    pub const fn new() -> Self {
        Self(Mutex::new(Stock { builds: 0, lent: 0, spares: Vec::new() }))
    }

    /// Admits one build for each core.
    pub fn join(&self, cores: usize) -> Option<Share<'_>> {
        let mut stock = self.stock();
        (stock.builds < cores).then(|| {
            stock.builds += 1;
            Share { pool: self, most_pages: cores * PAGES_PER_CORE }
        })
    }

    fn stock(&self) -> MutexGuard<'_, Stock> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<'p> Share<'p> {
    /// Whether another guess should begin. The other half of the budget is left for the guesses that are under way.
    pub fn has_room(&self) -> bool {
        self.pool.stock().lent < self.most_pages / 2
    }

    pub fn loan(&self) -> Loan<'p> {
        Loan { pool: self.pool, pages: Vec::new() }
    }

    /// Adds a page to `loan`, unless the budget is used up.
    pub fn extend(&self, loan: &mut Loan<'p>, symbols: usize) -> bool {
        let mut stock = self.pool.stock();
        if stock.lent >= self.most_pages {
            return false;
        }
        stock.lent += 1;
        let spare = stock.spares.pop();
        drop(stock);
        loan.pages.push((spare.unwrap_or_else(|| Page::new(symbols)), 0));
        true
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        let mut stock = self.pool.stock();
        stock.builds -= 1;
        if stock.builds == 0 {
            stock.spares = Vec::new();
        }
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        let mut stock = self.pool.stock();
        stock.lent -= self.pages.len();
        stock.spares.extend(self.pages.drain(..).map(|(page, _)| page));
    }
}
