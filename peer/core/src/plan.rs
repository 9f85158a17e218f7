use std::sync::Arc;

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
    /// The parents of the task, best first.
    pub ask: Vec<Parent>,
    /// The number of those parents that rank before this seed for reading the origin, when no scheduler chooses the reader.
    pub outranked_by: usize,
    /// A seed that is not among them: a second opinion, when they say that the origin refuses or is wrong.
    pub spare: Option<Parent>,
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
