/// Who is waiting for a piece. A lower lane is served when no higher one has anything to ask for; a preheat is besides let
/// through now and then, or it would never end on a node whose containers never rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// A process is blocked in a read.
    Demand = 0,
    /// An access trace, or read-ahead behind a sequential reader, says that a read will come.
    Prefetch = 1,
    /// Somebody has asked for the whole task and waits for its end.
    Preheat = 2,
    /// The rest of the task, so that the node no longer depends on others.
    Background = 3,
}

impl Lane {
    pub const COUNT: usize = 4;
    pub const ALL: [Self; Self::COUNT] = [Self::Demand, Self::Prefetch, Self::Preheat, Self::Background];
}
