//! Where a file ends up.

use std::ffi::OsString;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, ensure};
use d7y_types::Sha256Digest;

use super::checksum::{Checksum, digest_of};
use super::draft::{Draft, flush};

/// As many symbolic links as Linux follows.
const MAX_LINKS: usize = 40;
/// These lead to files that are already open. A rename would take such a file from the process that opened it.
const OPEN_FILES: [&str; 4] = ["/dev/stdout", "/dev/stderr", "/dev/fd", "/proc/self/fd"];

pub struct Target {
    place: Place,
    /// The name in messages. Standard output has none.
    shown: Option<String>,
    checksum: Option<Checksum>,
    /// The user has named the file's sum, so a stream gets no byte before that is verified.
    is_verified_first: bool,
    /// If it is wanted: the sha256 of the bytes that became the output, or were found there to be right.
    digest: Option<OnceLock<Sha256Digest>>,
}

enum Place {
    File(PathBuf, NamedBy),
    /// A pipe or a device, or standard output without a path. It is opened once, because closing a pipe ends its reader.
    Stream {
        path: Option<PathBuf>,
        opened: OnceLock<Arc<File>>,
        has_begun: Arc<AtomicBool>,
    },
    /// A file without a name in this directory, for bytes that are unpacked next.
    Aside(PathBuf, OnceLock<Arc<File>>),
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
    /// `own_name` is used where the user names no file.
    pub fn new(named: Option<&Path>, own_name: impl Fn() -> Result<OsString>) -> Result<Self> {
        let Some(path) = named else { return Self::named_by_origin(own_name()?.as_ref()) };
        if path == Path::new("-") {
            return Ok(Self::stream(None));
        }
        if OPEN_FILES.map(Path::new).iter().any(|open| path == *open || path.parent() == Some(open))
            && !path.is_dir()
        {
            return Ok(Self::stream(Some(path)));
        }
        // As with curl and wget: into a directory, under its own name.
        if path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
            let file = path.join(own_name()?);
            fs::create_dir_all(path).with_context(|| format!("cannot create {}", path.display()))?;
            return Self::named_by_origin(&file);
        }
        Self::at(
            &follow_links(path).with_context(|| format!("cannot write to {}", path.display()))?,
            NamedBy::User,
        )
    }

    /// A file whose name comes from a listing or a URL.
    pub fn named_by_origin(path: &Path) -> Result<Self> {
        Self::at(path, NamedBy::Origin)
    }

    /// For a file in `directory` that [`Self::into_file`] returns.
    pub fn aside_in(directory: &Path) -> Self {
        Self::of(Place::Aside(directory.to_owned(), OnceLock::new()), None)
    }

    /// `has_digest` says that the user has named the file's sha256.
    pub fn checked(self, checksum: Option<Checksum>, has_digest: bool) -> Self {
        let is_null = matches!(&self.place, Place::Stream { path: Some(path), .. } if path == "/dev/null");
        Self { is_verified_first: checksum.is_some() || (has_digest && !is_null), checksum, ..self }
    }

    /// Names the file by this path in messages, because files in different directories may have the same name.
    pub fn shown_as(self, path: &Path) -> Self {
        Self { shown: Some(path.display().to_string()), ..self }
    }

    /// Makes [`Self::digest`] known, at the cost of reading the file again.
    pub fn hashed(self, is_wanted: bool) -> Self {
        Self { digest: is_wanted.then(OnceLock::new), ..self }
    }

    pub fn digest(&self) -> Option<Sha256Digest> {
        self.digest.as_ref()?.get().copied()
    }

    /// Nothing for standard output, beside which nothing is to be said.
    pub fn name(&self) -> Option<&str> {
        self.shown.as_deref()
    }

    /// True for standard output, a pipe or a device.
    pub fn is_stream(&self) -> bool {
        matches!(self.place, Place::Stream { .. })
    }

    /// The path of an output that is a regular file.
    pub fn path(&self) -> Option<&Path> {
        if let Place::File(path, _) = &self.place { Some(path) } else { None }
    }

    pub fn into_file(self) -> Option<Arc<File>> {
        if let Place::Aside(_, whole) = self.place { whole.into_inner() } else { None }
    }

    /// Fails if the first bytes of a file do not have the checksum.
    pub async fn check(&self, file: &Arc<File>, bytes: u64) -> Result<()> {
        if let Some(digest) = &self.digest {
            let _ = digest.set(digest_of(file, bytes).await?);
        }
        let Some(checksum) = &self.checksum else { return Ok(()) };
        checksum.check(file, bytes).await
    }

    /// Makes the first bytes of a file the output. Their digest has been verified.
    pub async fn write(&self, from: Arc<File>, bytes: u64) -> Result<()> {
        self.check(&from, bytes).await?;
        let mut draft = self.open()?;
        draft.copy(from, bytes).await?;
        draft.flush().await?;
        self.place(draft)
    }

    /// Creates the draft that [`Self::finish`] takes.
    pub fn begin(&self) -> Result<Draft> {
        if self.is_stream() && self.is_verified_first {
            Draft::unnamed(&std::env::temp_dir())
        } else {
            self.open()
        }
    }

    /// Puts a complete draft in its place.
    pub async fn finish(&self, mut draft: Draft) -> Result<()> {
        draft.flush().await?;
        let bytes = draft.file.metadata()?.len();
        if self.is_stream() && !draft.is_stream() {
            return self.write(draft.file, bytes).await;
        }
        self.check(&draft.file, bytes).await?;
        self.place(draft)
    }

    fn of(place: Place, shown: Option<&Path>) -> Self {
        let shown = shown.map(|path| path.display().to_string());
        Self { place, shown, checksum: None, is_verified_first: false, digest: None }
    }

    fn stream(path: Option<&Path>) -> Self {
        let (opened, has_begun) = Default::default();
        Self::of(Place::Stream { path: path.map(Path::to_owned), opened, has_begun }, path)
    }

    fn at(path: &Path, named_by: NamedBy) -> Result<Self> {
        let is_followed = named_by == NamedBy::User || !path.is_symlink();
        ensure!(!path.is_dir(), "{} is a directory; name a file with -o", path.display());
        if is_followed && fs::metadata(path).is_ok_and(|there| !there.is_file()) {
            return Ok(Self::stream(Some(path)));
        }
        let (name, directory) =
            (path.file_name().context("the output path has no file name")?, directory_of(path));
        ensure!(directory.is_dir(), "{} is not a directory; create it first", directory.display());
        Ok(Self::of(Place::File(directory.join(name), named_by), Some(name.as_ref())))
    }

    fn open(&self) -> Result<Draft> {
        match &self.place {
            Place::Aside(directory, _) => Draft::unnamed(directory),
            Place::File(path, named_by) => {
                let exists = fs::symlink_metadata(path).is_ok_and(|there| there.is_file());
                // As curl makes files: the umask takes away what it says. What is there may be private.
                match Draft::new(directory_of(path), if exists { 0o600 } else { 0o666 }) {
                    Err(error) if is_refused(&error) && is_writable(path, *named_by) => {
                        Draft::unnamed(&std::env::temp_dir())
                    }
                    made => {
                        made.with_context(|| format!("cannot write into {}", directory_of(path).display()))
                    }
                }
            }
            Place::Stream { path, opened, has_begun } => {
                let name = self.name().unwrap_or("standard output");
                ensure!(
                    !has_begun.load(Ordering::Relaxed),
                    "the download has to start again, but a part has already been written to {name}"
                );
                let file = match (opened.get(), path) {
                    (Some(file), _) => Ok(Arc::clone(file)),
                    (None, Some(path)) => File::create(path).map(Arc::new),
                    (None, None) => standard_output().map(Arc::new),
                };
                let file = file.with_context(|| format!("cannot open {name}"))?;
                Ok(Draft::stream(opened.get_or_init(|| file).clone(), has_begun.clone()))
            }
        }
    }

    fn place(&self, mut draft: Draft) -> Result<()> {
        match &self.place {
            Place::File(path, named_by) => {
                replace(path, &draft, *named_by).with_context(|| format!("cannot replace {}", path.display()))
            }
            Place::Aside(_, whole) => {
                draft.file.rewind()?;
                whole.set(draft.file).ok().context("the file was written twice")
            }
            Place::Stream { .. } => Ok(()),
        }
    }
}

