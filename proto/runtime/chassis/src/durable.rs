//! Small files that daemons keep: after a power cut each is as it was or as it was to be.
//!
//! A file that was made and never synced comes back empty, or as zeros. That says as little as no file does, so it is read
//! as absent.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// Who may read a file besides its owner. The values are the file's mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readers {
    All = 0o644,
    /// A secret.
    None = 0o600,
}

/// Puts `bytes` in the place of the file: written aside, synced, renamed, the directory synced. Blocks for as long as the
/// disk takes.
pub fn replace(path: &Path, bytes: &[u8], readers: Readers) -> io::Result<()> {
    let aside = path.with_added_extension("new");
    // What a kill has left may have another mode.
    match fs::remove_file(&aside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let created = OpenOptions::new().write(true).create_new(true).mode(readers as u32).open(&aside);
    let written = created.and_then(|mut file| {
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&aside, path)?;
        sync_directory_of(path)
    });
    written.inspect_err(|_| drop(fs::remove_file(&aside)))
}

/// Writes the version of a directory's format, also on a full disk. That has no room for a second file, but two bytes of one sector change
/// atomically too.
pub fn write_version(path: &Path, version: u32) -> io::Result<()> {
    let marker = format!("{version}\n");
    let in_place = || {
        let file = File::options().write(true).open(path)?;
        file.write_all_at(marker.as_bytes(), 0)?;
        file.sync_all()
    };
    replace(path, marker.as_bytes(), Readers::All).or_else(|error| in_place().map_err(|_| error))
}

/// The file's content; nothing when there is no such file, or one that a power cut has left without what was written.
pub fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let content = match fs::read(path) {
        Ok(content) => content,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if content.iter().any(|byte| *byte != 0 && !byte.is_ascii_whitespace()) {
        return Ok(Some(content));
    }
    tracing::warn!(path = %path.display(), "a state file is empty, possibly after a power failure; creating it again");
    Ok(None)
}

/// Moves what cannot be used out of the way, where a person finds it.
pub fn set_aside(path: &Path) -> io::Result<()> {
    fs::rename(path, path.with_added_extension("damaged"))?;
    sync_directory_of(path)
}

fn sync_directory_of(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn what_a_power_cut_left_without_content_is_absent() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        assert_eq!(read(&path).unwrap(), None);
        for (content, found) in
            [(&b""[..], None), (&[0; 64], None), (b"\n", None), (b"1\n", Some(b"1\n".to_vec()))]
        {
            fs::write(&path, content).unwrap();
            assert_eq!(read(&path).unwrap(), found, "{content:?}");
        }
    }

    #[test]
    fn a_secret_is_its_owners_whatever_was_left_there() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        fs::write(directory.path().join("key.new"), "by a kill").unwrap();
        for content in [&b"one"[..], b"another"] {
            replace(&path, content, Readers::None).unwrap();
            assert_eq!(fs::read(&path).unwrap(), content);
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        }
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        assert!(replace(&directory.path().join("no/key"), b"", Readers::All).is_err());
    }
}
