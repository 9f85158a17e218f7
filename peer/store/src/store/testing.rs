//! Writes chunks as an earlier release did, for tests.

use super::Store;
use crate::error::StoreError;
use crate::form::Forms;
use crate::task::StoredTask;

impl Store {
    /// Keeps a chunk of a layer with a pack as release 0.5.0 did: a seed has only its frame.
    pub fn keep_compressed(
        &self,
        task: &StoredTask,
        number: u32,
        frame: &[u8],
        data: &[u8],
    ) -> Result<(), StoreError> {
        let data = self.keeps_devices().then_some(data);
        self.keep_forms(task, number, Forms { frame: Some(frame), data, may_discard: false })
    }
}
