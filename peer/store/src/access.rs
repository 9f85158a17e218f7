//! The key of a task's table, the mark of a task that anybody may have (`docs/adr/0023`), and those of the repositories that have
//! let this node read it (`docs/adr/0024`). Marks are empty files in the task's directory, and go with it.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use crate::error::StoreError;
use crate::layer::{Layer, PUBLIC};
use crate::staging::REFERENCE;
use crate::store::Store;

/// Whether a repository serves a layer to a client without a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    Public,
    Private,
}

impl Store {
    /// Not synced, and of a small file in memory only: a mark that is lost costs one request.
    pub fn mark_public(&self, layer: &Arc<Layer>) -> Result<(), StoreError> {
        if layer.public.swap(true, Ordering::Relaxed) || layer.is_small() {
            return Ok(());
        }
        self.mark(layer, PUBLIC)
    }

    /// Notes that a repository has let this node read a layer just now. Not synced either.
    pub fn mark_proven(&self, layer: &Arc<Layer>, repository: &str) -> Result<(), StoreError> {
        self.mark(layer, &proof_of(repository))
    }

    /// Records a repository's answer to a request without a login. Not synced: the peer asks again for a mark that is lost.
    pub fn mark_visibility(
        &self,
        layer: &Arc<Layer>,
        repository: &str,
        visibility: Visibility,
    ) -> Result<(), StoreError> {
        self.mark(layer, &visibility_mark(repository, visibility))
    }

    fn mark(&self, layer: &Arc<Layer>, name: &str) -> Result<(), StoreError> {
        // After an eviction the directory may be that of another table.
        let _naming = self.contents.naming.lock();
        if !self.holds(layer) {
            return Ok(());
        }
        let path = layer.file(name);
        File::create(&path)
            .and_then(|mark| mark.set_modified(SystemTime::now()))
            .map_err(StoreError::io(path))
    }
}

impl Layer {
    /// Known to all who have the task's table, and not by its [`Self::pack`].
    pub fn table_key(&self) -> [u8; 32] {
        self.table_key
    }

    pub fn is_public(&self) -> bool {
        self.public.load(Ordering::Relaxed)
    }

    /// The time of the last [`Store::mark_proven`]. Blocks on the disk, as does the next.
    pub fn proven_at(&self, repository: &str) -> Option<SystemTime> {
        self.modified(&proof_of(repository))
    }

    /// The time at which its index came.
    pub fn came_at(&self) -> Option<SystemTime> {
        self.modified(REFERENCE)
    }

    /// The answer that [`Store::mark_visibility`] recorded. A layer that was public once stays public. Blocks on the disk.
    pub fn visibility(&self, repository: &str) -> Option<Visibility> {
        let is_marked =
            |visibility: &Visibility| self.file(&visibility_mark(repository, *visibility)).exists();
        [Visibility::Public, Visibility::Private].into_iter().find(is_marked)
    }

    fn modified(&self, name: &str) -> Option<SystemTime> {
        self.file(name).metadata().and_then(|file| file.modified()).ok()
    }
}

fn visibility_mark(repository: &str, visibility: Visibility) -> String {
    let kind = match visibility {
        Visibility::Public => "public",
        Visibility::Private => "private",
    };
    format!("{kind}.{}", blake3::hash(repository.as_bytes()))
}

fn proof_of(repository: &str) -> String {
    format!("proof.{}", blake3::hash(repository.as_bytes()))
}
