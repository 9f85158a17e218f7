//! `file://`: paths of this machine, as a rule of a network file system, below the roots that the configuration names.
//!
//! Any call of such a file system may hang for ever, `close` too. So all are made by threads that nothing else needs and nobody joins, of
//! which each root has a bounded number.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use d7y_types::FileVersion;
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags, StatxTimestamp};
use rustix::io::Errno;
use tokio::sync::{Semaphore, mpsc};

use crate::error::{OriginError, TreeFault, Wait};
use crate::net::RetryPolicy;
use crate::tree::client::{ListedKind, MAX_ENTRIES, TreePath, TreeRead, expect_version};
use crate::tree::tree_url::TreeUrl;

/// More than the engine reads files at a time.
const THREADS_PER_ROOT: usize = 64;
const READ_BYTES: u64 = 256 << 10;
/// Names on the way to one file, those in links included; each may cost a descriptor.
const MAX_STEPS: usize = 256;
/// The `f_type` of squashfs, EROFS, ISO 9660, cramfs and romfs. Their inodes and times are what the maker of an image has written, and two
/// images that are built reproducibly have the same. So is their `f_fsid`, which may be that of the loop device.
const IMAGES: [u32; 5] = [0x7371_7368, 0xe0f5_e1e2, 0x9660, 0x28cd_3d45, 0x7275];

/// `origin.fileRoots`.
#[derive(Debug)]
pub(crate) struct FileRoots(Vec<FileRoot>);

#[derive(Debug, Clone)]
struct FileRoot {
    path: PathBuf,
    threads: Arc<Semaphore>,
}

impl FileRoots {
    /// Touches none of them: they may be mounted later, or hang.
    pub fn new(paths: &[PathBuf]) -> Self {
        let root = |path: &PathBuf| FileRoot {
            path: path.clone(),
            threads: Arc::new(Semaphore::new(THREADS_PER_ROOT)),
        };
        Self(paths.iter().map(root).collect())
    }

    pub(crate) fn find(&self, url: &TreeUrl, timeout: Duration) -> Result<DiskPath, OriginError> {
        let names = url.names.iter().map(|name| OsStr::from_bytes(name));
        let path: PathBuf = std::iter::once(OsStr::new("/")).chain(names).collect();
        let inside = self.0.iter().filter_map(|root| Some((root, path.strip_prefix(&root.path).ok()?)));
        let Some((root, below)) = inside.min_by_key(|(_, below)| below.as_os_str().len()) else {
            return Err(TreeFault::Denied
                .at(url, "the path is not under any of origin.fileRoots in the peer's configuration"));
        };
        Ok(DiskPath { root: root.clone(), below: below.to_owned(), url: url.clone(), timeout })
    }
}

#[derive(Clone)]
pub(crate) struct DiskPath {
    root: FileRoot,
    below: PathBuf,
    url: TreeUrl,
    /// For each answer of the file system.
    timeout: Duration,
}

type ToReader<T> = mpsc::Sender<Result<T, OriginError>>;

/// The answers of one thread, which ends at its next one when this is dropped.
struct DiskAnswers<T> {
    from: mpsc::Receiver<Result<T, OriginError>>,
    place: String,
    timeout: Duration,
}

#[async_trait]
impl TreePath for DiskPath {
    async fn version(&self, retry_policy: &mut RetryPolicy) -> Result<FileVersion, OriginError> {
        self.once(retry_policy, |path| path.version_of(&path.open()?)).await
    }

