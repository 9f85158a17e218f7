use std::sync::Arc;

/// A parent, as numbered by the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ParentId(pub u32);

/// A peer to fetch from.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Parent {
    /// `host:port`; a name is looked up when it is dialled.
    pub address: Arc<str>,
    pub seed: bool,
}

/// The known parents of a task and the peer that may read its origin, from the scheduler or by rendezvous.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// This peer is to read the origin.
    pub ingest: bool,
    /// A scheduler decides who is.
    pub leased: bool,
    /// The peer that is to go back to source for pieces that no peer holds.
    pub lease: Lease,
    /// The peer that has handed the lease of a task without a table over, and reads no more.
    pub former: Lease,
    /// The scheduler names parents that have the table.
    pub has_table: bool,
    /// The parents of the task, best first.
    pub ask: Vec<Parent>,
    /// The number of those parents that rank before this seed for reading the origin, when no scheduler chooses the reader.
    pub outranked_by: usize,
    /// A seed that is not among them: a second opinion, when they say that the origin refuses or is wrong.
    pub spare: Option<Parent>,
    /// Present when the scheduler knows several zones, and this peer's among them.
    pub zoning: Option<Box<Zoning>>,
}

/// This peer's zone, and its part in bringing a task there. Peers are named by their addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Zoning {
    pub zone: Arc<str>,
    /// The parents and seeds that are in this zone. All others are far.
    pub near: Vec<Arc<str>>,
    /// The peers that each fetch one share of the pieces from other zones. Empty unless this peer is one of them.
    pub importers: Vec<Arc<str>>,
    /// This peer's index in `importers`.
    pub place: u32,
    /// The far parents from which it fetches its share. Other far parents are a reserve.
    pub sources: Vec<Arc<str>>,
}

/// A holder of an origin lease.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Lease {
    /// Nobody: some peer holds the task whole, or there is no scheduler to say so.
    #[default]
    Nobody,
    Myself,
    Other(Parent),
}

impl Plan {
    pub fn before_me(&self) -> &[Parent] {
        &self.ask[..self.outranked_by.min(self.ask.len())]
    }
}
