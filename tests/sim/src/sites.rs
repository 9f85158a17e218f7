//! The zones and racks of a simulated cluster, and what its peers know of them.

use std::sync::Arc;
use std::time::Duration;

use d7y_types::rendezvous::mix;

/// A round trip between two zones takes this much longer than one within a zone.
const BETWEEN_ZONES: Duration = Duration::from_millis(1);
/// The most that load adds to a probe's round trip. It does so to one in four.
const PROBE_NOISE: Duration = Duration::from_millis(5);

/// Peers are dealt to the zones in turn, seeds first, and to the racks of each zone in the same way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sites {
    pub zones: usize,
    /// Per zone. With one rack, peers have no rack label.
    pub racks: usize,
    pub labels: Labels,
}

/// What peers tell the scheduler about their location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Labels {
    /// Nothing, like a version without zones.
    Unsupported,
    All,
    /// They answer probes.
    None,
    /// Every other peer of a zone has labels.
    Half,
    /// All have labels, but every fourth peer of a zone is of a version without zones.
    Upgrading,
}

/// A peer's zone and rack labels.
pub(crate) type Location = (Option<Arc<str>>, Option<Arc<str>>);

impl Sites {
    pub const FLAT: Self = Self { zones: 1, racks: 1, labels: Labels::Unsupported };

    pub(crate) fn zone(self, peer: usize) -> usize {
        peer % self.zones
    }

    /// Unique in the cluster.
    pub(crate) fn rack(self, peer: usize) -> usize {
        peer % (self.zones * self.racks)
    }

    /// Returns nothing for a peer of a version without zones.
    pub(crate) fn location(self, peer: usize) -> Option<Location> {
        let is_labelled = match (self.labels, peer / self.zones) {
            (Labels::Unsupported, _) => return None,
            (Labels::Upgrading, number) if number % 4 == 3 => return None,
            (Labels::All | Labels::Upgrading, _) => true,
            (Labels::None, _) => false,
            (Labels::Half, number) => number % 2 == 0,
        };
        let zone = is_labelled.then(|| format!("zone-{}", self.zone(peer)).into());
        Some((zone, (is_labelled && self.racks > 1).then(|| format!("rack-{}", self.rack(peer)).into())))
    }

    /// The time that the distance between two peers adds to a round trip.
    pub(crate) fn detour(self, one: usize, other: usize) -> Duration {
        if self.zone(one) == self.zone(other) { Duration::ZERO } else { BETWEEN_ZONES }
    }
}

/// The time that load adds to the probe with this number.
pub(crate) fn probe_noise(number: u64) -> Duration {
    let draw = mix(number);
    if draw.is_multiple_of(4) { PROBE_NOISE * (draw >> 54) as u32 / 1024 } else { Duration::ZERO }
}
