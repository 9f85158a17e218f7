//! Pieces of a new file that readers need long before the download reaches them (`docs/adr/0029`).
//!
//! A file is staged in order. A piece far ahead is fetched by itself into a scratch file: from the origin on the peer that reads it,
//! and from the parent on every other peer. A download in ranges later takes it from there, so the origin sends it once.

use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_image::{Chunk, Signature};
use d7y_origin::{Fetched, Run};
use d7y_peer_core::policy::{
    EARLY_FAILURES, EARLY_GROUP_PIECES, EARLY_GROUPS, is_far_ahead, is_worth_finishing,
};
use d7y_store::{FrameLocation, Scratch, Store};
use d7y_types::{ByteRange, TaskId};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

/// Returns the verified pieces of these numbers. A piece that it leaves out has failed.
pub type EarlySource = Box<dyn Fn(Range<u32>) -> BoxStream<'static, (u32, Signed, Bytes)> + Send + Sync>;

/// A piece's record, and the signature of the record and its offset.
#[derive(Clone, Copy)]
pub struct Signed {
    pub chunk: Chunk,
    pub signature: Signature,
}

/// The division of a file into pieces.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    pub file_bytes: u64,
    pub piece_bytes: u64,
}

pub struct EarlyPieces {
    shared: Arc<EarlyStore>,
    source: EarlySource,
    began: Instant,
    groups: Mutex<JoinSet<()>>,
}

struct EarlyStore {
    store: Arc<Store>,
    task: TaskId,
    layout: Layout,
    scratch: OnceLock<Option<Scratch>>,
    turns: Semaphore,
    state: watch::Sender<EarlyState>,
}

#[derive(Default)]
struct EarlyState {
    /// `None` while the piece is coming.
    pieces: BTreeMap<u32, Option<Signed>>,
    /// The number of staged pieces: now, and when this download began.
    staged: u32,
    staged_before: u32,
    /// The download has requested the bytes before this offset from the origin.
    claimed: u64,
    /// The groups that have failed in a row.
    failures: u32,
}

impl EarlyState {
    fn has_failed(&self) -> bool {
        self.failures >= EARLY_FAILURES
    }
}

impl Layout {
    /// The bytes of a piece, without its padding.
    pub fn range(self, number: u32) -> ByteRange {
        let offset = u64::from(number) * self.piece_bytes;
        ByteRange::new(offset, self.piece_bytes.min(self.file_bytes.saturating_sub(offset)))
    }

    /// The same for a run of at least one piece.
    pub fn span(self, numbers: &Range<u32>) -> ByteRange {
        let start = self.range(numbers.start).offset;
        ByteRange::new(start, self.range(numbers.end - 1).end() - start)
    }

    fn number(self, offset: u64) -> u32 {
        u32::try_from(offset / self.piece_bytes).unwrap_or(u32::MAX)
    }

    /// The content of a piece's signature. No sequence of records has the same hash.
    pub fn statement(self, number: u32, chunk: &Chunk) -> blake3::Hasher {
        let mut hasher = blake3::Hasher::new_derive_key("d7y 2027-01-01 a piece before its turn");
        hasher.update(&self.range(number).offset.to_le_bytes()).update(&chunk.encode());
        hasher
    }
}

impl EarlyPieces {
    /// `staged` is the number of pieces that are there already.
    pub fn new(
        store: Arc<Store>,
        task: TaskId,
        layout: Layout,
        staged: u32,
        source: EarlySource,
    ) -> Arc<Self> {
        let state = watch::Sender::new(EarlyState { staged, staged_before: staged, ..EarlyState::default() });
        let (scratch, turns) = (OnceLock::new(), Semaphore::new(EARLY_GROUPS));
        let shared = Arc::new(EarlyStore { store, task, layout, scratch, turns, state });
        Arc::new(Self { shared, source, began: Instant::now(), groups: Mutex::default() })
    }

    pub fn layout(&self) -> Layout {
        self.shared.layout
    }

    pub fn has_failed(&self) -> bool {
        self.shared.state.borrow().has_failed()
    }

    pub fn are_worth_keeping(&self) -> bool {
        let (layout, state) = (self.layout(), self.shared.state.borrow());
        let rest = layout.file_bytes.saturating_sub(layout.range(state.staged).offset);
        is_worth_finishing(state.pieces.len() as u64 * layout.piece_bytes, rest)
    }

    /// Fetches the piece at `offset` and its neighbours, and waits for it. Never ends for a piece that will be staged soon, and returns
    /// `None` if its request has failed. Cancelling this loses nothing.
    pub async fn piece_at(&self, offset: u64) -> Option<(Signed, FrameLocation)> {
        let number = self.layout().number(offset);
        // From the middle of a group on, a reader will need the next one.
        for ahead in [0, EARLY_GROUP_PIECES / 2] {
            self.request_group(number.saturating_add(ahead));
        }
        let was_requested = self.shared.state.borrow().pieces.contains_key(&number);
        let signed = self.shared.wait_for(number, was_requested).await?;
        let file = self.shared.scratch.get()?.as_ref()?.file().clone();
        let (offset, length) = (self.layout().range(number).offset, signed.chunk.frame_bytes);
        Some((signed, FrameLocation::in_file(file, offset, length)))
    }

    /// Reads from the beginning of a range up to the end of its piece. `None` unless that piece is here.
    pub async fn read(&self, range: Range<u64>) -> Option<Bytes> {
        self.shared.clone().read(range).await
    }

    /// Frees the space of the first `staged` pieces. Blocks.
    pub fn note_staged(&self, staged: u32) {
        let mut gone = Vec::new();
        self.shared.state.send_if_modified(|state| {
            state.staged = staged;
            gone.extend(state.pieces.extract_if(..staged, |_, _| true));
            !gone.is_empty()
        });
        for (number, signed) in gone {
            self.shared.free(number, signed);
        }
    }

