//! containerd's certs.d as it stands now: containerd reads it for each pull, and so does whoever pulls for it.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::registry::certs;
use crate::registry::clients::{Clients, Listed};

/// The files are looked at once for all the reads that begin within this time.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The longest that a read waits for the files to be looked at: a disk that hangs must not hold it up.
const LOOK_WITHIN: Duration = Duration::from_millis(500);
/// Files whose changes are seen; a directory for each of some hundred registries has fewer.
const MAX_WATCHED: usize = 4096;

/// The settings in the directory, with a client for each host, and the time of the last look at them.
#[derive(Debug)]
pub(crate) struct CertsDirectory {
    path: PathBuf,
    clients: Clients,
    listing: Mutex<Arc<Listing>>,
    looked: Mutex<Instant>,
}

/// The directory as it was read once.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// By the registry that they are for; the server comes last.
    pub hosts: BTreeMap<String, Vec<Listed>>,
    /// Messages about settings that are not followed.
    pub faults: Vec<String>,
    /// Certificates and keys, which may lie elsewhere.
    files: Vec<PathBuf>,
    state: Vec<FileState>,
}

/// Inode, time of the last change and length; none for a file that is not there.
type FileState = (PathBuf, Option<(u64, i64, i64, u64)>);

impl CertsDirectory {
    pub fn open(path: PathBuf, clients: Clients) -> Self {
        let listing = Mutex::new(Arc::new(Listing::read(&path, &clients)));
        Self { path, clients, listing, looked: Mutex::new(Instant::now()) }
    }

    pub fn now(&self) -> Arc<Listing> {
        self.listing.lock().clone()
    }

    /// Takes in what has changed. A read calls this before it asks for its endpoints.
    pub async fn refresh(self: &Arc<Self>) {
        if self.is_due() {
            let this = self.clone();
            // Without an answer in time what was known holds.
            let _ = tokio::time::timeout(LOOK_WITHIN, tokio::task::spawn_blocking(move || this.look())).await;
        }
    }

    /// True when a [`Self::look`] is due and this caller is the one who has to do it.
    fn is_due(&self) -> bool {
        let mut looked = self.looked.lock();
        let due = looked.elapsed() >= LOOK_EVERY;
        if due {
            *looked = Instant::now();
        }
        due
    }

    /// Reads the directory again if anything in it has changed.
    fn look(&self) {
        let before = self.now();
        if state(&self.path, &before.files) != before.state {
            tracing::info!(directory = %self.path.display(), "the certificate directory has changed; reloading it");
            let listing = Arc::new(Listing::read(&self.path, &self.clients));
            *self.listing.lock() = listing;
        }
    }
}

impl Listing {
    /// For a registry, or for all that have nothing of their own.
    pub fn of(&self, registry: &str) -> Option<&Vec<Listed>> {
        self.hosts.get(registry).or_else(|| self.hosts.get(certs::DEFAULT))
    }

    fn read(directory: &Path, clients: &Clients) -> Self {
        let mut this = Self::default();
        // Before the files are read: what changes meanwhile is seen by the next look.
        let inside = state(directory, &[]);
        for (registry, found) in certs::load(directory) {
            this.faults.extend(found.faults.iter().map(|fault| format!("{registry}: {fault}")));
            for host in found.hosts.into_iter().chain([found.server]) {
                this.files.extend(host.files().map(Path::to_owned));
                match clients.for_host(host) {
                    Ok(listed) => this.hosts.entry(registry.clone()).or_default().push(listed),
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
