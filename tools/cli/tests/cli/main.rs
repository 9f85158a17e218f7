//! The built `d7y`, as people call it.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod cluster;
mod containerd;
mod daemons;
mod doctor;
mod get;
mod image;
mod ingress;
mod installed;
mod mirror;
mod pipes;
mod preheat;
mod program;
mod reference;
mod reference_keys;
mod reference_pages;
mod resources;
mod units;
mod watch;
mod why;
