//! Hashes and compresses chunks on several threads, and passes them to the sink in device order.
//!
//! Workers take jobs from one queue and finish them in any order. The worker that finishes the oldest chunk also calls
//! the sink. The number of chunks under way is bounded, so a slow sink stops the reader, and their buffers are reused.
//! The result does not depend on the number of workers.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use d7y_types::ChunkHash;
use zstd::bulk::Compressor;

use super::device::CutChunks;
use super::{BuildError, BuildOptions, ChunkSink, Limit, Limits};
use crate::chunk::{CHUNK_RECORD_BYTES, Chunk, Codec};

/// Chunks that may be under way, in addition to two for each worker. A reader that reaches the bound sleeps until half
/// of them are done, so it is woken once for many chunks.
const QUEUED_CHUNKS: usize = 16;
/// The fastest level that codes literals. A copy for [`ChunkSink::wants_copies`] is only kept in memory.
const COPY_ZSTD_LEVEL: i32 = 1;
/// The memory of a chunk in the tables of the builder, the sink and the stored layer, and in the index before and after signing.
const TABLE_BYTES: u64 = (3 * size_of::<Chunk>() + 2 * CHUNK_RECORD_BYTES) as u64;

/// A chunk to encode; without data a run of zeros.
pub(super) struct Job {
    pub(super) device_block: u32,
    pub(super) blocks: u32,
    pub(super) data: Vec<u8>,
}

/// What comes before the first chunk.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Before {
    pub chunks: u32,
    pub pack_bytes: u64,
}

/// Where chunks go in. Dropping it lets the workers end once the queue is empty.
pub(super) struct Encoder {
    queue: Arc<Queue>,
    next: u32,
    limits: Limits,
}

/// Runs `fill` with an encoder; gives its result, and all chunks as the sink has taken them.
pub(super) fn run<T>(
    sink: &mut impl ChunkSink,
    options: &BuildOptions,
    before: Before,
    fill: impl FnOnce(&mut Encoder) -> Result<T, BuildError>,
) -> Result<(T, Vec<Chunk>), BuildError> {
    let (workers, limits) = (options.workers.max(1), options.limits.clone());
    let queue = Arc::new(Queue { most_chunks: QUEUED_CHUNKS + 2 * workers, ..Queue::default() });
    let output = Mutex::new(Output { sink, before, chunks: Vec::new() });
    let filled = thread::scope(|scope| {
        let mut encoder = Encoder { queue: queue.clone(), next: before.chunks, limits };
        for _ in 0..workers {
            let work = || {
                let _guard = StopOnPanic(&queue);
                if let Err(error) = queue.work(options.zstd_level, &output) {
                    queue.stop(error);
                }
            };
            let thread = thread::Builder::new().name("encode".to_owned());
            thread.spawn_scoped(scope, work).map_err(BuildError::Threads)?;
        }
        fill(&mut encoder)
    });
    // A worker's failure makes `fill` fail too, but only the worker's error has the cause.
    if let Some(error) = lock(&queue.state).failure.take() {
        return Err(error);
    }
    Ok((filled?, output.into_inner().unwrap_or_else(PoisonError::into_inner).chunks))
}

impl CutChunks for Encoder {
    fn next(&self) -> u32 {
        self.next
    }

    fn buffer(&mut self) -> Vec<u8> {
        lock(&self.queue.state).spare_data.pop().unwrap_or_default()
    }

    /// Queues a chunk, and waits while the workers have enough to do.
    fn submit(&mut self, job: Job) -> Result<(), BuildError> {
        if self.next >= self.limits.chunks {
            return Err(BuildError::Limit(Limit::Chunks(self.limits.chunks)));
        }
        self.limits.reserve(TABLE_BYTES)?;
        self.next += 1;
        let queue = &*self.queue;
        let mut state = lock(&queue.state);
        if state.under_way() >= queue.most_chunks {
            let is_busy = |state: &mut State| state.failure.is_none() && !queue.is_half_empty(state);
            state = queue.has_room.wait_while(state, is_busy).unwrap_or_else(PoisonError::into_inner);
        }
        if state.failure.is_some() {
            return Err(stopped());
        }
        state.jobs.push_back(job);
        drop(state);
        queue.has_jobs.notify_one();
        Ok(())
    }
}

impl Drop for Encoder {
    fn drop(&mut self) {
        lock(&self.queue.state).is_closed = true;
        self.queue.has_jobs.notify_all();
    }
}

#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    has_jobs: Condvar,
    has_room: Condvar,
    most_chunks: usize,
    wants_copies: AtomicBool,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    /// One slot for each job that a worker has taken, oldest first. A slot is empty until its job is done.
    slots: VecDeque<Option<Encoded>>,
    /// The number of slots that have been removed from the front.
    delivered: usize,
    /// True while a worker calls the sink.
    is_delivering: bool,
    is_closed: bool,
    failure: Option<BuildError>,
    spare_data: Vec<Vec<u8>>,
    spare_frames: Vec<Vec<u8>>,
}

struct Encoded {
    job: Job,
    codec: Codec,
    hash: ChunkHash,
    /// True when `frame` has the compressed chunk. If the codec is raw, that is a copy which the sink has asked for.
    is_compressed: bool,
    frame: Vec<u8>,
}

impl State {
    fn under_way(&self) -> usize {
        self.jobs.len() + self.slots.len()
    }
}

