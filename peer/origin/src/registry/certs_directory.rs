//! containerd's certs.d as it stands now: containerd reads it for each pull, and so does whoever pulls for it.

use std::collections::BTreeMap;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::registry::certs::{self, Host};

/// The files are looked at once for all the reads that begin within this time.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The longest that a read waits for the files to be looked at: a disk that hangs must not hold it up.
pub(crate) const LOOK_WITHIN: Duration = Duration::from_millis(500);
/// Files whose changes are seen; a directory for each of some hundred registries has fewer.
const MAX_WATCHED: usize = 4096;

/// The settings in the directory, with a client `C` for each host, and the time of the last look at them.
pub(crate) struct CertsDirectory<C> {
    path: PathBuf,
    client: Box<MakeClient<C>>,
    known: Mutex<Known<C>>,
}

/// The error is for people.
type MakeClient<C> = dyn Fn(&Host) -> Result<C, String> + Send + Sync;

struct Known<C> {
    listing: Arc<Listing<C>>,
    looked: Instant,
}

/// The directory as it was read once.
pub(crate) struct Listing<C> {
    /// By the registry that they are for; the server comes last.
    pub hosts: BTreeMap<String, Vec<Listed<C>>>,
    /// Messages about settings that are not followed.
    pub faults: Vec<String>,
    /// Certificates and keys, which may lie elsewhere.
    files: Vec<PathBuf>,
    state: Vec<FileState>,
}

pub(crate) struct Listed<C> {
    pub host: Host,
    pub client: C,
}

/// Inode, time of the last change and length; none for a file that is not there.
type FileState = (PathBuf, Option<(u64, i64, i64, u64)>);

impl<C> fmt::Debug for CertsDirectory<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CertsDirectory({})", self.path.display())
    }
}

impl<C> CertsDirectory<C> {
    pub fn open(path: PathBuf, client: impl Fn(&Host) -> Result<C, String> + Send + Sync + 'static) -> Self {
        let listing = Arc::new(Listing::read(&path, &client));
        Self { path, client: Box::new(client), known: Mutex::new(Known { listing, looked: Instant::now() }) }
    }

    pub fn now(&self) -> Arc<Listing<C>> {
        self.known.lock().listing.clone()
    }

    /// True when a [`Self::look`] is due and this caller is the one who has to do it.
    pub fn is_due(&self) -> bool {
        let mut known = self.known.lock();
        let due = known.looked.elapsed() >= LOOK_EVERY;
        if due {
            known.looked = Instant::now();
        }
        due
    }

    /// Reads the directory again if anything in it has changed.
    pub fn look(&self) {
        let before = self.now();
        if state(&self.path, &before.files) != before.state {
            tracing::info!(directory = %self.path.display(), "the certificate directory has changed; reloading it");
            let listing = Arc::new(Listing::read(&self.path, &self.client));
            self.known.lock().listing = listing;
        }
    }
}

impl<C> Listing<C> {
    /// For a registry, or for all that have nothing of their own.
    pub fn of(&self, registry: &str) -> Option<&Vec<Listed<C>>> {
        self.hosts.get(registry).or_else(|| self.hosts.get(certs::DEFAULT))
    }

    fn read(directory: &Path, client: &(impl Fn(&Host) -> Result<C, String> + ?Sized)) -> Self {
        let (hosts, faults) = (BTreeMap::new(), Vec::new());
        let mut this = Self { hosts, faults, files: Vec::new(), state: Vec::new() };
        // Before the files are read: what changes meanwhile is seen by the next look.
        let inside = state(directory, &[]);
        for (registry, found) in certs::load(directory) {
            this.faults.extend(found.faults.iter().map(|fault| format!("{registry}: {fault}")));
            for host in found.hosts.into_iter().chain([found.server]) {
                this.files.extend(host.files().map(Path::to_owned));
                match client(&host) {
                    Ok(client) => {
                        this.hosts.entry(registry.clone()).or_default().push(Listed { host, client });
                    }
                    Err(fault) => this.faults.push(format!("{registry}: {fault}")),
                }
            }
        }
        this.state = inside.into_iter().chain(this.files.iter().map(|file| state_of(file))).collect();
        for fault in &this.faults {
            tracing::warn!(directory = %directory.display(), "{fault}");
        }
        this
    }
}

/// Of the directories, of what is in them and below, and of `files` elsewhere.
fn state(directories: &Path, files: &[PathBuf]) -> Vec<FileState> {
    let roots: Vec<PathBuf> = std::env::split_paths(directories).collect();
    let registries: Vec<PathBuf> = roots.iter().flat_map(|root| certs::entries(root)).collect();
    let inside = registries.iter().flat_map(|registry| certs::entries(registry));
    let all = roots.iter().cloned().chain(registries.iter().cloned()).chain(inside);
    let inside = all.take(MAX_WATCHED).map(|path| state_of(&path));
    inside.chain(files.iter().map(|file| state_of(file))).collect()
}

fn state_of(path: &Path) -> FileState {
    let found = std::fs::metadata(path).ok();
    let state = found.map(|found| (found.ino(), found.ctime(), found.ctime_nsec(), found.len()));
    (path.to_owned(), state)
}
