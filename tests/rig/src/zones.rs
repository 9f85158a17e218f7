//! Availability zones in a lab: a delay between machines of different zones, and a count of the bytes that cross.
//!
//! [`super::delay`] adds the delay, so TCP sees it from the handshake on. The bytes are counted by one iptables rule for each
//! sender on each machine, so the count does not depend on d7y's metrics.

use std::time::Duration;

use anyhow::{Context, Result};

use super::command::{output, run};
use super::delay;
use super::host::Host;

/// The round-trip time between zones of one cloud region is 1 to 2 ms.
const BETWEEN_ZONES: Duration = Duration::from_micros(1500);

/// The machines that have a zone. All others, such as the registry, are neither delayed nor counted.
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
    /// iptables is not installed, or the kernel has no TUN devices.
    pub fn place(&mut self, host: &Host, zone: usize) -> Result<()> {
        if self.count < 2 {
            return Ok(());
        }
        delay::prepare(host, BETWEEN_ZONES)?;
        for (other, _) in self.members.iter().filter(|(_, theirs)| *theirs != zone) {
            for (one, far) in [(host, other.address), (other, host.address)] {
                delay::apply_to(one, far)?;
                run(one.command("iptables").args(["-w", "-A", "INPUT", "-s", &far.to_string()]))?;
            }
        }
        self.members.push((host.clone(), zone));
        Ok(())
    }

    pub fn forget(&mut self, host: &Host) {
        self.members.retain(|(member, _)| member.address != host.address);
    }

    /// The bytes of IP packets that each zone's machines have received from other zones so far.
    ///
    /// # Errors
    /// iptables fails.
    pub fn entered(&self) -> Result<Vec<u64>> {
        let mut bytes = vec![0; self.count];
        for (host, zone) in &self.members {
            let listing = output(host.command("iptables").args(["-w", "-nvxL", "INPUT"]))?;
            bytes[*zone] += counted(&listing).with_context(|| format!("iptables printed {listing:?}"))?;
        }
        Ok(bytes)
    }
}

/// Sums the second column, below the chain's title and the headings.
fn counted(listing: &str) -> Option<u64> {
    listing.lines().skip(2).map(|rule| rule.split_whitespace().nth(1)?.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_counters_are_summed() {
        let head =
            "Chain INPUT (policy ACCEPT 9 packets, 900 bytes)\n pkts bytes target prot opt in out source\n";
        let rules = "  2  120   0 -- * * 10.1.1.5\n 70 4000   0 -- * * 10.1.1.6\n";
        assert_eq!(counted(head), Some(0));
        assert_eq!(counted(&format!("{head}{rules}")), Some(4120));
        assert_eq!(counted(&format!("{head} 2 12K\n")), None);
    }
}
