//! Where a file ends up.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use tempfile::{TempDir, TempPath};

use crate::source::found::file_name_of;

/// Copied between two looks at whether somebody has ended the command.
const STEP_BYTES: u64 = 16 << 20;

pub enum Target {
    Standard,
    /// A pipe or a device: it stays one.
    Stream(PathBuf),
    File {
        directory: PathBuf,
        name: OsString,
        /// `name` for messages.
        shown: String,
    },
}

/// What is to be a file once all of it is there; deleted when it is dropped before.
pub struct Draft {
    pub file: File,
    /// None where nobody else is to see it.
    path: Option<TempPath>,
}

impl Target {
    /// As the user names it; else the URL's last part, in this directory.
    pub fn new(named: Option<&Path>, url: &str) -> Result<Self> {
        Self::with_own_name(named, || file_name_of(url))
    }

    /// The same for a file that has a name and no URL.
    pub fn named(path: &Path, own_name: &str) -> Result<Self> {
        Self::with_own_name(Some(path), || Ok(own_name.into()))
    }

    /// `own_name` is used where the user names no file.
    pub fn with_own_name(named: Option<&Path>, own_name: impl Fn() -> Result<OsString>) -> Result<Self> {
        let path = match named {
            Some(path) if path == Path::new("-") => return Ok(Self::Standard),
            // As with curl and wget: into a directory, under its own name.
            Some(path) if path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") => {
                path.join(own_name()?)
            }
            Some(path) => path.to_owned(),
            None => PathBuf::from(own_name()?),
        };
        // A link stays one, too: what it leads to is replaced.
        let path = fs::canonicalize(&path).unwrap_or(path);
        ensure!(!path.is_dir(), "{} is a directory; name a file with -o", path.display());
        if fs::metadata(&path).is_ok_and(|there| !there.is_file()) {
            return Ok(Self::Stream(path));
        }
        let name = path.file_name().context("the output path has no file name")?.to_owned();
        let directory = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        if !directory.is_dir() {
            bail!("{} is not a directory; create it first", directory.display());
        }
        Ok(Self::File { directory: directory.to_owned(), shown: name.display().to_string(), name })
    }

    /// Names the file by this path in messages, because files in different directories may have the same name.
    pub fn shown_as(mut self, path: &Path) -> Self {
        if let Self::File { shown, .. } = &mut self {
            *shown = path.display().to_string();
        }
        self
    }

    /// Nothing for standard output, beside which nothing is to be said.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Standard => None,
            Self::Stream(path) => path.to_str(),
            Self::File { shown, .. } => Some(shown),
        }
    }

    /// Copies the first bytes of a file, or shares them where the file system can.
    pub async fn write(&self, from: File, bytes: u64) -> Result<()> {
        let Self::File { .. } = self else { return self.pass_on(from, bytes).await };
        let draft = self.begin()?;
        let copied = match rustix::fs::ioctl_ficlone(&draft.file, &from) {
            Ok(()) => draft.file.set_len(bytes),
            Err(_) => copy(from, bytes, &draft.file).await,
        };
        copied.context("cannot write the file")?;
        self.finish(draft).await
    }

    /// A file beside the place that it is for, or one without a name for what is passed on: it may be private.
    pub fn begin(&self) -> Result<Draft> {
        let Self::File { directory, name, .. } = self else {
            let file = tempfile::tempfile().context("cannot create a temporary file")?;
            return Ok(Draft { file, path: None });
        };
        let mut builder = tempfile::Builder::new();
        // As curl makes files: the umask takes away what it says. What is there may be private.
        let mode = if directory.join(name).exists() { 0o600 } else { 0o666 };
        let builder = builder.prefix(".d7y-get-").permissions(Permissions::from_mode(mode));
        let made = builder.tempfile_in(directory);
        let (file, path) =
            made.with_context(|| format!("cannot write into {}", directory.display()))?.into_parts();
        Ok(Draft { file, path: Some(path) })
    }

    /// A directory that goes when it is dropped, and a path in it for the file while it is looked at.
    pub fn aside(&self) -> Result<(TempDir, PathBuf)> {
        let (directory, name) = match self {
            Self::File { directory, name, .. } => (directory.clone(), name.as_os_str()),
            Self::Standard | Self::Stream(_) => (std::env::temp_dir(), "-".as_ref()),
        };
        let mut builder = tempfile::Builder::new();
        let made =
            builder.prefix(".d7y-get-").permissions(Permissions::from_mode(0o700)).tempdir_in(&directory);
        let aside = made.with_context(|| format!("cannot write into {}", directory.display()))?;
        let path = aside.path().join(name);
        Ok((aside, path))
    }

    /// Puts it in its place, in one step.
    pub async fn finish(&self, draft: Draft) -> Result<()> {
        let (Self::File { directory, name, .. }, Some(whole)) = (self, draft.path) else {
            let bytes = draft.file.metadata()?.len();
            let mut file = draft.file;
            io::Seek::rewind(&mut file)?;
            return self.pass_on(file, bytes).await;
        };
        let path = directory.join(name);
        if let Ok(before) = fs::metadata(&path) {
            // Whose it is, and who may read it, stays as it was, as far as the user may say so.
            let _ = fchown(&draft.file, None, Some(before.gid()));
            let _ = fchown(&draft.file, Some(before.uid()), None);
            draft.file.set_permissions(Permissions::from_mode(before.mode() & 0o777))?;
        }
        whole.persist(&path).with_context(|| format!("cannot replace {}", path.display()))
    }

    async fn pass_on(&self, from: File, bytes: u64) -> Result<()> {
        let passed = match self {
            Self::Stream(path) => {
                let to = OpenOptions::new().write(true).open(path);
                let to = to.with_context(|| format!("cannot open {}", path.display()))?;
                copy(from, bytes, to).await
            }
            _ => copy(from, bytes, io::stdout()).await,
        };
        passed.with_context(|| format!("cannot write to {}", self.name().unwrap_or("standard output")))
    }
}

/// For whoever may read it.
pub fn make_executable(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.mode();
    fs::set_permissions(path, Permissions::from_mode(mode | (mode & 0o444) >> 2))
}

/// In steps: between them the command can be ended, and what it has begun deleted.
async fn copy(mut from: File, bytes: u64, mut to: impl Write) -> io::Result<()> {
    let mut left = bytes;
    while left > 0 {
        let copied = io::copy(&mut (&mut from).take(left.min(STEP_BYTES)), &mut to)?;
        if copied == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        left -= copied;
        tokio::task::yield_now().await;
    }
    to.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_the_name_that_its_url_has() {
        let cases = [
            ("https://h/a/b.tar.gz?x=/y#z", Some("b.tar.gz")),
            ("https://h/a/", None),
            ("https://h", None),
            ("https://h/..", None),
            ("h/a", None),
        ];
        for (url, expected) in cases {
            assert_eq!(file_name_of(url).ok(), expected.map(OsString::from), "{url}");
        }
    }
}
