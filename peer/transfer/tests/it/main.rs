//! One suite over loopback and over wires in memory: a fake provider, and clients and servers that misbehave.

#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod compression;
mod credit;
mod drain;
mod fake;
mod fetch;
mod hostile;
mod joins;
mod open;
mod pool;
mod raw;
mod wires;
