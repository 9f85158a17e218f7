//! The limits of a cloud's network.

use std::fmt;
use std::time::Duration;

use crate::rig::host::Link;

/// Bytes per second of one connection to an object store.
const ORIGIN_CONNECTION: u32 = 90_000_000;
/// Bytes per second of one flow between hosts. EC2 allows 5 Gbit/s, including packet headers.
const FLOW: u32 = 600_000_000;
const LINK_MBIT: u32 = 25_000;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    slowdown: u32,
    first_byte: Duration,
}

impl Limits {
    /// The cloud's rates divided by `slowdown`, with the origin's delay before each response.
    pub fn slowed(slowdown: u32, first_byte: Duration) -> Self {
        Self { slowdown, first_byte }
    }

    /// In bytes per second.
    pub fn origin_connection(self) -> u32 {
        ORIGIN_CONNECTION / self.slowdown
    }

    /// In bytes per second.
    pub fn flow(self) -> u32 {
        FLOW / self.slowdown
    }

    pub fn link(self) -> Link {
        Link(Some(LINK_MBIT / self.slowdown))
    }

    /// In bytes per second.
    pub fn link_rate(self) -> f64 {
        f64::from(LINK_MBIT / self.slowdown) * 1e6 / 8.0
    }

    pub fn first_byte(self) -> Duration {
        self.first_byte
    }
}

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "An origin connection carries {:.1} MB/s, a flow between peers {:.1} MB/s, and a link {:.0} MB/s. The origin responds after {} ms.",
            f64::from(self.origin_connection()) / 1e6,
            f64::from(self.flow()) / 1e6,
            self.link_rate() / 1e6,
            self.first_byte.as_millis(),
        )
    }
}
