//! Named, supervised, awaited tasks: nothing in a daemon is spawned in any other way.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::shutdown::Shutdown;

/// How long dropped tasks may take to notice; only code that blocks its thread takes longer.
const ABORT_GRACE: Duration = Duration::from_secs(1);

type Name = Cow<'static, str>;
type Work = Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>>;

/// The future that starts a daemon.
///
/// It is boxed because rustc compiles an `async fn`, and everything that it awaits or spawns, in the crate that awaits
/// it. Without the box, each test crate that starts a daemon would compile the whole daemon again.
pub type Starting<'a, T> = Pin<Box<dyn Future<Output = anyhow::Result<T>> + Send + 'a>>;

/// What the end of a task means before the shutdown has begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnEnd {
    /// The daemon cannot go on without it: any end stops the daemon with a failure.
    Fatal,
    /// It may end when its work is done; an error or a panic is logged and the daemon goes on.
    Expected,
}

/// The fatal task that stopped the daemon.
#[derive(Debug, thiserror::Error)]
pub enum TaskFailure {
    #[error("the background task {name} ended unexpectedly")]
    Ended { name: Name },
    #[error("task {name} failed")]
    Failed { name: Name, source: anyhow::Error },
    #[error("task {name} panicked")]
    Panicked { name: Name },
}

/// Spawns and awaits a daemon's tasks; clones are the same set.
#[derive(derive_more::Debug, Clone)]
#[debug("Tasks({:?})", self.0.running.lock().values())]
pub struct Tasks(Arc<State>);

#[derive(Default)]
struct State {
    shutdown: Shutdown,
    tracker: TaskTracker,
    abort: CancellationToken,
    next_id: AtomicU64,
    running: Mutex<BTreeMap<u64, Name>>,
    failure: Mutex<Option<TaskFailure>>,
    flushes: Mutex<Vec<(Name, Work)>>,
}

tokio::task_local! {
    static NAME: Name;
}

/// Ends `work` when the token is cancelled.
pub fn until(token: CancellationToken, work: impl Future<Output = ()>) -> impl Future<Output = ()> {
    // Boxed, so that the wrappers do not copy a large future on the stack.
    token.run_until_cancelled_owned(Box::pin(work)).map(drop)
}

impl Tasks {
    pub fn new(shutdown: Shutdown) -> Self {
        Self(Arc::new(State { shutdown, ..State::default() }))
    }

    pub fn shutdown(&self) -> &Shutdown {
        &self.0.shutdown
    }

    /// Runs `future` under a name. It should end soon after [`Shutdown::stopping`]; if it does not, it is
    /// dropped at its next await.
    pub fn spawn<F, E>(&self, name: impl Into<Name>, on_end: OnEnd, future: F)
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<anyhow::Error>,
    {
        self.spawn_boxed(name.into(), on_end, Box::pin(future.err_into()));
    }

    /// Runs work that the daemon cannot go on without, until the daemon stops.
    pub fn supervise(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.run(name, OnEnd::Fatal, until(self.shutdown().stopping(), work));
    }

    /// Runs work that no caller waits for, until it ends or the daemon stops.
    pub fn background(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.run(name, OnEnd::Expected, until(self.shutdown().stopping(), work));
    }

    /// The same for work that runs to its end. It must end soon after the daemon begins to stop.
    pub fn detach(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.run(name, OnEnd::Expected, work);
    }

    /// [`Self::spawn`] for work that cannot fail.
    pub fn run(&self, name: &'static str, on_end: OnEnd, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name.into(), on_end, Box::pin(work.map(Ok)));
    }

    /// Not generic, so that tokio's task machinery is compiled once instead of once per call of [`Tasks::spawn`].
    fn spawn_boxed(&self, name: Name, on_end: OnEnd, work: Work) {
        let state = self.0.clone();
        let id = state.next_id.fetch_add(1, Ordering::Relaxed);
        state.running.lock().insert(id, name.clone());
        let work = NAME.scope(name.clone(), work);
        self.0.tracker.spawn(async move {
            let end = tokio::select! {
                end = AssertUnwindSafe(work).catch_unwind() => Some(end),
                () = state.abort.cancelled() => None,
            };
            state.running.lock().remove(&id);
            if let Some(end) = end {
                state.ended(name, on_end, end);
            }
        });
    }

    /// Runs `future` after every task has ended, in the order of registration: the last phase of the stop.
    pub fn on_flush<F>(&self, name: impl Into<Name>, future: F)
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        self.0.flushes.lock().push((name.into(), Box::pin(future)));
    }

    /// Serves until the shutdown begins, then drains, stops, flushes. The error is that of the fatal task
    /// that began it, if one did.
    pub async fn finish(&self) -> Result<(), TaskFailure> {
        let state = &self.0;
        state.shutdown.drain().await;
        state.tracker.close();
        let limit = state.shutdown.stop_timeout();
        if tokio::time::timeout(limit, state.tracker.wait()).await.is_err() {
            let names: Vec<_> = state.running.lock().values().cloned().collect();
            tracing::warn!(tasks = ?names, "the daemon is shutting down, and aborted background tasks that did not end within shutdown.stopTimeout");
            state.abort.cancel();
            let _ = tokio::time::timeout(ABORT_GRACE, state.tracker.wait()).await;
        }
        let flushes = std::mem::take(&mut *state.flushes.lock());
        for (name, flush) in flushes {
            match tokio::time::timeout(limit, flush).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::error!("the shutdown step {name} failed: {error:#}"),
                Err(_) => tracing::error!("the shutdown step {name} did not end within shutdown.stopTimeout"),
            }
        }
        state.failure.lock().take().map_or(Ok(()), Err)
    }
}

impl State {
    /// The outer error of `end` is a panic, which the panic hook has logged.
    fn ended(&self, name: Name, on_end: OnEnd, end: std::thread::Result<anyhow::Result<()>>) {
        let orderly = on_end == OnEnd::Expected || self.shutdown.has_begun();
        let failure = match end {
            Ok(Err(error)) if orderly => return tracing::warn!("task {name} failed: {error:#}"),
            _ if orderly => return,
            Ok(Ok(())) => TaskFailure::Ended { name: name.clone() },
            Ok(Err(source)) => TaskFailure::Failed { name: name.clone(), source },
            Err(_) => TaskFailure::Panicked { name: name.clone() },
        };
        self.failure.lock().get_or_insert(failure);
        self.shutdown.begin(format!("task {name} ended"));
    }
}

/// The name of the task that is being polled, for the panic log.
pub(crate) fn current_name() -> Option<String> {
    NAME.try_with(ToString::to_string).ok()
}
