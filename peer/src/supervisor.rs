//! Spawns the peer's tasks. A task that ends before the shutdown stops the peer.

use std::convert::Infallible;

use d7y_chassis::tasks::{OnEnd, Tasks};

/// Runs work that ends when a stop begins: from then on this peer is no longer anybody's parent or seed.
pub fn supervise_until_closing(
    tasks: &Tasks,
    name: &'static str,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let closing = tasks.shutdown().closing();
    run(tasks, name, async move { closing.run_until_cancelled(work).await.unwrap_or_default() });
}

pub fn supervise(tasks: &Tasks, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    let stopping = tasks.shutdown().stopping();
    run(tasks, name, async move { stopping.run_until_cancelled(work).await.unwrap_or_default() });
}

/// Runs work that ends by itself once it is told to stop.
pub fn run(tasks: &Tasks, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    tasks.spawn(name, OnEnd::Fatal, async move {
        work.await;
        Ok::<_, Infallible>(())
    });
}
