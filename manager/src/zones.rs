//! The zones of a cluster, from its peers' last heartbeats.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use d7y_proto::observe::{Peer, Traffic};
use schemars::JsonSchema;
use serde::Serialize;

/// Peers name their own zones, so there could be as many as there are peers.
const MAX_ZONES: usize = 64;

/// Totals of the connected peers of one zone.
#[derive(Debug, Clone, Default, PartialEq, Serialize, JsonSchema)]
pub(crate) struct Zone {
    /// The peers' `topology.zone`, or `measured-N` for peers that were grouped by round-trip time.
    name: String,
    peers: u64,
    /// Counted since each peer started.
    traffic: Traffic,
    per_second: Traffic,
}

/// The zones with the most peers first. Peers without a zone are left out.
pub(crate) fn zones_of<'a>(peers: impl Iterator<Item = &'a Peer>) -> Vec<Zone> {
    let mut by_name: BTreeMap<&str, Zone> = BTreeMap::new();
    for peer in peers.filter(|peer| !peer.zone.is_empty()) {
        let zone = by_name.entry(&peer.zone).or_default();
        zone.peers += 1;
        let traffic = peer.vitals.as_ref().and_then(|vitals| vitals.traffic);
        zone.traffic = zone.traffic.plus(traffic.unwrap_or_default());
        zone.per_second = zone.per_second.plus(peer.per_second.unwrap_or_default());
    }
    let mut zones: Vec<_> =
        by_name.into_iter().map(|(name, zone)| Zone { name: name.into(), ..zone }).collect();
    zones.sort_by_key(|zone| Reverse(zone.peers));
    zones.truncate(MAX_ZONES);
    zones
}

#[cfg(test)]
mod tests {
    use d7y_proto::observe::Vitals;

    use super::*;

    #[test]
    fn peers_are_summed_by_zone() {
        let peers = [("a", 1), ("b", 2), ("b", 4), ("", 8)].map(|(zone, cross_zone_bytes)| {
            let traffic = Some(Traffic { cross_zone_bytes, ..Traffic::default() });
            Peer {
                zone: zone.into(),
                vitals: Some(Vitals { traffic, ..Vitals::default() }),
                ..Peer::default()
            }
        });
        let zones = zones_of(peers.iter());
        let seen: Vec<_> =
            zones.iter().map(|zone| (&*zone.name, zone.peers, zone.traffic.cross_zone_bytes)).collect();
        assert_eq!(seen, [("b", 2, 6), ("a", 1, 1)]);
    }
}
