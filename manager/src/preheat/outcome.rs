//! The state of a job, read off its placements.

use std::collections::HashSet;

use d7y_manager_db::{Placement, PlacementState};

/// How a step left a job.
pub(super) enum Step {
    Ended,
    UnderWay,
    /// Something is missing; this says what.
    Waits(String),
    Fails(String),
}

/// Of placements that have all ended: failed when one has.
pub(super) fn outcome(rows: &[&Placement]) -> Step {
    let of = |state| rows.iter().filter(move |row| row.state == state);
    if of(PlacementState::Done).count() == rows.len() {
        return Step::Ended;
    }
    let failed: HashSet<&str> = of(PlacementState::Failed).map(|row| row.peer.as_str()).collect();
    let peers: HashSet<&str> = rows.iter().map(|row| row.peer.as_str()).collect();
    let first = of(PlacementState::Failed).next();
    let why = first.map(|row| format!("{}: {}", row.peer, row.error)).unwrap_or_default();
    Step::Fails(format!("{} of {} peers failed; {why}", failed.len(), peers.len()))
}

/// Who keeps a job from its end.
pub(super) fn unfinished(rows: &[Placement]) -> String {
    match rows.iter().find(|row| row.state != PlacementState::Done) {
        None => "the scheduler has not chosen the peers to preheat yet".to_owned(),
        Some(row) if row.error.is_empty() => format!("peer {} is still downloading, or offline", row.peer),
        Some(row) => format!("peer {}: {}", row.peer, row.error),
    }
}
