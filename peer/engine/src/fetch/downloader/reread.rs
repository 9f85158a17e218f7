//! Reads of what is marked as here, for whoever could not read it from the device.

use std::sync::Arc;

use d7y_store::{Scrub, Store, StoredTask};
use d7y_types::{ByteRange, Caller};

use super::Downloader;
use crate::fetch::handle::{Brought, FetchError, ReadKind, Uncached, unreadable};

impl Downloader {
    /// Looks at a range as a scrub does: what is damaged is mended where that can be done, and fetched otherwise. What the
    /// device still does not hold afterwards comes with the answer.
    pub async fn reread(
        &self,
        task: &Arc<StoredTask>,
        range: ByteRange,
        caller: Option<Caller>,
    ) -> Result<Brought, FetchError> {
        let _awake = self.wake(task).await?;
        let numbers: Vec<u32> = task.chunks_in(range).map_err(unreadable)?.collect();
        let (store, of, asked) = (self.store.clone(), task.clone(), numbers.clone());
        let looked = tokio::task::spawn_blocking(move || look(&store, &of, &asked)).await;
        let (from_frames, lost) = looked.unwrap_or((Vec::new(), numbers));
        if lost.is_empty() {
            return Ok(Brought { uncached: from_frames, ..Brought::default() });
        }
        let mut brought = self.ensure_readable(task, lost, ReadKind::Pieces, caller).await?;
        brought.uncached.extend(from_frames);
        Ok(brought)
    }
}

/// The chunks that the device does not give though their frames are here, and the numbers of those that are lost. All others
/// can be read from the device.
fn look(store: &Arc<Store>, task: &Arc<StoredTask>, numbers: &[u32]) -> (Uncached, Vec<u32>) {
    let mut scrub = Scrub::begin(store, task).ok();
    let (mut from_frames, mut lost) = (Vec::new(), Vec::new());
    for number in numbers {
        let checked = scrub.as_mut().and_then(|scrub| scrub.check(*number).ok());
        if checked.is_some_and(|found| !found.data_lost) && task.readable().get(*number) {
            continue;
        }
        match from_frame(task, *number) {
            Some(data) => from_frames.push((*number, data.into())),
            None => lost.push(*number),
        }
    }
    (from_frames, lost)
}

fn from_frame(task: &StoredTask, number: u32) -> Option<Vec<u8>> {
    let frame = task.shareable().get(number).then(|| task.read_frame(number).ok())??;
    d7y_store::decode_chunk(task.chunks().ok()?.get(number as usize)?, &frame).ok()
}
