//! Inflates one gzip stream on several cores, while it arrives.
//!
//! The caller's thread cuts the blob into pieces. A worker guesses where the first deflate block of a piece begins, and
//! decodes from there with markers for the unknown window ([`guess`]). The [`Stitcher`] decodes from the end of the previous
//! piece. If it arrives exactly at the guessed block, it replaces the markers and skips to the end of the guess. Otherwise
//! it decodes the piece itself, so a wrong guess costs only time.
//!
//! An idle stitcher takes whatever input has arrived. A stream that one core can keep up with is therefore decoded
//! without delay and without guesses.

mod deflate;
mod guess;
mod huffman;
mod page;
mod stitch;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io::{self, BufRead};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use super::blocks::BLOCK_BYTES;
use deflate::Piece;
use guess::Guess;
use page::{Pool, Share};
pub(super) use stitch::Stitcher;

/// With fewer cores, hashing and encoding already use those that the decoder leaves.
const LEAST_WORKERS: usize = 4;
/// The stitcher decodes about half a deflate block of each piece, which is 10 to 30 KiB. Larger pieces need more memory.
const PIECE_BYTES: usize = 512 << 10;
/// Each piece begins with the end of the one before, so that the longest block header, of 286 bytes, is whole in one of them.
const OVERLAP_BYTES: usize = 320;

static POOL: Pool = Pool::new();

/// Permission to inflate one stream in parallel.
pub(super) struct Parallel<'p> {
    share: Share<'p>,
    workers: usize,
    sizes: Sizes,
}

/// Tests use small sizes, so that short streams have many pieces and pages.
#[derive(Debug, Clone, Copy)]
struct Sizes {
    piece: usize,
    page: usize,
}

/// A piece, and where to send it with its guess.
type Job<'p> = (Piece, SyncSender<Guessed<'p>>);
type Guessed<'p> = (Piece, Option<Guess<'p>>);

impl<'p> Parallel<'p> {
    /// Returns `None` if the serial decoder should be used: there are few workers, the blob is small, or the process
    /// already inflates as many layers as it has cores.
    pub fn admit(workers: usize, blob_bytes: u64) -> Option<Self> {
        if workers < LEAST_WORKERS || blob_bytes < (LEAST_WORKERS * PIECE_BYTES) as u64 {
            return None;
        }
        let cores = thread::available_parallelism().map_or(1, usize::from).max(workers);
        let sizes = Sizes { piece: PIECE_BYTES, page: BLOCK_BYTES };
        Some(Self { share: POOL.join(cores)?, workers, sizes })
    }

