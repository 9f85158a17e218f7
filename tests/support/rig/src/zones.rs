//! Availability zones in a lab: a delay between machines of different zones.
//!
//! [`super::delay`] adds the delay, so TCP sees it from the handshake on.

use std::time::Duration;

use anyhow::Result;

use super::delay;
use super::host::Host;

/// The round-trip time between zones of one cloud region is 1 to 2 ms.
const BETWEEN_ZONES: Duration = Duration::from_micros(1500);

/// The machines that have a zone. All others, such as the registry, are not delayed.
pub struct Zones {
    count: usize,
    members: Vec<(Host, usize)>,
}

impl Zones {
    pub fn new(count: usize) -> Self {
        Self { count, members: Vec::new() }
    }

    /// Puts a machine into a zone, which is numbered from 0.
    ///
    /// # Errors
    /// The kernel has no TUN devices.
    pub fn place(&mut self, host: &Host, zone: usize) -> Result<()> {
        if self.count < 2 {
            return Ok(());
        }
        delay::prepare(host, BETWEEN_ZONES)?;
        for (other, _) in self.members.iter().filter(|(_, theirs)| *theirs != zone) {
            delay::apply_to(host, other.address)?;
            delay::apply_to(other, host.address)?;
        }
        self.members.push((host.clone(), zone));
        Ok(())
    }

    pub fn forget(&mut self, host: &Host) {
        self.members.retain(|(member, _)| member.address != host.address);
    }
}
