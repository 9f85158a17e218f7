//! Where a file ends up.

use std::ffi::OsString;
use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, bail, ensure};

use super::checksum::Checksum;
use super::copy::{STEP_BYTES, step};
use super::draft::{Draft, flush};
use crate::source::found::file_name_of;

/// As many symbolic links as Linux follows.
const MAX_LINKS: usize = 40;

pub enum Target {
    Standard,
    /// A pipe or a device: it stays one.
    Stream(PathBuf),
    File {
        directory: PathBuf,
        name: OsString,
        /// `name` for messages.
        shown: String,
        named_by: NamedBy,
    },
    /// A file without a name, for bytes that are unpacked next.
    Aside {
        directory: PathBuf,
        shown: String,
        whole: OnceLock<Arc<File>>,
    },
    /// Another target, which gets the file only if it has this checksum.
    Checked(Box<Target>, Checksum),
}

/// Decides what happens to a link that has the output's name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NamedBy {
    /// A symbolic link is followed, as curl does.
    User,
    /// The link is replaced, as `hf download` does. It may lead to another version of the file, such as a blob in hf's cache.
    Origin,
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
        match named {
            Some(path) if path == Path::new("-") => Ok(Self::Standard),
            // As with curl and wget: into a directory, under its own name.
            Some(path) if path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") => {
                Self::named_by_origin(&path.join(own_name()?))
            }
            Some(path) => {
                let path =
                    follow_links(path).with_context(|| format!("cannot write to {}", path.display()))?;
                Self::at(&path, NamedBy::User)
            }
            None => Self::named_by_origin(own_name()?.as_ref()),
        }
    }

    /// A file whose name comes from a listing or a URL.
    pub fn named_by_origin(path: &Path) -> Result<Self> {
        Self::at(path, NamedBy::Origin)
    }

    fn at(path: &Path, named_by: NamedBy) -> Result<Self> {
        ensure!(!path.is_dir(), "{} is a directory; name a file with -o", path.display());
        if is_special(path) && (named_by == NamedBy::User || !path.is_symlink()) {
            return Ok(Self::Stream(path.to_owned()));
        }
        let name = path.file_name().context("the output path has no file name")?.to_owned();
        let directory = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        if !directory.is_dir() {
            bail!("{} is not a directory; create it first", directory.display());
        }
        Ok(Self::File { directory: directory.to_owned(), shown: name.display().to_string(), name, named_by })
    }

    /// For a file in `directory` that [`Self::into_file`] returns.
    pub fn aside_in(directory: &Path, shown: String) -> Self {
        Self::Aside { directory: directory.to_owned(), shown, whole: OnceLock::new() }
    }

    pub fn checked(self, checksum: Option<Checksum>) -> Self {
        match checksum {
            Some(checksum) => Self::Checked(Box::new(self), checksum),
            None => self,
        }
    }

    /// True if the file ends up in standard output, a pipe or a device, even if it is checked first.
    pub fn ends_in_stream(&self) -> bool {
        if let Self::Checked(target, _) = self { target.is_stream() } else { self.is_stream() }
    }

    /// The path of an output that is a regular file.
    pub fn path(&self) -> Option<PathBuf> {
        match self {
            Self::File { directory, name, .. } => Some(directory.join(name)).filter(|path| !is_special(path)),
            Self::Checked(target, _) => target.path(),
            _ => None,
        }
    }

    /// The finished file of [`Self::Aside`].
    pub fn into_file(self) -> Option<Arc<File>> {
        if let Self::Aside { whole, .. } = self { whole.into_inner() } else { None }
    }

    /// True for standard output, a pipe or a device.
    pub fn is_stream(&self) -> bool {
        matches!(self, Self::Standard | Self::Stream(_))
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
            Self::File { shown, .. } | Self::Aside { shown, .. } => Some(shown),
            Self::Checked(target, _) => target.name(),
        }
    }

    /// Copies the first bytes of a file, or shares them where the file system can.
    pub async fn write(&self, from: Arc<File>, bytes: u64) -> Result<()> {
        if self.is_stream() {
            return self.pass_on(from, bytes).await;
        }
        let draft = self.begin()?;
        let copied = match rustix::fs::ioctl_ficlone(&draft.file, &from) {
            Ok(()) => draft.file.set_len(bytes),
            Err(_) => copy(from, bytes, &draft.file).await,
        };
        copied.context("cannot write the file")?;
        self.finish(draft).await
    }

    /// Creates the file that [`Self::finish`] takes.
    pub fn begin(&self) -> Result<Draft> {
        let elsewhere = || Draft::unnamed(&std::env::temp_dir()).context("cannot create a temporary file");
        let (directory, made) = match self {
            Self::Standard | Self::Stream(_) => return elsewhere(),
            Self::Checked(target, _) => return target.begin(),
            Self::Aside { directory, .. } => (directory, Draft::unnamed(directory)),
            Self::File { directory, name, named_by, .. } => {
                let path = directory.join(name);
                let exists = fs::symlink_metadata(&path).is_ok_and(|there| there.is_file());
                let is_writable = rustix::fs::access(&path, rustix::fs::Access::WRITE_OK).is_ok()
                    && may_overwrite(&path, *named_by);
                // As curl makes files: the umask takes away what it says. What is there may be private.
                match Draft::new(directory, if exists { 0o600 } else { 0o666 }) {
                    Err(error) if is_writable && needs_overwrite(&error) => return elsewhere(),
                    made => (directory, made),
                }
            }
        };
        made.with_context(|| format!("cannot write into {}", directory.display()))
    }

    /// Puts a complete file in its place.
    pub async fn finish(&self, mut draft: Draft) -> Result<()> {
        flush(&draft.file).context("cannot write the file")?;
        draft.file.rewind()?;
        match self {
            Self::File { directory, name, named_by, .. } => {
                let path = directory.join(name);
                replace(&path, &draft, *named_by)
                    .with_context(|| format!("cannot replace {}", path.display()))
            }
            Self::Aside { whole, .. } => whole.set(draft.file).ok().context("the file was written twice"),
            Self::Checked(target, checksum) => {
                checksum.check(&draft.file).await?;
                Box::pin(target.finish(draft)).await
            }
            Self::Standard | Self::Stream(_) => {
                let bytes = draft.file.metadata()?.len();
                self.pass_on(draft.file, bytes).await
            }
        }
    }

    async fn pass_on(&self, from: Arc<File>, bytes: u64) -> Result<()> {
        let to = Arc::new(match self {
            Self::Stream(path) => {
                let to = OpenOptions::new().write(true).open(path);
                to.with_context(|| format!("cannot open {}", path.display()))?
            }
            _ => io::stdout().as_fd().try_clone_to_owned().context("cannot open standard output")?.into(),
        });
        let passed = copy(from, bytes, &to).await.and_then(|()| flush(&to));
        passed.with_context(|| format!("cannot write to {}", self.name().unwrap_or("standard output")))
    }
}

