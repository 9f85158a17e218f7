use std::sync::LazyLock;
use std::time::Instant;

use d7y_types::Moment;

/// The time by which the core decides.
pub fn now() -> Moment {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Moment::after_start(START.elapsed())
}
