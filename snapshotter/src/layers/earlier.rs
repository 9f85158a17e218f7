//! Mounts that stand since an earlier version, which had their records in the snapshot database.

use std::fs;

use anyhow::Context;
use d7y_fuse::mounts::mount_points_below;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableError};

use crate::layers::registry::NEXT;
use crate::place::Place;

const MOUNTS: TableDefinition<'_, u32, &[u8]> = TableDefinition::new("mounts.1");
const COUNTERS: TableDefinition<'_, &str, u64> = TableDefinition::new("counters");
const NEXT_ID: &str = "next mount id";

/// Writes the records where they are now, once.
pub fn bring_over(database: &Database, place: &Place) -> anyhow::Result<()> {
    let directory = place.records();
    if directory.join(NEXT).exists() {
        return Ok(());
    }
    let context = "cannot read the list of mounts that an earlier version of the snapshotter wrote";
    let reading = database.begin_read().context(context)?;
    let mounts = match reading.open_table(MOUNTS) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(()),
        mounts => mounts.context(context)?,
    };
    if mount_points_below(&place.fuse())?.is_empty() {
        drop(mounts);
        let transaction = database.begin_write()?;
        transaction.delete_table(MOUNTS)?;
        return Ok(transaction.commit()?);
    }
    for row in mounts.iter().context(context)? {
        let (id, record) = row.context(context)?;
        fs::write(directory.join(id.value().to_string()), record.value())?;
    }
    let next = reading.open_table(COUNTERS)?.get(NEXT_ID)?.map_or(0, |next| next.value());
    fs::write(directory.join(NEXT), next.to_string())?;
    Ok(())
}
