//! Runs the copies of `d7y get` on threads, so that several files are copied at once.

use std::fs::File;
use std::io::{self, Read};
use std::sync::LazyLock;

use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

/// A copy proceeds in steps of this size. Between two steps, the command can be ended and can delete its drafts.
pub const STEP_BYTES: u64 = 16 << 20;

static CORES: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from)));

/// Runs one step of a copy, as soon as a core is free. A task holds the core, so that a caller that stops polling blocks no other step.
pub async fn step<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let step = tokio::spawn(async move {
        let _core = CORES.acquire().await;
        tokio::task::spawn_blocking(work).await?
    });
    AbortOnDropHandle::new(step).await?
}

/// Copies from the position of one file to that of the other, inside the kernel if it can. Blocks.
pub fn exactly(from: &File, mut to: &File, bytes: u64) -> io::Result<()> {
    let copied = io::copy(&mut from.take(bytes), &mut to)?;
    if copied < bytes { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    /// Ranges are read ahead like this while an earlier one is written.
    #[tokio::test]
    async fn steps_that_are_not_polled_block_no_other() {
        let mut ahead: Vec<_> = (0..=CORES.available_permits()).map(|_| Box::pin(step(|| Ok(())))).collect();
        ahead.iter_mut().for_each(|step| drop(step.now_or_never()));
        let next = tokio::time::timeout(Duration::from_secs(60), step(|| Ok(7))).await;
        assert_eq!(next.unwrap().unwrap(), 7);
    }
}