/// A non-blocking pipe would refuse writes while its reader is busy. Opening it again gives a blocking descriptor.
fn standard_output() -> io::Result<File> {
    let own = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let is_blocking = !rustix::fs::fcntl_getfl(&own)?.contains(rustix::fs::OFlags::NONBLOCK);
    Ok(if is_blocking { own } else { File::options().append(true).open("/dev/stdout").unwrap_or(own) })
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."))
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
            // The owner and the permissions stay, as far as this user and the file system can set them.
            let _ = fchown(&draft.file, None, Some(before.gid()));
            let _ = fchown(&draft.file, Some(before.uid()), None);
            match draft.file.set_permissions(Permissions::from_mode(before.mode() & 0o777)) {
                Err(error) if !is_refused(&error) => return Err(error),
                _ => {}
            }
        }
        match draft.rename(path) {
            Err(error) if is_refused(&error) => {}
            renamed => return renamed,
        }
    }
    (&*draft.file).rewind()?;
    // As hf does. For a file that the user has named, curl fails here and keeps it.
    if named_by == NamedBy::Origin && !is_writable(path, named_by) && fs::symlink_metadata(path).is_ok() {
        fs::remove_file(path)?;
    }
    // Not in steps, so that Ctrl-C does not leave half a file.
    let (is_new, mut output) = (!path.exists(), File::create(path)?);
    let written = io::copy(&mut &*draft.file, &mut output).and_then(|_| flush(output));
    if written.is_err() && is_new {
        let _ = fs::remove_file(path);
    }
    written
}

/// True if the file can be overwritten without a change to another one that the user has not named.
fn is_writable(path: &Path, named_by: NamedBy) -> bool {
    rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok()
        && (named_by == NamedBy::User || !is_link(path))
}

/// True for a symbolic link, and for a file with several hard links.
fn is_link(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|there| there.is_symlink() || there.nlink() > 1)
}

/// True if a call can never succeed here, as for a mount point, another user's directory or a mounted bucket.
fn is_refused(error: &io::Error) -> bool {
    use ErrorKind::*;
    [AlreadyExists, CrossesDevices, PermissionDenied, ReadOnlyFilesystem, ResourceBusy, Unsupported]
        .contains(&error.kind())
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::found::file_name_of;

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
