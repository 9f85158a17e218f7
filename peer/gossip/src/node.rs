//! The name of a member in the protocol.

use std::net::{IpAddr, SocketAddr};

use d7y_types::rendezvous::mix;

/// A member's address, ordered by its hash. The live members that come first run a scheduler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RankedAddress {
    rank: u64,
    socket: SocketAddr,
}

impl RankedAddress {
    /// The hash is part of the protocol: members of different versions must choose the same schedulers.
    pub fn new(socket: SocketAddr) -> Self {
        let socket = SocketAddr::new(socket.ip().to_canonical(), socket.port());
        let bits = match socket.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
            IpAddr::V6(ip) => ip.to_bits(),
        };
        let rank = mix(mix(mix((bits >> 64) as u64) ^ bits as u64) ^ u64::from(socket.port()));
        Self { rank, socket }
    }

    pub fn socket(self) -> SocketAddr {
        self.socket
    }
}

/// One life of a member. SWIM never revives a dead member, so a member that restarts or was wrongly declared dead returns with a
/// higher generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NodeId {
    pub address: RankedAddress,
    pub generation: u64,
}

impl foca::Identity for NodeId {
    type Addr = RankedAddress;

    fn renew(&self) -> Option<Self> {
        Some(Self { generation: self.generation.checked_add(1)?, ..*self })
    }

    fn addr(&self) -> RankedAddress {
        self.address
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        self.generation > other.generation
    }
}

/// What one member knows about another.
pub(crate) type MemberRecord = foca::Member<NodeId>;

/// A suspected member counts as alive.
pub(crate) fn is_alive(record: &MemberRecord) -> bool {
    record.state() != foca::State::Down
}
