//! The recheck of a layer after a boot: chunks that an earlier one has claimed count once they are hashed.

use std::sync::atomic::Ordering;

use super::StoredTask;
use crate::error::StoreError;
use crate::form::Form;
use crate::unverified;

pub struct Recheck<'a> {
    task: &'a StoredTask,
}

impl StoredTask {
    pub fn recheck(&self) -> Recheck<'_> {
        Recheck { task: self }
    }

    /// The number of chunks that are not on the device. Those that an earlier boot wrote count as present until they are hashed.
    pub fn missing_chunks(&self) -> u32 {
        self.chunk_count().saturating_sub(self.device.bits.count() + self.device.unverified.count())
    }

    /// The number of chunks that an earlier boot wrote to the device, and that are not hashed yet.
    pub fn unverified_chunks(&self) -> u32 {
        self.device.unverified.count()
    }

    /// An estimate of the disk space that the missing chunks will take. Frames add about a third to the device.
    pub fn missing_bytes(&self) -> u64 {
        let on_device =
            self.device_bytes / u64::from(self.chunk_count().max(1)) * u64::from(self.missing_chunks());
        if self.pack.is_some() { on_device + on_device / 3 } else { on_device }
    }
}

impl Recheck<'_> {
    /// True once, when there are chunks in [`Self::unverified`]: the caller is to recheck them all.
    pub fn begin(&self) -> bool {
        self.is_due() && !self.task.is_rechecked.swap(true, Ordering::Relaxed)
    }

    /// True while there are chunks in [`Self::unverified`].
    pub fn is_due(&self) -> bool {
        self.task.forms().any(|form| !form.unverified.is_empty())
    }

    pub fn is_unverified(&self, number: u32) -> bool {
        self.task.forms().any(|form| form.unverified.get(number))
    }

    /// Chunks of which an earlier boot has claimed something that is not confirmed yet.
    pub fn unverified(&self) -> Vec<u32> {
        (0..if self.is_due() { self.task.chunk_count() } else { 0 })
            .filter(|n| self.is_unverified(*n))
            .collect()
    }

    /// All chunks are confirmed or withdrawn. Waits for the disk, because a power cut must not lose both the claims and the new bits.
    pub fn end(&self) -> Result<(), StoreError> {
        let mut forms = self.task.forms();
        forms
            .try_for_each(|form| {
                form.bits.sync().and_then(|()| unverified::end(&self.task.directory, form.name))
            })
            .map_err(StoreError::io(&self.task.directory))
    }

    /// Hashes what an earlier boot claims of a chunk: what is as the index says counts from now on, the rest is absent.
    pub fn chunk(&self, number: u32) -> Result<(), StoreError> {
        self.data(number)?;
        self.frame(number)
    }

    pub(crate) fn data(&self, number: u32) -> Result<(), StoreError> {
        if !self.task.device.unverified.get(number) {
            return Ok(());
        }
        let chunk = self.task.chunk(number)?;
        self.decide(&self.task.device, number, self.task.device_matches(&chunk), chunk.bytes())
    }

    pub(crate) fn frame(&self, number: u32) -> Result<(), StoreError> {
        let Some(pack) = self.task.pack.as_ref().filter(|pack| pack.unverified.get(number)) else {
            return Ok(());
        };
        let chunk = self.task.chunk(number)?;
        self.decide(pack, number, self.task.pack_matches(number, &chunk), u64::from(chunk.frame_bytes))
    }

    fn decide(&self, form: &Form, n: u32, is_valid: bool, bytes: u64) -> Result<(), StoreError> {
        if form.decide(n, is_valid).map_err(StoreError::io(&self.task.directory))? {
            self.task.kept.subtract(bytes);
            tracing::debug!(layer = %self.task.digest(), chunk = n, "discarding a corrupt chunk on disk; it will be downloaded again");
        }
        Ok(())
    }
}
