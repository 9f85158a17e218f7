//! The number of connections over which a large file is read.
//!
//! Several help where the origin limits each, or the way is long. Where one fills the link, more only fill its queue; the
//! acknowledgements for what this peer passes on wait there, and the whole cluster gets the file more slowly. So both are tried.

use std::time::Duration;

/// So many spans are held in memory.
const WIDE: usize = 4;
/// Several connections have to be faster by this factor.
const GAIN: f64 = 1.1;

/// A run of spans that are read in one way. None is asked for before all of the last run have come.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) enum Run {
    #[default]
    TryOne,
    /// With what a span took over one connection.
    TrySeveral(Duration),
    Keep(usize),
}

impl Run {
    pub fn connections(self) -> usize {
        match self {
            Self::TryOne => 1,
            Self::TrySeveral(_) => WIDE,
            Self::Keep(connections) => connections,
        }
    }

    /// A trial of 4 MiB spans is repeated after each GiB.
    pub fn spans(self) -> u32 {
        match self {
            Self::TryOne => 2,
            Self::TrySeveral(_) => 4,
            Self::Keep(_) => 256,
        }
    }

    pub fn next(self, took: Duration) -> Self {
        let each = took / self.spans();
        match self {
            Self::TryOne => Self::TrySeveral(each),
            Self::TrySeveral(alone) => Self::Keep(if each.mul_f64(GAIN) < alone { WIDE } else { 1 }),
            Self::Keep(_) => Self::TryOne,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_connections_are_kept_where_they_are_faster() {
        for (origin, ms_for_four_spans, kept) in [("limits each", 100, 4), ("fills the link", 390, 1)] {
            let run =
                Run::TryOne.next(Duration::from_millis(200)).next(Duration::from_millis(ms_for_four_spans));
            assert_eq!((run.connections(), run.next(Duration::ZERO)), (kept, Run::TryOne), "{origin}");
        }
    }
}
