//! The conversion of a scheduler's assignment into the peer core's plan.

use d7y_peer_core::{Lease, Parent, Plan, Zoning};
use d7y_proto::scheduler::Assignment;

/// The memory of a plan that waits for the fetch loop. A scheduler names fewer than 50 addresses of at most 259 bytes.
const MAX_PLAN_BYTES: usize = 16 << 10;
/// The memory of an address besides its text.
const ADDRESS_BYTES: usize = 40;

/// Thousands of plans can be queued, and in a gossip cluster any peer may be the scheduler that sends them.
pub(super) fn is_oversized(assignment: &Assignment) -> bool {
    let Assignment { parents, ingester, former_ingester, fallback, zoning, .. } = assignment;
    let parents = parents.iter().chain(ingester).chain(former_ingester).chain(fallback);
    let of_zone = zoning.iter().flat_map(|zoning| {
        zoning.near.iter().chain(&zoning.importers).chain(&zoning.sources).chain([&zoning.zone])
    });
    let texts = parents.map(|parent| &parent.address).chain(of_zone);
    texts.map(|text| ADDRESS_BYTES + text.len()).sum::<usize>() > MAX_PLAN_BYTES
}

/// The ingester first: while it reads the layer it is the only one that has anything.
pub(super) fn plan_of(assignment: Assignment, me: &str) -> Plan {
    let mut plan = Plan { ingest: assignment.ingest_yourself, leased: true, ..Plan::default() };
    plan.has_table = !plan.ingest && assignment.ingester.is_none() && !assignment.parents.is_empty();
    let fallback = assignment.fallback.as_ref().map(|parent| parent.peer_id.as_str());
    if fallback == Some(me) {
        plan.lease = Lease::Myself;
    }
    plan.former = match &assignment.former_ingester {
        None => Lease::Nobody,
        Some(former) if former.peer_id == me => Lease::Myself,
        Some(former) => Lease::Other(parent_of(former)),
    };
    let named = assignment.ingester.iter().chain(&assignment.parents).chain(&assignment.fallback);
    for named in named.filter(|parent| parent.peer_id != me) {
        let parent = parent_of(named);
        if fallback == Some(named.peer_id.as_str()) {
            plan.lease = Lease::Other(parent.clone());
        }
        if !plan.ask.iter().any(|known| known.address == parent.address) {
            plan.ask.push(parent);
        }
    }
    plan.zoning = assignment.zoning.map(|zoning| Box::new(zoning_of(*zoning)));
    plan
}

fn zoning_of(zoning: d7y_proto::scheduler::Zoning) -> Zoning {
    let addresses = |addresses: Vec<String>| addresses.into_iter().map(Into::into).collect();
    Zoning {
        zone: zoning.zone.into(),
        near: addresses(zoning.near),
        importers: addresses(zoning.importers),
        place: zoning.place,
        sources: addresses(zoning.sources),
    }
}

fn parent_of(named: &d7y_proto::scheduler::Parent) -> Parent {
    Parent { address: named.address.as_str().into(), seed: named.role() == d7y_proto::scheduler::Role::Seed }
}

#[cfg(test)]
mod tests {
    use d7y_proto::scheduler;

    use super::*;

    #[test]
    fn assignments_are_bounded_in_bytes() {
        for (addresses, bytes, expected) in [(25, 259, false), (1, 1 << 20, true), (1000, 0, true)] {
            let near = vec!["a".repeat(bytes); addresses];
            let parent =
                |address: &String| scheduler::Parent { address: address.clone(), ..Default::default() };
            let parents = near.iter().map(parent).collect();
            let zoning = Some(Box::new(scheduler::Zoning { near, ..Default::default() }));
            let assignment = Assignment { parents, zoning, ..Default::default() };
            assert_eq!(is_oversized(&assignment), expected, "{addresses} addresses of {bytes} bytes");
        }
    }
}
