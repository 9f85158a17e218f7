//! Between the wire and the core: parsed once, here.

use d7y_identity::Caller;
use d7y_proto::scheduler as wire;
use d7y_scheduler_core::{Assignment, Event, Grievance, HoldState, IndexState, Lease, PeerInfo};
use d7y_types::{AddressError, PeerId, PeerIdError, Role, Sha256Digest, advertised};

use crate::topology;

/// A message that breaks the contract.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WireError {
    #[error("{field} has {length} bytes; a SHA-256 digest has 32")]
    Digest { field: &'static str, length: usize },
    #[error("the peer announced an invalid peerId")]
    PeerId(#[from] PeerIdError),
    #[error("the peer announced a role that is neither node nor seed")]
    Role,
    #[error("the peer announced an invalid address")]
    Address(#[from] AddressError),
    #[error("the peer reported the unknown state {0} for a cached layer or file")]
    State(i32),
    #[error("the peer announced itself twice on one connection")]
    SecondAnnounce,
}

pub(crate) fn announce(announce: wire::Announce, caller: &Caller) -> Result<PeerInfo, WireError> {
    let remote = caller.address.map(|address| address.ip());
    let role = match announce.role() {
        wire::Role::Node => Role::Node,
        wire::Role::Seed => Role::Seed,
        wire::Role::Unspecified => return Err(WireError::Role),
    };
    let id = PeerId::new(&announce.peer_id)?;
    Ok(PeerInfo {
        is_certified: caller.name() == Some(id.as_str()),
        id,
        role,
        address: advertised(&announce.address, remote)?,
        host: remote.map(|host| host.to_canonical()),
    })
}

/// The event that a message after the announcement stands for; none for messages of a newer contract.
pub(crate) fn event(peer: &PeerId, message: wire::PeerMessage) -> Result<Option<Event>, WireError> {
    use wire::peer_message::Message;
    let peer = peer.clone();
    Ok(Some(match message.message {
        // What peers say of preheats and budgets, and for people, is not the core's.
        None
        | Some(
            Message::PreheatProgress(_)
            | Message::Answer(_)
            | Message::BudgetDemand(_)
            | Message::Report(_)
            | Message::GetHolders(_)
            | Message::RelayedComplaint(_),
        ) => {
            return Ok(None);
        }
        Some(Message::Announce(_)) => return Err(WireError::SecondAnnounce),
        Some(Message::Open(open)) => Event::TaskOpened { peer, task: digest("OpenTask.task", &open.task)? },
        Some(Message::Close(close)) => {
            Event::TaskClosed { peer, task: digest("CloseTask.task", &close.task)? }
        }
        Some(Message::Inventory(inventory)) => {
            let task = digest("Inventory.task", &inventory.task)?;
            Event::Inventory { peer, task, state: hold_state(inventory.state)? }
        }
        Some(Message::Complaint(complaint)) => {
            let task = digest("Complaint.task", &complaint.task)?;
            let grievance = grievance(complaint.kind());
            Event::Complained { peer, task, address: complaint.address, grievance }
        }
        Some(Message::RoundTrips(said)) => topology::measured(peer, said),
        Some(Message::LeaseOffer(offer)) => {
            Event::LeaseOffered { peer, task: digest("LeaseOffer.task", &offer.task)?, drips: offer.drips }
        }
        Some(Message::PublishTrace(trace)) => {
            let image = digest("PublishTrace.image", &trace.image)?;
            Event::TracePublished { peer, image, body: trace.body.into() }
        }
        Some(Message::GetTrace(wanted)) => {
            Event::TraceWanted { peer, image: digest("GetTrace.image", &wanted.image)? }
        }
        Some(Message::Heartbeat(heartbeat) | Message::SecondaryHeartbeat(heartbeat)) => {
            Event::Uploaded { peer, bytes_total: heartbeat.upload_bytes_total }
        }
    }))
}

pub(crate) fn grievance(kind: wire::complaint::Kind) -> Grievance {
    match kind {
        wire::complaint::Kind::Unspecified => Grievance::GivesNothing,
        wire::complaint::Kind::Denies => Grievance::Denies,
        wire::complaint::Kind::Lacks => Grievance::Lacks,
        wire::complaint::Kind::Disowns => Grievance::Disowns,
        wire::complaint::Kind::Incomplete => Grievance::Incomplete,
        wire::complaint::Kind::Lies => Grievance::Lies,
    }
}

pub(crate) fn digest(field: &'static str, raw: &[u8]) -> Result<Sha256Digest, WireError> {
    raw.try_into().map(Sha256Digest).map_err(|_| WireError::Digest { field, length: raw.len() })
}

fn hold_state(state: i32) -> Result<HoldState, WireError> {
    use wire::inventory::State;
    match State::try_from(state) {
        Ok(State::None) => Ok(HoldState::None),
        Ok(State::Partial) => Ok(HoldState::Partial),
        Ok(State::Complete) => Ok(HoldState::Complete),
        Ok(State::Ingesting) => Ok(HoldState::Ingesting),
        Ok(State::Failed) => Ok(HoldState::Failed),
        Ok(State::Unspecified) | Err(_) => Err(WireError::State(state)),
    }
}

pub(crate) fn assignment(assignment: &Assignment) -> wire::Assignment {
    let holder = match &assignment.lease {
        Lease::Yourself(peer) | Lease::Peer(peer) => Some(parent(peer)),
        Lease::Unneeded | Lease::Nobody => None,
    };
    let (ingester, fallback) = match assignment.index {
        IndexState::Absent => (holder, None),
        IndexState::Known => (None, holder),
    };
    let ingest_yourself = ingester.is_some() && matches!(assignment.lease, Lease::Yourself(_));
    wire::Assignment {
        task: assignment.task.0.to_vec(),
        parents: assignment.parents.iter().map(|peer| parent(peer)).collect(),
        ingester,
        ingest_yourself,
        fallback,
        former_ingester: assignment.former.as_deref().map(parent),
        zoning: assignment.zoning.as_ref().map(|zoning| Box::new(topology::zoning(zoning))),
    }
}

pub(crate) fn parent(peer: &PeerInfo) -> wire::Parent {
    let role = match peer.role {
        Role::Node => wire::Role::Node,
        Role::Seed => wire::Role::Seed,
    };
    wire::Parent { peer_id: peer.id.to_string(), address: peer.address.clone(), role: role.into() }
}
