//! Builds the owner of each group, from the bottom up.

use std::io;
use std::sync::Arc;

use d7y_chassis::spans::Spans;
use d7y_store::Store;

use crate::access::Access;
use crate::cache::Cache;
use crate::cache::completion::Completer;
use crate::config::EngineParts;
use crate::documents::Documents;
use crate::fetch::downloader::Downloader;
use crate::index::Opener;
use crate::origin::OriginReads;
use crate::read::Files;
use crate::serve::Uploads;
use crate::traces::{Shelf, Traces};

/// The parts of the engine that the daemon calls.
pub struct Engine {
    pub access: Arc<Access>,
    pub downloader: Arc<Downloader>,
    pub opener: Arc<Opener>,
    pub cache: Arc<Cache>,
    pub completer: Arc<Completer>,
    pub files: Arc<Files>,
    pub uploads: Arc<Uploads>,
    pub traces: Arc<Traces>,
    pub documents: Arc<Documents>,
}

impl Engine {
    /// Also returns the fetch loop, which the caller runs in a task.
    pub fn new(
        store: &Arc<Store>,
        parts: &EngineParts,
        spans: Spans,
    ) -> io::Result<(Self, impl Future<Output = ()> + Send + use<>)> {
        let shelf = Arc::new(Shelf::open(store.directory().join("traces"), store.clone())?);
        let reads = OriginReads::new(store, parts);
        let access = Access::new(parts, &reads);
        let (downloader, fetch_loop) = Downloader::new(parts, &reads, &access);
        let opener = Opener::new(parts, &reads, &access, &downloader);
        let cache = Cache::new(store, parts, &opener);
        // Before anything is counted towards the store's limit, which the layers of images are not.
        let completer = Completer::new(store, parts, &opener);
        let files = Files::new(store, parts, &opener);
        let documents = Documents::new(store, parts, &shelf, &opener);
        let traces = Traces::new(store, parts, shelf, downloader.clone());
        let uploads = Uploads::new(&reads, parts, spans, &opener, documents.clone());
        Ok((
            Self { access, downloader, opener, cache, completer, files, uploads, traces, documents },
            fetch_loop,
        ))
    }
}
