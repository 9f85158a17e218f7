//! Runs the copies of `d7y get` on threads, so that several files are copied at once.

use std::fs::File;
use std::io::{self, Read};
use std::sync::LazyLock;

use tokio::sync::Semaphore;

/// A copy proceeds in steps of this size. Between two steps, the command can be ended and can delete its drafts.
pub const STEP_BYTES: u64 = 16 << 20;

static CORES: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from)));

/// Runs one step of a copy, as soon as a core is free.
pub async fn step<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let _core = CORES.acquire().await;
    tokio::task::spawn_blocking(work).await?
}

/// Copies from the position of one file to that of the other, inside the kernel if it can. Blocks.
pub fn exactly(from: &File, mut to: &File, bytes: u64) -> io::Result<()> {
    let copied = io::copy(&mut from.take(bytes), &mut to)?;
    if copied < bytes { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
}
