//! Passes messages for the user to the program, which decides where they go.

use std::fmt::Arguments;
use std::sync::OnceLock;

static SHOW: OnceLock<fn(Arguments<'_>)> = OnceLock::new();

/// Sets the function that gets each line. Without one, the lines are dropped.
pub fn on_notice(show: fn(Arguments<'_>)) {
    SHOW.get_or_init(|| show);
}

pub fn show(line: Arguments<'_>) {
    if let Some(show) = SHOW.get() {
        show(line);
    }
}

macro_rules! notice {
    ($($text:tt)*) => { $crate::notices::show(format_args!($($text)*)) };
}
