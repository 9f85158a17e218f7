//! The copy of a SQLite database that is made before its tables are migrated, so that the previous release can be restored.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement};

/// Writes a consistent copy of the database, which gets its name only when it is complete.
///
/// The oldest copy of that name is kept with the suffix `.first`, because a retry may copy a half-applied migration.
pub(crate) async fn make(from: &DatabaseConnection, copy: &Path) -> io::Result<()> {
    let partial = copy.with_added_extension("partial");
    let made = write(from, &partial).await.and_then(|()| publish(&partial, copy));
    made.inspect_err(|_| drop(fs::remove_file(&partial)))
}

/// `VACUUM INTO` reads in one transaction, and includes the commits that are still in the write-ahead log.
async fn write(from: &DatabaseConnection, partial: &Path) -> io::Result<()> {
    // Left by a manager that was killed here. If it cannot be removed, the next line fails.
    let _ = fs::remove_file(partial);
    // The database holds password hashes, and SQLite would create the file with the umask's permissions.
    File::options().write(true).create_new(true).mode(0o600).open(partial)?;
    let name = partial.to_str().ok_or(io::ErrorKind::InvalidFilename)?;
    let statement = Statement::from_sql_and_values(DbBackend::Sqlite, "VACUUM INTO ?", [name.into()]);
    from.execute_raw(statement).await.map_err(io::Error::other)?;
    File::open(partial)?.sync_all()
}

fn publish(partial: &Path, copy: &Path) -> io::Result<()> {
    let first = copy.with_added_extension("first");
    if copy.exists() && !first.exists() {
        fs::rename(copy, first)?;
    }
    fs::rename(partial, copy)?;
    File::open(std::path::absolute(copy)?.with_file_name("."))?.sync_all()
}