    async fn read(
        &self,
        version: &FileVersion,
        range: Range<u64>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Box<dyn TreeRead>, OriginError> {
        let version = version.clone();
        Ok(Box::new(self.start(retry_policy, move |path, to| path.send(&version, range, to)).await?))
    }

    async fn entries(
        &self,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Vec<(Vec<u8>, ListedKind)>, OriginError> {
        self.once(retry_policy, |path| list(&path.walk()?).map_err(|error| path.failed(&error))).await
    }
}

#[async_trait]
impl TreeRead for DiskAnswers<Bytes> {
    async fn next(&mut self, retry_policy: &mut RetryPolicy) -> Result<Option<Bytes>, OriginError> {
        self.receive(retry_policy).await
    }
}

impl<T> DiskAnswers<T> {
    async fn receive(&mut self, retry_policy: &mut RetryPolicy) -> Result<Option<T>, OriginError> {
        retry_policy.run(&self.place, Wait::Body, self.timeout, self.from.recv()).await?.transpose()
    }
}

impl DiskPath {
    async fn once<T: Send + 'static>(
        &self,
        retry_policy: &mut RetryPolicy,
        work: impl FnOnce(&Self) -> Result<T, OriginError> + Send + 'static,
    ) -> Result<T, OriginError> {
        let answer = |path: &Self, to: &ToReader<T>| work(path).map(|done| drop(to.blocking_send(Ok(done))));
        let answer = self.start(retry_policy, answer).await?.receive(retry_policy).await?;
        answer.ok_or_else(|| {
            TreeFault::Unusable.at(&self.url, "the thread that was reading the file ended unexpectedly")
        })
    }

    async fn start<T: Send + 'static>(
        &self,
        retry_policy: &mut RetryPolicy,
        work: impl FnOnce(&Self, &ToReader<T>) -> Result<(), OriginError> + Send + 'static,
    ) -> Result<DiskAnswers<T>, OriginError> {
        let (path, place, (to, from)) = (self.clone(), self.url.to_string(), mpsc::channel(1));
        let free = self.root.threads.clone().acquire_owned();
        let thread =
            retry_policy.run(&place, Wait::Body, self.timeout, free).await?.expect("it is never closed");
        let run = move || {
            let _thread = thread;
            if let Err(error) = work(&path, &to) {
                // Nobody may wait for it any more.
                let _ = to.blocking_send(Err(error));
            }
        };
        std::thread::Builder::new()
            .name("file origin".into())
            .spawn(run)
            .map_err(|error| self.failed(&error))?;
        Ok(DiskAnswers { from, place, timeout: self.timeout })
    }

    /// Each part counts only if the file is of this version after it was read.
    fn send(
        &self,
        version: &FileVersion,
        range: Range<u64>,
        to: &ToReader<Bytes>,
    ) -> Result<(), OriginError> {
        let file = self.open()?;
        for at in range.clone().step_by(READ_BYTES as usize) {
            let mut part = vec![0; READ_BYTES.min(range.end - at) as usize];
            let read = file.read_exact_at(&mut part, at);
            expect_version(&self.url, &self.version_of(&file)?, version)?;
            read.map_err(|error| self.failed(&error))?;
            if to.blocking_send(Ok(part.into())).is_err() {
                break;
            }
        }
        Ok(())
    }

    /// The hosts that mount one file system agree on all of this. A copy at the same path of another host has another time of change,
    /// which no program can set. NFS is made to ask its server: it would answer from its cache for up to a minute.
    fn version_of(&self, file: &File) -> Result<FileVersion, OriginError> {
        let of = rustix::fs::statx(
            file,
            "",
            AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC,
            StatxFlags::BASIC_STATS,
        );
        let of = of.map_err(|error| self.failed(&error.into()))?;
        let time = |time: StatxTimestamp| format!("{}.{}", time.tv_sec, time.tv_nsec);
        let entity_tag = format!("{}-{}-{}", of.stx_ino, time(of.stx_ctime), time(of.stx_mtime));
        Ok(FileVersion { entity_tag, bytes: Some(of.stx_size), ..FileVersion::default() })
    }

    /// Opening a FIFO waits, and opening a device acts: only what is known to be a file is opened. NFS asks its server anew then.
    fn open(&self) -> Result<File, OriginError> {
        let found = self.walk()?;
        if !found.metadata().map_err(|error| self.failed(&error))?.is_file() {
            return Err(TreeFault::Absent.at(&self.url, "not a regular file; use -r to download a directory"));
        }
        let system = rustix::fs::fstatfs(&found).map_err(|error| self.failed(&error.into()))?;
        if IMAGES.contains(&(system.f_type as u32)) {
            let problem = "the file is in a mounted image, where modification times do not identify versions; download \
             the image file itself, or copy this file out";
            return Err(TreeFault::Denied.at(&self.url, problem));
        }
        File::open(by_descriptor(&found)).map_err(|error| self.failed(&error))
    }

