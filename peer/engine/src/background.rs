//! Supervised tasks that no caller waits for.

use std::convert::Infallible;

use d7y_chassis::DrainGuard;
use d7y_chassis::tasks::{OnEnd, Tasks};

/// Runs `work` until it ends or the peer stops.
pub fn spawn(tasks: &Tasks, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    let stopping = tasks.shutdown().stopping();
    // Boxed, so that the wrappers do not copy a large future on the stack.
    let work = Box::pin(work);
    finish(tasks, name, async move { stopping.run_until_cancelled(work).await.unwrap_or_default() });
}

/// Runs `work` to its end. It must end soon after the peer begins to stop.
pub fn finish(tasks: &Tasks, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    tasks.spawn(name, OnEnd::Expected, async move {
        work.await;
        Ok::<_, Infallible>(())
    });
}

/// Delays the peer's stop for an origin read that began before it, because the next process cannot use a part of such a read.
pub fn delay_stop(tasks: &Tasks) -> Option<DrainGuard> {
    let shutdown = tasks.shutdown();
    (!shutdown.has_begun()).then(|| shutdown.drain_guard())
}
