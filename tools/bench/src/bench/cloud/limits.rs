//! The limits of a cloud's network.

use std::fmt;
use std::time::Duration;

use d7y_rig::host::Link;

/// Bytes per second of one connection to an object store.
const ORIGIN_CONNECTION: u32 = 90_000_000;
/// Bytes per second of one flow between hosts. EC2 allows 5 Gbit/s, including packet headers.
const FLOW: u32 = 600_000_000;
const LINK_MBIT: u32 = 25_000;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    origin_connection: u32,
    flow: u32,
    link_mbit: u32,
    first_byte: Duration,
}

impl Limits {
    /// The cloud's rates divided by `slowdown`, with the origin's delay before each response.
    pub fn slowed(slowdown: u32, first_byte: Duration) -> Self {
        let (origin_connection, flow) = (ORIGIN_CONNECTION / slowdown, FLOW / slowdown);
        Self { origin_connection, flow, link_mbit: LINK_MBIT / slowdown, first_byte }
    }

    /// Links of this many Mbit/s, which one connection can fill.
    pub fn of_link(link_mbit: u32, first_byte: Duration) -> Self {
        Self { origin_connection: u32::MAX, flow: u32::MAX, link_mbit, first_byte }
    }

    /// In bytes per second.
    pub fn origin_connection(self) -> u32 {
        self.origin_connection
    }

    /// In bytes per second.
    pub fn flow(self) -> u32 {
        self.flow
    }

    pub fn link(self) -> Link {
        Link(Some(self.link_mbit))
    }

    /// In bytes per second.
    pub fn link_rate(self) -> f64 {
        f64::from(self.link_mbit) * 1e6 / 8.0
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