impl Queue {
    fn is_half_empty(&self, state: &State) -> bool {
        state.under_way() <= self.most_chunks / 2
    }

    fn work(
        &self,
        zstd_level: Option<i32>,
        output: &Mutex<Output<'_, impl ChunkSink>>,
    ) -> Result<(), BuildError> {
        let mut compressor =
            Compressor::new(zstd_level.unwrap_or(COPY_ZSTD_LEVEL)).map_err(BuildError::Compress)?;
        while let Some((place, job, frame)) = self.next_job() {
            let compresses = zstd_level.is_some() || self.wants_copies.load(Ordering::Relaxed);
            let mut encoded =
                encode(job, frame, compresses.then_some(&mut compressor)).map_err(BuildError::Compress)?;
            if encoded.is_compressed && zstd_level.is_some() {
                encoded.codec = Codec::Zstd;
            }
            let mut state = lock(&self.state);
            let slot = place - state.delivered;
            state.slots[slot] = Some(encoded);
            if !state.is_delivering {
                self.deliver(state, output).map_err(BuildError::Sink)?;
            }
        }
        Ok(())
    }

    /// Waits for a job. Returns its position among all jobs, the job, and a buffer for its frame.
    fn next_job(&self) -> Option<(usize, Job, Vec<u8>)> {
        let is_idle = |state: &mut State| state.jobs.is_empty() && !state.is_closed;
        let mut state =
            self.has_jobs.wait_while(lock(&self.state), is_idle).unwrap_or_else(PoisonError::into_inner);
        let job = state.jobs.pop_front()?;
        let place = state.delivered + state.slots.len();
        state.slots.push_back(None);
        Some((place, job, state.spare_frames.pop().unwrap_or_default()))
    }

    /// Passes finished chunks to the sink, up to the first unfinished one. After an error `is_delivering` stays set,
    /// so the sink is never called again.
    fn deliver<'q>(
        &'q self,
        mut state: MutexGuard<'q, State>,
        output: &Mutex<Output<'_, impl ChunkSink>>,
    ) -> std::io::Result<()> {
        state.is_delivering = true;
        while let Some(mut encoded) = state.slots.front_mut().and_then(Option::take) {
            state.slots.pop_front();
            state.delivered += 1;
            let under_way = state.under_way();
            drop(state);
            if under_way == self.most_chunks / 2 {
                self.has_room.notify_one();
            }
            let wants_copies = lock(output).push(&encoded)?;
            self.wants_copies.store(wants_copies, Ordering::Relaxed);
            state = lock(&self.state);
            // A run of zeros came without a buffer.
            if encoded.codec != Codec::Zero {
                encoded.job.data.clear();
                state.spare_data.push(encoded.job.data);
            }
            state.spare_frames.push(encoded.frame);
        }
        state.is_delivering = false;
        Ok(())
    }

    fn stop(&self, error: BuildError) {
        let mut state = lock(&self.state);
        state.failure.get_or_insert(error);
        state.jobs.clear();
        self.has_room.notify_one();
    }
}

/// Without it the reader would wait for ever for a worker that has panicked.
struct StopOnPanic<'q>(&'q Queue);

impl Drop for StopOnPanic<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.stop(stopped());
        }
    }
}

struct Output<'s, S> {
    sink: &'s mut S,
    before: Before,
    chunks: Vec<Chunk>,
}

impl<S: ChunkSink> Output<'_, S> {
    /// Returns [`ChunkSink::wants_copies`].
    fn push(&mut self, encoded: &Encoded) -> std::io::Result<bool> {
        let Encoded { job: Job { device_block, blocks, ref data }, codec, hash, is_compressed, ref frame } =
            *encoded;
        let frame = if is_compressed { frame } else { data };
        let frame_bytes = if codec == Codec::Zstd { frame.len() } else { data.len() };
        let frame_bytes = u32::try_from(frame_bytes).expect("a frame is no longer than its chunk");
        let end = |last: &Chunk| last.pack_offset + u64::from(last.frame_bytes);
        let pack_offset = self.chunks.last().map_or(self.before.pack_bytes, end);
        let chunk = Chunk { device_block, blocks, pack_offset, frame_bytes, codec, hash };
        self.sink.chunk(self.before.chunks + self.chunks.len() as u32, &chunk, frame, data)?;
        self.chunks.push(chunk);
        Ok(self.sink.wants_copies())
    }
}

fn encode(job: Job, mut frame: Vec<u8>, compressor: Option<&mut Compressor<'_>>) -> std::io::Result<Encoded> {
    if job.data.is_empty() {
        return Ok(Encoded {
            job,
            codec: Codec::Zero,
            hash: ChunkHash([0; 32]),
            is_compressed: false,
            frame,
        });
    }
    let hash = ChunkHash(*blake3::hash(&job.data).as_bytes());
    frame.clear();
    if let Some(compressor) = compressor {
        frame.reserve_exact(zstd::zstd_safe::compress_bound(job.data.len()));
        compressor.compress_to_buffer(&job.data, &mut frame)?;
    }
    let is_compressed = (1..job.data.len()).contains(&frame.len());
    Ok(Encoded { job, codec: Codec::Raw, hash, is_compressed, frame })
}

/// The error of `submit` after a worker has failed; `run` replaces it with the worker's own.
fn stopped() -> BuildError {
    BuildError::Sink(std::io::Error::other("stopped storing the layer's chunks after an earlier error"))
}

/// A panic ends the build anyway, when the scope of the workers ends.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
