use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use d7y_manager_db::Timestamp;
use tokio::time::Instant;

/// What time it is, twice: as people have it, and as decisions do.
///
/// The wall's clock is set, jumps, and stands wrong for hours; it goes into rows for people to read. Who is silent, whose
/// lease or job is over, and what is old, is decided by [`Clock::steady`], which only goes forward, as fast as time does.
/// That is the database's clock, the same for all replicas.
#[derive(Clone)]
pub struct Clock {
    wall: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    base: Timestamp,
    started: Instant,
    /// The database's clock at `started`.
    shared_base: Arc<AtomicI64>,
}

impl Clock {
    pub fn system() -> Self {
        Self::of(Timestamp::now)
    }

    /// With another clock on the wall.
    pub fn of(wall: impl Fn() -> Timestamp + Send + Sync + 'static) -> Self {
        let base = wall();
        Self { wall: Arc::new(wall), base, started: Instant::now(), shared_base: Arc::new(base.0.into()) }
    }

    pub(crate) fn wall(&self) -> Timestamp {
        (self.wall)()
    }

    /// Where the wall's clock was at the start, and what has passed since.
    pub(crate) fn unset_wall(&self) -> Timestamp {
        self.base.plus(self.started.elapsed())
    }

    pub(crate) fn steady(&self) -> Timestamp {
        Timestamp(self.shared_base.load(Ordering::Relaxed)).plus(self.started.elapsed())
    }

    /// Goes on from what the database's clock says; before anything is decided.
    pub(crate) fn join(&self, shared: Timestamp) {
        self.shared_base.store(shared.minus(self.started.elapsed()).0, Ordering::Relaxed);
    }

    /// The same later, when it is further than this one.
    pub(crate) fn catch_up(&self, shared: Timestamp) {
        self.shared_base.fetch_max(shared.minus(self.started.elapsed()).0, Ordering::Relaxed);
    }

    /// A steady time as the wall's clock has it now.
    pub(crate) fn on_the_wall(&self, steady: Timestamp) -> Timestamp {
        let ago = self.steady().0.saturating_sub(steady.0);
        self.wall().minus(Duration::from_millis(u64::try_from(ago).unwrap_or(0)))
    }
}
