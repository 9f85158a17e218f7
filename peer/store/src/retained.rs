//! Tasks that a person wants kept (`d7y task pin`). The mark lies in the task's directory or in its slot, and goes with it.

use std::fs::{self, File};
use std::sync::atomic::Ordering;

use d7y_chassis::durable::{self, Readers};

use crate::error::StoreError;
use crate::task::{RETAINED, StoredTask};

impl StoredTask {
    /// It is not evicted from now on, also after a restart. It still counts towards the limit.
    pub fn retain(&self) -> Result<(), StoreError> {
        let path = self.file(RETAINED);
        match &self.small {
            Some(small) => small.segments.set_pinned(self.digest(), true)?,
            None => durable::replace(&path, b"\n", Readers::None).map_err(StoreError::io(path))?,
        }
        self.retained.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Waits until the disk has all of a task that no origin could give again.
    pub fn sync(&self) -> Result<(), StoreError> {
        let directory = self.file("");
        let sync = || {
            for entry in fs::read_dir(&directory)? {
                File::open(entry?.path())?.sync_all()?;
            }
            directory.ancestors().take(2).try_for_each(|path| File::open(path)?.sync_all())
        };
        sync().map_err(StoreError::io(&directory))
    }

    pub fn release(&self) -> Result<(), StoreError> {
        let path = self.file(RETAINED);
        match &self.small {
            Some(small) => small.segments.set_pinned(self.digest(), false)?,
            None => crate::disk::remove_if_exists(&path).map_err(StoreError::io(path))?,
        }
        self.retained.store(false, Ordering::Relaxed);
        Ok(())
    }

    pub fn is_retained(&self) -> bool {
        self.retained.load(Ordering::Relaxed)
    }
}
