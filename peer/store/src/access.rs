//! The key of a task's table, and the mark of a task that anybody may have (`docs/adr/0023`). The mark lies in the task's directory, and
//! goes with it.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::error::StoreError;
use crate::layer::{Layer, PUBLIC};
use crate::store::Store;

impl Store {
    /// Not synced, and of a small file in memory only: a mark that is lost costs one request.
    pub fn mark_public(&self, layer: &Arc<Layer>) -> Result<(), StoreError> {
        if layer.public.swap(true, Ordering::Relaxed) || layer.is_small() {
            return Ok(());
        }
        // After an eviction the directory may be that of another table.
        let _naming = self.naming.lock();
        if !self.holds(layer) {
            return Ok(());
        }
        let path = layer.file(PUBLIC);
        File::create(&path).map(drop).map_err(StoreError::io(path))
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
}
