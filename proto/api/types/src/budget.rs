//! The budget that a cluster has at an origin host, and the words in which its peers share it.

use std::num::NonZeroU64;
use std::ops::{Index, IndexMut};

/// containerd downloads this many layers of an image at once.
pub const PLAIN_DOWNLOADS: usize = 3;
/// In the place of a host, this gives each `registry/repository[@manifest]` a budget of its own. It covers only blobs that a registry serves itself.
pub const EACH_REPOSITORY: &str = "*/*";

/// The most that all peers of a cluster together ask of one host; nothing for no limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OriginBudget {
    /// In lower case, with the port where it is not the scheme's own.
    pub host: String,
    pub requests_per_second: Option<NonZeroU64>,
    pub bytes_per_second: Option<NonZeroU64>,
    /// Downloads at a time.
    pub connections: Option<NonZeroU64>,
}

impl OriginBudget {
    /// The downloads of a plain pull, for one repository or for [`EACH_REPOSITORY`].
    pub fn of_plain_pull(repository: &str) -> Self {
        let connections = NonZeroU64::new(PLAIN_DOWNLOADS as u64);
        Self { host: repository.to_owned(), requests_per_second: None, bytes_per_second: None, connections }
    }

    /// True if this name of a budget is no host.
    pub fn is_of_repository(name: &str) -> bool {
        name.contains('/')
    }
}

/// The things that a budget is spent on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Expense {
    /// A short request: a head, a token, a range that a container may wait for.
    Request,
    /// A request for a blob or a file, and one of the connections until it has ended.
    #[default]
    Download,
    /// A byte that has been received.
    Byte,
}

impl Expense {
    pub const ALL: [Self; 3] = [Self::Request, Self::Download, Self::Byte];
}

/// A number of each [`Expense`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Expenses(pub [u64; 3]);

impl Index<Expense> for Expenses {
    type Output = u64;

    fn index(&self, expense: Expense) -> &u64 {
        &self.0[expense as usize]
    }
}

impl IndexMut<Expense> for Expenses {
    fn index_mut(&mut self, expense: Expense) -> &mut u64 {
        &mut self.0[expense as usize]
    }
}

/// The state of one peer at one host. Each replaces the one before.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BudgetDemand {
    /// All that it has heard to be granted, ever.
    pub taken: Expenses,
    /// Beyond that.
    pub waiting: Expenses,
    /// Its downloads under way.
    pub connections: u64,
}
