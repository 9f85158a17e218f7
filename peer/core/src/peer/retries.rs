//! A seed's retries of a layer whose registry fails.
//!
//! Plain pulls send one request per node, and a shared read sends one in all. The seed may spend the difference on failed reads.
//! After that a node tries, so a registry that refuses only the seed gets no more requests than plain pulls would send.

/// The seed's next step when the pause after a failed read has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    Read,
    /// Offer the lease to a node in place of this read.
    Offer,
    /// No peer waits for the layer at present.
    Postpone,
}

#[derive(Debug, Default)]
pub(crate) struct Retries {
    failures: u32,
    /// `None` where the engine does not count them, as for files.
    followers: Option<u32>,
    has_offered: bool,
}

impl Retries {
    pub fn note_failure(&mut self) {
        self.failures += 1;
    }

    pub fn note_followers(&mut self, followers: u32) {
        self.followers = Some(followers);
    }

    /// Records that nodes were offered the lease. The scheduler gives it to a node only once.
    pub fn note_offer(&mut self) {
        self.has_offered = true;
    }

    pub fn next(&self, is_leased: bool) -> Retry {
        match self.followers {
            Some(0) => Retry::Postpone,
            Some(followers) if is_leased && !self.has_offered && self.failures + 1 >= followers => {
                Retry::Offer
            }
            _ => Retry::Read,
        }
    }
}