    fn walk(&self) -> Result<File, OriginError> {
        let root = without_links(&self.root.path).map_err(|error| match error {
            Errno::NOTDIR => TreeFault::Denied.at(
                &self.url,
                "its root is not a directory, or is reached through a symbolic link; write it in origin.fileRoots as `realpath` prints it",
            ),
            other => self.failed(&other.into()),
        })?;
        let found = beneath(root, &self.below).map_err(|error| self.failed(&error))?;
        found.ok_or_else(|| {
            TreeFault::Denied.at(
                &self.url,
                "a symbolic link in the path is absolute, leads out of its root, or forms a loop",
            )
        })
    }

    fn failed(&self, error: &io::Error) -> OriginError {
        use io::ErrorKind::{InvalidFilename, NotADirectory, NotFound, PermissionDenied};
        let fault = match error.kind() {
            NotFound | NotADirectory | InvalidFilename => TreeFault::Absent,
            PermissionDenied => TreeFault::Denied,
            _ => TreeFault::Passing,
        };
        fault.at(&self.url, error.to_string())
    }
}

/// An `O_PATH` descriptor of a root. Whoever may write above it, as in an export or in another root, could put a link in its place.
fn without_links(root: &Path) -> Result<File, Errno> {
    let flags = OFlags::PATH | OFlags::CLOEXEC | OFlags::DIRECTORY | OFlags::NOFOLLOW;
    let top = rustix::fs::open("/", flags, Mode::empty())?;
    root.iter()
        .try_fold(top, |here, name| rustix::fs::openat(here, name, flags, Mode::empty()))
        .map(File::from)
}

/// An `O_PATH` descriptor of what a path names, unless it leads out of the root.
///
/// This is `openat2` with `RESOLVE_BENEATH`, which systemd's `RestrictSUIDSGID` takes from the peer. The kernel follows no link and sees no
/// `..`, so that nothing that is renamed meanwhile leads elsewhere.
fn beneath(root: File, below: &Path) -> io::Result<Option<File>> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let mut here = root;
    let (mut above, mut ahead) = (Vec::new(), below.iter().rev().map(OsStr::to_owned).collect::<Vec<_>>());
    for _ in 0..MAX_STEPS {
        let Some(name) = ahead.pop() else { return Ok(Some(here)) };
        match name.as_bytes() {
            b"/" => return Ok(None),
            b"." => {}
            b".." => match above.pop() {
                Some(parent) => here = parent,
                None => return Ok(None),
            },
            _ => {
                let open =
                    |kind| rustix::fs::openat(&here, &name, flags | OFlags::NOFOLLOW | kind, Mode::empty());
                // Only who asks for a directory sets an automount off.
                let found = File::from(match open(OFlags::DIRECTORY) {
                    Err(Errno::NOTDIR) => open(OFlags::empty())?,
                    other => other?,
                });
                if found.metadata()?.is_symlink() {
                    let target =
                        OsString::from_vec(rustix::fs::readlinkat(&found, "", Vec::new())?.into_bytes());
                    ahead.extend(Path::new(&target).iter().rev().map(OsStr::to_owned));
                } else {
                    above.push(std::mem::replace(&mut here, found));
                }
            }
        }
    }
    Ok(None)
}

fn by_descriptor(found: &File) -> String {
    format!("/proc/self/fd/{}", found.as_raw_fd())
}

fn list(directory: &File) -> io::Result<Vec<(Vec<u8>, ListedKind)>> {
    let entries = std::fs::read_dir(by_descriptor(directory))?.take(MAX_ENTRIES + 1).map(|entry| {
        let entry = entry?;
        let kind = match entry.file_type()? {
            kind if kind.is_file() => ListedKind::File,
            kind if kind.is_dir() => ListedKind::Directory,
            _ => ListedKind::Other,
        };
        Ok((entry.file_name().into_vec(), kind))
    });
    entries.collect()
}
