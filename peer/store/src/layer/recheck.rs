//! The recheck of a layer after a boot: chunks that an earlier one has claimed count once they are hashed.

use std::sync::atomic::Ordering;

use super::Layer;
use crate::claims::Claims;
use crate::error::StoreError;
use crate::form::Form;

impl Layer {
    /// True once, when there are chunks in [`Self::claimed`]: the caller is to recheck them all.
    pub fn begin_recheck(&self) -> bool {
        let is_claimed = self.forms().any(|form| !form.claims.is_empty());
        is_claimed && !self.is_rechecked.swap(true, Ordering::Relaxed)
    }

    /// Chunks of which an earlier boot has claimed something that is not confirmed yet.
    pub fn claimed(&self) -> Vec<u32> {
        let is_claimed = |n: &u32| self.forms().any(|form| form.claims.get(*n));
        let any = self.forms().any(|form| !form.claims.is_empty());
        (0..if any { self.chunk_count() } else { 0 }).filter(is_claimed).collect()
    }

    /// The number of chunks that are not on the device. Those that an earlier boot wrote count as present until they are hashed.
    pub fn missing_chunks(&self) -> u32 {
        self.chunk_count().saturating_sub(self.device.bits.count() + self.device.claims.count())
    }

    /// An estimate of the disk space that the missing chunks will take. Frames add about a third to the device.
    pub fn missing_bytes(&self) -> u64 {
        let on_device =
            self.device_bytes / u64::from(self.chunk_count().max(1)) * u64::from(self.missing_chunks());
        if self.pack.is_some() { on_device + on_device / 3 } else { on_device }
    }

    /// All chunks are confirmed or withdrawn.
    pub fn end_recheck(&self) -> Result<(), StoreError> {
        let mut forms = self.forms();
        forms
            .try_for_each(|form| Claims::end(&self.directory, form.name))
            .map_err(StoreError::io(&self.directory))
    }

    /// Hashes what an earlier boot claims of a chunk: what is as the index says counts from now on, the rest is absent.
    pub fn recheck(&self, number: u32) -> Result<(), StoreError> {
        self.recheck_data(number)?;
        self.recheck_frame(number)
    }

    pub(crate) fn recheck_data(&self, number: u32) -> Result<(), StoreError> {
        if !self.device.claims.get(number) {
            return Ok(());
        }
        let chunk = self.chunk(number)?;
        self.decide(&self.device, number, self.device_matches(&chunk), chunk.bytes())
    }

    pub(crate) fn recheck_frame(&self, number: u32) -> Result<(), StoreError> {
        let Some(pack) = self.pack.as_ref().filter(|pack| pack.claims.get(number)) else { return Ok(()) };
        let chunk = self.chunk(number)?;
        self.decide(pack, number, self.pack_matches(number, &chunk), u64::from(chunk.frame_bytes))
    }

    fn decide(&self, form: &Form, n: u32, is_valid: bool, bytes: u64) -> Result<(), StoreError> {
        if form.decide(n, is_valid).map_err(StoreError::io(&self.directory))? {
            self.kept.subtract(bytes);
            tracing::warn!(layer = %self.digest(), chunk = n, "discarding a corrupt chunk on disk; it will be downloaded again");
        }
        Ok(())
    }
}
