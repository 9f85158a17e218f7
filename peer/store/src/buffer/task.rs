//! The state of a [`StoredTask`]'s chunks that the disk has not taken yet.

use bytes::Bytes;
use d7y_chassis::clock::now;
use d7y_peer_core::{BufferedTask, Piece, Place};

use super::backlog::{copy_of, expand};
use crate::task::StoredTask;

impl StoredTask {
    /// Grows with each chunk that arrives, whether it is written or waits for the disk.
    pub fn progress(&self) -> u32 {
        self.readable().count() + self.backlog.arrivals()
    }

    /// True when a chunk's frame is written, or waits for the disk.
    pub fn has_frame(&self, number: u32) -> bool {
        // In this order, because a chunk gets its bit before it leaves the memory.
        matches!(self.backlog.place(number), Place::Memory(_)) || self.shareable().get(number)
    }

    /// The bits of the chunks that children are told of.
    pub fn offered(&self) -> Vec<u8> {
        let (buffered, mut bits) =
            (self.backlog.offered_in(0..self.chunk_count()), self.shareable().to_bytes());
        buffered.into_iter().for_each(|number| bits[number as usize / 8] |= 1 << (number % 8));
        bits
    }

    /// False for a chunk that may be discarded before a child has requested it.
    pub fn may_announce(&self, number: u32) -> bool {
        !matches!(self.backlog.place(number), Place::Memory(_))
            || !self.backlog.offered_in(number..number + 1).is_empty()
    }

    /// True when a chunk's data is only in memory.
    pub fn awaits_disk(&self, number: u32) -> bool {
        self.backlog.look(|task| task.piece(number)?.data.as_ref().map(drop)).is_some()
    }

    /// The verified bytes of a chunk that waits for the disk. The caller reads them, so the chunk may be discarded afterwards.
    pub fn read_unwritten(&self, number: u32) -> Option<Bytes> {
        self.unwritten(number, true)?.data
    }

    /// The same for the frame that is uploaded. A node keeps the chunk for its own programs, so it passes no `is_read`.
    pub fn send_unwritten(&self, number: u32, is_read: bool) -> Option<Bytes> {
        self.unwritten(number, is_read)?.frame
    }

    /// A chunk that cannot be restored is discarded, so that it is fetched again.
    pub(crate) fn unwritten(&self, number: u32, is_read: bool) -> Option<Piece> {
        let piece = expand(&self.backlog.look(|task| task.piece(number).cloned())?);
        match piece {
            None => self.backlog.change(|rules, key| rules.pieces.discard(key, number, now())),
            Some(_) if is_read => self.backlog.note_read(number),
            Some(_) => {}
        }
        piece
    }

    /// True while any chunk waits for the disk.
    pub fn is_writing(&self) -> bool {
        self.backlog.look(|task| Some(task.is_empty())) == Some(false)
    }

    /// Waits until [`Self::is_writing`] is false. The future does not keep the layer from being evicted.
    pub fn writes_end(&self) -> impl Future<Output = ()> + use<> {
        let (buffer, key) = (self.backlog.buffer.clone(), self.backlog.key);
        async move { buffer.wait_until(|rules| rules.pieces.task(key).is_none_or(BufferedTask::is_empty)).await }
    }

    /// Waits until a download in order may take another chunk.
    pub async fn room(&self) {
        self.backlog.room().await;
    }

    /// From now on all chunks go to the page cache at once, because a mounted device needs them.
    pub fn write_through(&self) {
        self.backlog.bypass();
    }

    /// True when some chunk was discarded, and is not written yet.
    pub fn has_discarded(&self) -> bool {
        self.backlog.look(|task| Some(task.has_discarded())) == Some(true)
    }

    /// The chunks that were discarded since the last call. `None` if children need no new map.
    pub fn take_discarded(&self) -> Option<Vec<u32>> {
        self.backlog.look(|task| task.changes.as_ref().map(drop))?;
        self.backlog.change(|rules, key| rules.pieces.add_task(key).changes.take())
    }

    /// Keeps a verified copy of a stored chunk in memory, for [`Self::send_copy`].
    pub fn add_copy(&self, number: u32, verified: &[u8]) {
        let data = copy_of(verified);
        self.backlog.change(|rules, key| rules.copies.add((key, number), data, now()));
    }

    pub fn send_copy(&self, number: u32) -> Option<Bytes> {
        self.backlog.buffer.rules.lock().copies.send((self.backlog.key, number))
    }
}
