//! `print!`, `println!`, `eprint!` and `eprintln!` for the crates that import them with `#[macro_use]`. They replace those of `std`, which panic on a closed pipe.
//!
//! A command whose reader has gone, as `head` does, runs to its end: `d7y setup | head` must not stop halfway.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};
use std::sync::OnceLock;

/// The first failure to write standard output, other than a closed pipe.
static LOST_OUTPUT: OnceLock<io::Error> = OnceLock::new();

#[macro_export]
macro_rules! print {
    ($($text:tt)*) => { $crate::printing::to_stdout(format_args!($($text)*)) };
}

#[macro_export]
macro_rules! println {
    () => { $crate::print!("\n") };
    ($($text:tt)*) => { $crate::print!("{}\n", format_args!($($text)*)) };
}

#[macro_export]
macro_rules! eprint {
    ($($text:tt)*) => { $crate::printing::to_stderr(format_args!($($text)*)) };
}

#[macro_export]
macro_rules! eprintln {
    () => { $crate::eprint!("\n") };
    ($($text:tt)*) => { $crate::eprint!("{}\n", format_args!($($text)*)) };
}

pub fn to_stdout(text: Arguments<'_>) {
    if let Err(error) = io::stdout().write_fmt(text)
        && error.kind() != ErrorKind::BrokenPipe
    {
        let _ = LOST_OUTPUT.set(error);
    }
}

pub fn to_stderr(text: Arguments<'_>) {
    // There is no other place to report this failure.
    let _ = io::stderr().write_fmt(text);
}

/// Fails if output was lost, such as on a full disk.
pub fn check() -> anyhow::Result<()> {
    LOST_OUTPUT.get().map_or(Ok(()), |error| Err(anyhow::anyhow!("failed to write the output: {error}")))
}
