//! Tasks that a person wants kept (`d7y task pin`). The mark lies in the task's directory, and goes with it.

use std::io;
use std::sync::atomic::Ordering;

use d7y_chassis::durable::{self, Readers};

use crate::error::StoreError;
use crate::layer::{Layer, RETAINED};

impl Layer {
    /// It is not evicted from now on, also after a restart. It still counts towards the limit.
    pub fn retain(&self) -> Result<(), StoreError> {
        let path = self.file(RETAINED);
        durable::replace(&path, b"\n", Readers::None).map_err(StoreError::io(path))?;
        self.retained.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub fn release(&self) -> Result<(), StoreError> {
        let path = self.file(RETAINED);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(StoreError::io(path)(error)),
            _ => self.retained.store(false, Ordering::Relaxed),
        }
        Ok(())
    }

    pub fn is_retained(&self) -> bool {
        self.retained.load(Ordering::Relaxed)
    }
}
