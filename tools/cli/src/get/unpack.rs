//! Layers of artifacts that are archives. They make files, directories, and symbolic links that stay inside the output directory.
//! No entry is written through a link.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{Mode, OFlags, mkdirat, openat};
use tar::{Archive, EntryType};
use tempfile::Builder;

use super::draft::{DESCRIPTORS, Draft, PREFIX, flush};
use crate::source::found::below;

/// Of a long name or a PAX header, which the crate reads into memory.
const MAX_HEADER_BYTES: u64 = 1 << 20;

/// Each file takes its place in one step: programs may use the directory meanwhile.
pub fn unpack(archive: impl Read + 'static, into: &Path) -> Result<()> {
    let allowed = std::cell::Cell::new(MAX_HEADER_BYTES);
    let mut archive = Archive::new(Rationed(decoded(archive)?, &allowed));
    for entry in archive.entries()? {
        let mut entry = entry.context("the layer is not a valid tar archive")?;
        allowed.set(entry.size().saturating_add(MAX_HEADER_BYTES));
        let name = entry.path()?.into_owned();
        match entry.header().entry_type() {
            EntryType::Directory if entry.size() > 0 => {
                bail!("the tar entry of the directory {name:?} contains file data")
            }
            EntryType::Directory if name == Path::new(".") => {}
            EntryType::Directory => drop(enter(into, &below(&name)?)?),
            EntryType::Regular => {
                write(&mut entry, into, &below(&name)?).with_context(|| format!("cannot write {name:?}"))?
            }
            EntryType::Symlink => {
                let target = entry.link_name()?.unwrap_or_default();
                link(&target, into, &below(&name)?)
                    .with_context(|| format!("cannot create the link {name:?}"))?;
            }
            other => bail!(
                "{name:?} has the unsupported type {other:?}; only files, directories and symbolic links are unpacked"
            ),
        }
    }
    Ok(())
}

/// Makes and opens a directory below `top`, through no link that is there already.
fn enter(top: &Path, path: &Path) -> Result<OwnedFd> {
    fs::create_dir_all(top)?;
    path.iter().try_fold(OwnedFd::from(File::open(top)?), |parent, name| {
        // It may be there.
        let _ = mkdirat(&parent, name, Mode::from_raw_mode(0o777));
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        openat(&parent, name, flags, Mode::empty())
            .with_context(|| format!("{name:?} is not a directory, and cannot be created as one"))
    })
}

/// Enters the directory of `path`. Returns its descriptor, and the paths of the directory and the entry through that descriptor.
fn enter_parent(top: &Path, path: &Path) -> Result<(OwnedFd, PathBuf, PathBuf)> {
    let (parent, name) = path.parent().zip(path.file_name()).context("the path has no file name")?;
    let held = enter(top, parent)?;
    let directory = Path::new(DESCRIPTORS).join(held.as_raw_fd().to_string());
    Ok((held, directory.clone(), directory.join(name)))
}

fn decoded(archive: impl Read + 'static) -> Result<Box<dyn Read>> {
    let mut file = BufReader::new(archive);
    Ok(match file.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(file)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd::Decoder::with_buffer(file)?),
        _ => Box::new(file),
    })
}

fn write(entry: &mut tar::Entry<'_, impl Read>, top: &Path, path: &Path) -> Result<()> {
    let (_held, directory, path) = enter_parent(top, path)?;
    let mut draft = Draft::new(&directory, entry.header().mode()? & 0o777)?;
    ensure!(io::copy(entry, &mut draft.file)? == entry.size(), "the layer ends in the middle of this file");
    flush(&draft.file)?;
    // ninja and Python take a file with another time for changed.
    let modified = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(entry.header().mtime()?));
    draft.file.set_modified(modified.context("the file's modification time is out of range")?)?;
    Ok(draft.rename(&path)?)
}

