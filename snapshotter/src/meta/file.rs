//! The database's file, in whatever state it is found.

use std::fs;
use std::io;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use redb::{Database, ReadableDatabase, ReadableTable, TableError};
use serde::Deserialize;

use crate::meta::MetaError;
use crate::meta::snapshot::Snapshot;
use crate::meta::store::{COUNTERS, NEXT_ID, SNAPSHOTS};

/// What a database holds.
pub(super) struct Opened {
    pub database: Database,
    pub rows: Vec<Snapshot>,
    pub next_id: u64,
    /// Where the file is now that was there and could not be used, and why.
    pub damaged: Option<(PathBuf, MetaError)>,
}

/// Opens the database, or a new one when what is there is damaged; that is kept beside it.
pub(super) fn open(path: &Path) -> Result<Opened, MetaError> {
    let error = match read(path) {
        Err(error) if error.is_damage() => error,
        opened => return opened,
    };
    let aside = path.with_extension("damaged");
    fs::rename(path, &aside).map_err(|error| MetaError::Database(redb::Error::Io(error)))?;
    Ok(Opened { damaged: Some((aside, error)), ..read(path)? })
}

fn read(path: &Path) -> Result<Opened, MetaError> {
    let reading = || {
        let mut database = Database::create(path)?;
        // Reads alone believe what is on the disk.
        database.check_integrity()?;
        // Nothing is written where there is something to read: the disk may be full.
        if let Err(TableError::TableDoesNotExist(_)) = database.begin_read()?.open_table(COUNTERS) {
            let transaction = database.begin_write()?;
            transaction.open_table(SNAPSHOTS)?;
            transaction.open_table(COUNTERS)?;
            transaction.commit()?;
        }
        let (mut rows, reading) = (Vec::new(), database.begin_read()?);
        for row in reading.open_table(SNAPSHOTS)?.iter()? {
            rows.push(parse_row(row?.1.value())?);
        }
        let next_id = reading.open_table(COUNTERS)?.get(NEXT_ID)?.map_or(1, |next| next.value());
        drop(reading);
        Ok(Opened { database, rows, next_id, damaged: None })
    };
    // It panics over some damages.
    catch_unwind(reading).unwrap_or(Err(MetaError::Damaged))
}

/// A row without a revision was last written by release 75fd835, which pulled layers without a proof of access.
fn parse_row(bytes: &[u8]) -> Result<Snapshot, serde_json::Error> {
    #[derive(Deserialize)]
    struct Revised {
        revision: Option<u32>,
    }
    let mut row: Snapshot = serde_json::from_slice(bytes)?;
    if let Some(remote) = &mut row.remote {
        remote.unchecked |= serde_json::from_slice::<Revised>(bytes)?.revision.is_none();
    }
    Ok(row)
}

impl MetaError {
    pub(super) fn is_of_full_disk(&self) -> bool {
        let Self::Database(redb::Error::Io(error)) = self else { return false };
        matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }

    /// Whether the file's content is to blame, and not that it is in use, or cannot be had now.
    fn is_damage(&self) -> bool {
        match self {
            Self::Damaged | Self::Row(_) => true,
            Self::Database(error) => match error {
                redb::Error::Io(error) => {
                    let kinds = [io::ErrorKind::UnexpectedEof, io::ErrorKind::InvalidData];
                    kinds.contains(&error.kind()) || error.raw_os_error() == Some(nix::libc::EIO)
                }
                redb::Error::DatabaseAlreadyOpen
                | redb::Error::LockProtocolMismatch
                | redb::Error::UpgradeRequired(_) => false,
                _ => true,
            },
            _ => false,
        }
    }
}
