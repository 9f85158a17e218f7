//! Conversions between the wire and the core for zones and round-trip times.

use std::sync::Arc;
use std::time::Duration;

use d7y_proto::scheduler as wire;
use d7y_scheduler_core::{Event, MAX_PROBE_TARGETS, PeerInfo, Zoning};
use d7y_types::{PeerId, is_zone_name};

pub(crate) fn located(peer: PeerId, location: wire::Location) -> Event {
    let label = |text: String| is_zone_name(&text).then(|| text.into());
    Event::Located { peer, zone: label(location.zone), rack: label(location.rack) }
}

/// Entries beyond the number that a scheduler asks for, and those with a malformed id, are ignored.
pub(crate) fn measured(peer: PeerId, said: wire::RoundTrips) -> Event {
    let entries = said.round_trips.into_iter().take(MAX_PROBE_TARGETS);
    let round_trips = entries
        .filter_map(|entry| {
            Some((PeerId::new(&entry.peer_id).ok()?, Duration::from_micros(entry.micros.into())))
        })
        .collect();
    Event::Measured { peer, round_trips }
}

pub(crate) fn measure(targets: &[Arc<PeerInfo>]) -> wire::Measure {
    let target =
        |peer: &Arc<PeerInfo>| wire::Target { peer_id: peer.id.to_string(), address: peer.address.clone() };
    wire::Measure { targets: targets.iter().map(target).collect() }
}

pub(crate) fn zoning(zoning: &Zoning) -> wire::Zoning {
    let Zoning { zone, near, importers, place, sources } = zoning.clone();
    wire::Zoning { zone: zone.to_string(), near, importers, place, sources }
}
