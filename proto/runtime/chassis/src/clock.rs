//! The process's monotonic clock. Cores have none, and take its time as an argument.

use std::sync::LazyLock;
use std::time::Instant;

use d7y_types::Moment;

pub fn now() -> Moment {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Moment::after_start(START.elapsed())
}
