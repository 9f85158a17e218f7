//! Directories of snapshots that the database never gave a number to.
//!
//! A number is stored before its directory is made, so such a directory is of a later time than the database and the copies
//! of its rows: somebody has put an older state of both back, or nothing of them is left. Nobody can say any more whose it
//! is, and a container may run on it. So it is kept, until somebody who knows deletes it.

use std::fs;

use anyhow::Context;

use crate::meta::{SnapshotId, Store};
use crate::place::{Place, numbers_in};

const NOTE: &str =
    "The snapshot database is older than this directory, so d7y does not know which container it belongs to.
What the container wrote is in fs/. Delete this directory when no container needs it any more.
";

/// Marks what was there before anything of it could be taken for garbage, and leaves its numbers out.
pub fn keep(store: &Store, place: &Place) -> anyhow::Result<()> {
    let found = numbers_in(&place.snapshots()).context("cannot read the directory of snapshots")?;
    let next = store.next_id();
    let strange: Vec<_> = found.into_iter().map(SnapshotId).filter(|id| *id >= next).collect();
    let Some(last) = strange.iter().max() else { return Ok(()) };
    for id in &strange {
        let note = place.kept(*id);
        fs::write(&note, NOTE).with_context(|| format!("cannot write {}", note.display()))?;
    }
    store.skip(*last).context("cannot write the snapshot database")?;
    let marked = place.snapshots().join("*").join("kept");
    tracing::warn!(
        snapshots = strange.len(),
        "the snapshot database is older than some containers; they keep running but cannot be restarted, \
         and their files are kept until you delete them; see {}",
        marked.display()
    );
    Ok(())
}
