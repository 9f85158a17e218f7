//! The planner's view of one task, and of one parent.
//!
//! `Pieces` has the `PieceState` of a task's pieces, and `Parent` the `Window` that limits the bytes in flight from one parent.
//! `SequentialRuns` sizes the read-ahead, `Hedged` lists the pieces requested from a second parent, and `Unheld` those that no parent holds.

mod blocks;
pub(crate) mod bulk;
pub(crate) mod crowd;
pub(crate) mod hedge;
pub(crate) mod hedged;
pub(crate) mod import;
pub(crate) mod link_speed;
pub(crate) mod parent;
pub(crate) mod read_ahead;
pub(crate) mod spans;
pub(crate) mod state;
pub(crate) mod streams;
pub(crate) mod tasks;
pub(crate) mod turn;
pub(crate) mod unheld;