/// `..` may only lead the target. After a name, which may be another link, it could leave `top`.
fn link(target: &Path, top: &Path, path: &Path) -> Result<()> {
    let parts: Vec<_> = target.components().filter(|part| *part != Component::CurDir).collect();
    let up = parts.iter().take_while(|part| **part == Component::ParentDir).count();
    ensure!(
        up < path.iter().count() && parts[up..].iter().all(|part| matches!(part, Component::Normal(_))),
        "the link's target {target:?} may lie outside the output directory"
    );
    let (_held, directory, path) = enter_parent(top, path)?;
    let draft = Builder::new().prefix(PREFIX).make_in(directory, |draft| symlink(target, draft))?;
    Ok(draft.into_temp_path().persist(path)?)
}

/// Gives only so many bytes.
struct Rationed<'a>(Box<dyn Read>, &'a std::cell::Cell<u64>);

impl Read for Rationed<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let bytes = self.0.read(out)?;
        let left = self.1.get().checked_sub(bytes as u64);
        self.1.set(left.ok_or_else(|| io::Error::other("a tar header is larger than 1 MiB"))?);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn links_stay_inside_the_directory_and_are_not_written_through() {
        let cases: [(&[(&str, &str)], _); 6] = [
            (&[("a/l", "../w"), ("a/l", "./x"), ("m", "a/l")], None),
            (&[("l", "../w")], Some("outside")),
            (&[("l", "/w")], Some("outside")),
            (&[("a/up", ".."), ("l", "a/up/..")], Some("outside")),
            (&[("a/up", ".."), ("a/up/l", "../w")], Some("is not a directory")),
            (&[("a/l", "w"), ("a", ".")], Some("cannot create the link")),
        ];
        for (links, expected) in cases {
            let (top, mut archive) = (tempfile::tempdir().unwrap(), tar::Builder::new(Vec::new()));
            for (name, target) in links {
                let mut header = tar::Header::new_gnu();
                header.set_entry_type(EntryType::Symlink);
                header.set_size(0);
                archive.append_link(&mut header, name, target).unwrap();
            }
            fs::write(top.path().join("tar"), archive.into_inner().unwrap()).unwrap();
            match (unpack(File::open(top.path().join("tar")).unwrap(), &top.path().join("out")), expected) {
                (Ok(()), None) => {
                    assert_eq!(fs::read_link(top.path().join("out/m")).unwrap(), Path::new("a/l"))
                }
                (Err(error), Some(words)) if format!("{error:#}").contains(words) => {}
                other => panic!("{links:?}: {other:?}"),
            }
        }
    }

    #[test]
    fn cve_2026_33056_an_archive_makes_nothing_but_whole_files_below_its_directory() {
        for (name, kind, bytes, expected) in [
            ("a/b", EntryType::Regular, 3, None),
            ("../b", EntryType::Regular, 3, Some("below the output directory")),
            ("/b", EntryType::Directory, 0, Some("below the output directory")),
            ("b", EntryType::Fifo, 0, Some("only files")),
            ("b", EntryType::Regular, 3 << 20, Some("ends in the middle")),
            ("b", EntryType::GNULongName, 1 << 40, Some("larger than 1 MiB")),
        ] {
            let (top, mut header) = (tempfile::tempdir().unwrap(), tar::Header::new_gnu());
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(kind);
            header.set_size(bytes);
            header.set_mode(0o4700);
            header.set_cksum();
            fs::write(top.path().join("tar"), [&header.as_bytes()[..], &vec![0; 2 << 20]].concat()).unwrap();
            match (unpack(File::open(top.path().join("tar")).unwrap(), &top.path().join("out")), expected) {
                (Ok(()), None) => {
                    assert_eq!(top.path().join("out/a/b").metadata().unwrap().permissions().mode(), 0o100_700)
                }
                (Err(error), Some(words)) if format!("{error:#}").contains(words) => {
                    assert!(!top.path().join("out/b").exists())
                }
                other => panic!("{name}: {other:?}"),
            }
        }
    }
}