    /// Reads `input` on this thread until it ends or fails, or `consume` returns. To `consume`, which runs on another
    /// thread, a failure of `input` looks like its end.
    ///
    /// # Errors
    /// No thread could be started.
    pub fn inflate<T: Send>(
        &self,
        input: &mut impl BufRead,
        inlets_every: u64,
        consume: impl FnOnce(&mut Stitcher<'_, 'p>) -> T + Send,
    ) -> io::Result<T> {
        let (feed, (jobs, queue)) = (Feed::default(), channel());
        let queue = Mutex::new(queue);
        thread::scope(|scope| {
            let reader = Reader { feed: &feed, jobs, parallel: self };
            for _ in 0..self.workers {
                thread::Builder::new()
                    .name("inflate".to_owned())
                    .spawn_scoped(scope, || self.work(&queue))?;
            }
            let stitch = || consume(&mut Stitcher::new(&feed, self.sizes, inlets_every));
            let stitcher = thread::Builder::new().name("stitch".to_owned()).spawn_scoped(scope, stitch)?;
            reader.read(input);
            Ok(stitcher.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    fn work(&self, queue: &Mutex<Receiver<Job<'p>>>) {
        let next = || lock(queue).recv();
        while let Ok((piece, reply)) = next() {
            let guess = guess::guess(&piece, &self.share, self.sizes);
            // The stitcher may have ended.
            let _ = reply.send((piece, guess));
        }
    }
}

/// The input between the reader and the stitcher.
#[derive(Default)]
struct Feed<'p> {
    state: Mutex<State<'p>>,
    changed: Condvar,
}

#[derive(Default)]
struct State<'p> {
    /// The pieces that were given to workers, oldest first.
    guessed: VecDeque<Receiver<Guessed<'p>>>,
    /// The input that follows them.
    open: Piece,
    /// The bytes of `open` that are not overlap.
    new_bytes: usize,
    spares: Vec<Vec<u8>>,
    /// The reader or the stitcher has ended.
    is_closed: bool,
}

impl<'p> Feed<'p> {
    /// Waits for more input and replaces `piece` with it. Returns its guess, or `None` at the end.
    fn next(&self, piece: &mut Piece) -> Option<Option<Guess<'p>>> {
        let mut state =
            self.wait_while(lock(&self.state), |state| state.guessed.is_empty() && state.new_bytes == 0);
        let guessed = state.guessed.pop_front();
        let open = (guessed.is_none() && state.new_bytes > 0).then(|| state.cut());
        drop(state);
        self.changed.notify_all();
        // A worker that has panicked sends nothing, and its panic ends the build.
        let (next, guess) = open.map(|open| (open, None)).or_else(|| guessed?.recv().ok())?;
        lock(&self.state).spares.push(std::mem::replace(piece, next).bytes);
        Some(guess)
    }

    fn close(&self) {
        lock(&self.state).is_closed = true;
        self.changed.notify_all();
    }

    fn wait_while<'s>(
        &self,
        state: MutexGuard<'s, State<'p>>,
        condition: impl Fn(&State<'p>) -> bool,
    ) -> MutexGuard<'s, State<'p>> {
        let waits = |state: &mut State<'p>| !state.is_closed && condition(state);
        self.changed.wait_while(state, waits).unwrap_or_else(PoisonError::into_inner)
    }
}

impl State<'_> {
    /// Takes the open piece and begins the next.
    fn cut(&mut self) -> Piece {
        let overlap_at = self.open.bytes.len().saturating_sub(OVERLAP_BYTES);
        let mut bytes = self.spares.pop().unwrap_or_default();
        bytes.clear();
        bytes.extend_from_slice(&self.open.bytes[overlap_at..]);
        self.new_bytes = 0;
        let next = Piece { offset: self.open.offset + overlap_at as u64, bytes };
        std::mem::replace(&mut self.open, next)
    }
}

/// Dropping it ends the workers and tells the stitcher that the input has ended.
struct Reader<'r, 'p> {
    feed: &'r Feed<'p>,
    jobs: Sender<Job<'p>>,
    parallel: &'r Parallel<'p>,
}

impl Reader<'_, '_> {
    fn read(self, input: &mut impl BufRead) {
        loop {
            let taken = match input.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Ok([]) | Err(_) => return,
                Ok(bytes) => self.push(bytes),
            };
            let Some(taken) = taken else { return };
            input.consume(taken);
        }
    }

    /// Adds the first of `bytes` to the open piece and returns their number, or `None` if the stitcher has ended.
    fn push(&self, bytes: &[u8]) -> Option<usize> {
        let Parallel { share, workers, sizes } = self.parallel;
        let mut state = lock(&self.feed.state);
        let room = sizes.piece - state.new_bytes;
        let taken = bytes.len().min(room);
        state.open.bytes.reserve_exact(room);
        state.open.bytes.extend_from_slice(&bytes[..taken]);
        state.new_bytes += taken;
        // Without room, the stitcher eventually takes the full piece itself, so a build never waits for another build.
        let is_full = |state: &State<'_>| state.new_bytes == sizes.piece;
        let has_room = |state: &State<'_>| state.guessed.len() < workers + 2 && share.has_room();
        self.feed.changed.notify_all();
        state = self.feed.wait_while(state, |state| is_full(state) && !has_room(state));
        if state.is_closed {
            return None;
        }
        if is_full(&state) {
            let (reply, guessed) = sync_channel(1);
            self.jobs.send((state.cut(), reply)).ok()?;
            state.guessed.push_back(guessed);
        }
        Some(taken)
    }
}

impl Drop for Reader<'_, '_> {
    fn drop(&mut self) {
        self.feed.close();
    }
}

/// A panic ends the build anyway, when the scope of its threads ends.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