/// The file that a symbolic link leads to, even if that file does not exist yet. The link itself stays.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    // The kernel reports a loop, or a link in a shared directory that this user may not follow.
    match fs::metadata(path) {
        Ok(_) => return Ok(fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
        Err(error) => return Err(error),
    }
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        let Ok(next) = fs::read_link(&path) else { break };
        path.set_file_name(next);
    }
    Ok(path)
}

/// Replaces a file in one step where that is possible. Otherwise overwrites it, as curl always does.
fn replace(path: &Path, draft: &Draft, named_by: NamedBy) -> io::Result<()> {
    if draft.can_be_renamed() {
        if let Some(before) = fs::symlink_metadata(path).ok().filter(Metadata::is_file) {
            // The owner and the permissions stay, as far as this user may set them.
            let _ = fchown(&draft.file, None, Some(before.gid()));
            let _ = fchown(&draft.file, Some(before.uid()), None);
            draft.file.set_permissions(Permissions::from_mode(before.mode() & 0o777))?;
        }
        match draft.rename(path) {
            Err(error) if needs_overwrite(&error) || error.kind() == ErrorKind::CrossesDevices => {}
            renamed => return renamed,
        }
    }
    if !may_overwrite(path, named_by) {
        return Err(io::Error::other(
            "it is a link, and writing to it would change another file; remove it first",
        ));
    }
    // Not in steps, so that Ctrl-C does not leave half a file.
    let mut output = File::create(path)?;
    io::copy(&mut &*draft.file, &mut output)?;
    flush(output)
}

fn may_overwrite(path: &Path, named_by: NamedBy) -> bool {
    named_by == NamedBy::User || !is_link(path)
}

/// True for a symbolic link, and for a file with several hard links.
fn is_link(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|there| there.is_symlink() || there.nlink() > 1)
}

/// True if the path leads to something other than a regular file.
fn is_special(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|there| !there.is_file())
}

/// True for the errors of a file that is a mount point, or whose directory the user cannot change.
fn needs_overwrite(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::ResourceBusy | ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
    )
}

/// For whoever may read it.
pub async fn make_executable(path: &Path) -> Result<()> {
    let found = fs::metadata(path)?;
    let wanted = found.mode() | (found.mode() & 0o444) >> 2;
    // A skipped file may belong to another user.
    if wanted == found.mode() {
        return Ok(());
    }
    // It may also be a link to a file that must keep its mode.
    if is_link(path) {
        Target::named_by_origin(path)?.write(File::open(path)?.into(), found.len()).await?;
    }
    Ok(fs::set_permissions(path, Permissions::from_mode(wanted))?)
}

async fn copy(from: Arc<File>, mut bytes: u64, to: &Arc<File>) -> io::Result<()> {
    while bytes > 0 {
        let (from, to) = (from.clone(), to.clone());
        bytes -= step(move || match io::copy(&mut (&*from).take(bytes.min(STEP_BYTES)), &mut &*to)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            copied => Ok(copied),
        })
        .await?;
    }
    Ok(())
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
