//! Builds the owner of each group, from the bottom up.

use std::sync::Arc;

use d7y_chassis::spans::Spans;
use d7y_store::Store;

use crate::access::Access;
use crate::cache::Cache;
use crate::cache::completion::Completer;
use crate::config::EngineParts;
use crate::content::OriginReads;
use crate::fetch::downloader::Downloader;
use crate::open::Opener;
use crate::read::Files;
use crate::serve::Uploads;

/// The parts of the engine that the daemon calls.
pub struct Engine {
    pub access: Arc<Access>,
    pub downloader: Arc<Downloader>,
    pub opener: Arc<Opener>,
    pub cache: Arc<Cache>,
    pub completer: Arc<Completer>,
    pub files: Arc<Files>,
    pub uploads: Arc<Uploads>,
}

impl Engine {
    /// Also returns the fetch loop, which the caller runs in a task.
    pub fn new(
        store: &Arc<Store>,
        parts: &EngineParts,
        spans: Spans,
    ) -> (Self, impl Future<Output = ()> + Send + use<>) {
        let reads = OriginReads::new(store, parts);
        let access = Access::new(parts, &reads);
        let (downloader, fetch_loop) = Downloader::new(parts, &reads, &access);
        let opener = Opener::new(parts, &reads, &access, &downloader);
        let cache = Cache::new(store, parts, &opener);
        // Before anything is counted towards the store's limit, which the layers of images are not.
        let completer = Completer::new(store, parts, &opener);
        let files = Files::new(store, parts, &opener);
        let uploads = Uploads::new(&reads, parts, spans, &opener);
        (Self { access, downloader, opener, cache, completer, files, uploads }, fetch_loop)
    }
}
