//! Ways into the parsers of what peers and managers send.

use std::net::Ipv4Addr;
use std::time::Duration;

use d7y_identity::Caller;
use d7y_proto::scheduler::{PeerMessage, PreheatRequest, peer_message};
use d7y_types::PeerId;

use crate::convert;
use crate::preheats::{Preheats, Wanted};

/// A message of a peer's session.
pub fn peer_message(message: PeerMessage) {
    if let Some(peer_message::Message::Announce(announce)) = message.message {
        let _ = convert::announce(announce, &Caller::unknown(Some((Ipv4Addr::LOCALHOST, 1).into())));
    } else if let Ok(peer) = PeerId::new("node") {
        let _ = convert::event(&peer, message);
    }
}

/// A manager's order, and the same order again.
pub fn preheat(request: PreheatRequest) {
    let mut preheats = Preheats::default();
    for time in [Duration::ZERO, Duration::from_secs(1)] {
        let Ok(wanted) = Wanted::parse(request.clone()) else { return };
        assert!(preheats.want(wanted.order, wanted.peers, time).is_ok());
    }
}