    fn request_group(&self, number: u32) {
        let (layout, mut wanted) = (self.layout(), 0..0);
        self.shared.state.send_if_modified(|state| {
            let is_wanted = |number: u32| {
                let (range, staged) = (layout.range(number), layout.range(state.staged).offset);
                let brought = staged.saturating_sub(layout.range(state.staged_before).offset);
                !(state.has_failed()
                    || state.staged == 0
                    || range.is_empty()
                    || state.pieces.contains_key(&number))
                    && range.offset >= state.claimed
                    && is_far_ahead(range.offset.saturating_sub(staged), brought, self.began.elapsed())
            };
            let group_end = (number - number % EARLY_GROUP_PIECES).saturating_add(EARLY_GROUP_PIECES);
            wanted = number..(number..group_end).find(|number| !is_wanted(*number)).unwrap_or(group_end);
            state.pieces.extend(wanted.clone().map(|number| (number, None)));
            false
        });
        if !wanted.is_empty() {
            let mut groups = self.groups.lock();
            while groups.try_join_next().is_some() {}
            groups.spawn(self.shared.clone().fetch(wanted.clone(), (self.source)(wanted)));
        }
    }
}

impl Fetched for EarlyPieces {
    fn claim(&self, wanted: Range<u64>) -> Run {
        let (layout, mut run) = (self.layout(), Run::Missing { end: wanted.end });
        self.shared.state.send_if_modified(|state| {
            let next = state
                .pieces
                .range(layout.number(wanted.start)..)
                .find(|(_, signed)| signed.is_some() || !state.has_failed());
            run = match next.map(|(number, _)| (*number, layout.range(*number))) {
                Some((number, piece)) if piece.offset <= wanted.start => {
                    let (shared, range) = (self.shared.clone(), wanted.start..piece.end());
                    let bytes = async move {
                        shared.wait_for(number, true).await?;
                        shared.read(range).await
                    };
                    Run::Fetched { end: piece.end(), bytes: bytes.boxed() }
                }
                next => {
                    Run::Missing { end: next.map_or(wanted.end, |(_, piece)| piece.offset.min(wanted.end)) }
                }
            };
            let (Run::Fetched { end, .. } | Run::Missing { end }) = run;
            state.claimed = state.claimed.max(end);
            false
        });
        run
    }
}

impl Drop for EarlyPieces {
    /// The groups' tasks end here, so nothing is coming any more.
    fn drop(&mut self) {
        self.shared.fail();
    }
}

impl EarlyStore {
    /// `None` once a piece that was coming is not any more.
    async fn wait_for(&self, number: u32, was_requested: bool) -> Option<Signed> {
        let mut state = self.state.subscribe();
        let is_settled = |state: &EarlyState| {
            state.has_failed() || state.pieces.get(&number).map_or(was_requested, Option::is_some)
        };
        *state.wait_for(is_settled).await.ok()?.pieces.get(&number)?
    }

    async fn fetch(self: Arc<Self>, numbers: Range<u32>, pieces: BoxStream<'static, (u32, Signed, Bytes)>) {
        let (_turn, count) = (self.turns.acquire().await, numbers.len());
        if self.state.borrow().has_failed() {
            return;
        }
        let keep = |(number, signed, data)| {
            let this = self.clone();
            tokio::task::spawn_blocking(move || this.keep(number, signed, &data))
        };
        let kept = pieces.take(count).then(keep).filter(|kept| std::future::ready(matches!(kept, Ok(true))));
        let is_whole = kept.count().await == count;
        if !is_whole {
            tracing::info!(task = %self.task, "failed to fetch a part of a file before its turn");
        }
        self.state.send_modify(|state| {
            state.failures = if is_whole && !state.has_failed() { 0 } else { state.failures + 1 };
            state.pieces.extract_if(numbers, |_, signed| signed.is_none()).for_each(drop);
        });
    }

    /// Blocks.
    fn keep(&self, number: u32, signed: Signed, data: &Bytes) -> bool {
        let scratch = self.scratch.get_or_init(|| Scratch::new(self.store.clone(), self.task).ok());
        let offset = self.layout.range(number).offset;
        if scratch.as_ref().is_none_or(|scratch| scratch.write_all_at(data, offset).is_err()) {
            return false;
        }
        let place =
            |state: &mut EarlyState| state.pieces.get_mut(&number).map(|it| *it = Some(signed)).is_some();
        // It may have been staged meanwhile.
        if !self.state.send_if_modified(place) {
            self.free(number, Some(signed));
        }
        true
    }

    async fn read(self: Arc<Self>, Range { start, end }: Range<u64>) -> Option<Bytes> {
        let number = self.layout.number(start);
        let read = move || {
            let signed = || *self.state.borrow().pieces.get(&number)?;
            let mut buffer = Buffer::new((end.min(self.layout.range(number).end()) - start) as usize);
            let scratch = self.scratch.get()?.as_ref()?;
            match signed()?.chunk.frame_bytes {
                0 => buffer.fill(0),
                _ => scratch.read_exact_at(&mut buffer, start).inspect_err(|_| self.fail()).ok()?,
            }
            // A piece is removed before its space is freed, so these bytes are no hole.
            signed().map(|_| buffer.freeze())
        };
        tokio::task::spawn_blocking(read).await.ok()?
    }

    fn free(&self, number: u32, signed: Option<Signed>) {
        if let (Some(Some(scratch)), Some(signed)) = (self.scratch.get(), signed) {
            scratch.free(self.layout.range(number).offset, signed.chunk.frame_bytes.into());
        }
    }

    fn fail(&self) {
        self.state.send_modify(|state| state.failures = EARLY_FAILURES);
    }
}
