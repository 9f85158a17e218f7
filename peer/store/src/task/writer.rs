//! [`ChunkWriter`]: every write of a chunk to a layer's files, and every withdrawal of one.

use std::io;

use super::{StoredTask, WRITERS};
use crate::buffer::{Piece, PieceFiles, is_worth_buffering, piece_of};
use crate::error::StoreError;
use crate::form::{Form, Forms, clone_range};

pub(crate) struct ChunkWriter<'a> {
    task: &'a StoredTask,
}

impl StoredTask {
    pub(crate) fn writer(&self) -> ChunkWriter<'_> {
        ChunkWriter { task: self }
    }
}

impl PieceFiles for StoredTask {
    fn write_buffered(&self, number: u32, piece: &Piece) -> Result<(), StoreError> {
        self.writer().write_forms(number, piece.frame.as_deref(), piece.data.as_deref())
    }
}

impl ChunkWriter<'_> {
    /// Keeps a chunk that the caller has verified: in the write buffer if the disk is behind, and otherwise in the files.
    pub fn keep(&self, number: u32, Forms { frame, data, may_discard }: Forms<'_>) -> Result<(), StoreError> {
        let task = self.task;
        let is_written = (data.is_none() || task.readable().get(number))
            && (frame.is_none() || task.shareable().get(number));
        let is_buffered = !is_written
            && is_worth_buffering(&task.reference, task.content_bytes)
            && (task.reference.is_verbatim() || !task.backlog.passes_start_through())
            && task.backlog.offer(number, || piece_of(frame, data), may_discard, Some(&task.kept));
        if !is_buffered {
            self.write_forms(number, frame, data)?;
            frame.iter().for_each(|_| task.backlog.note_replaced(number));
        }
        Ok(())
    }

    /// The device first: readers wait for it, other peers do not.
    pub fn write_forms(
        &self,
        number: u32,
        frame: Option<&[u8]>,
        data: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        data.map_or(Ok(()), |data| self.keep_data(number, data))?;
        frame.map_or(Ok(()), |frame| self.keep_frame(number, frame))
    }

    /// The bytes that a chunk takes on disk.
    pub fn cost(&self, frame: &[u8], data: &[u8]) -> u64 {
        let frame = if self.task.pack.is_some() { frame.len() } else { 0 };
        (frame + data.len()) as u64
    }

    pub fn keep_frame(&self, number: u32, frame: &[u8]) -> Result<(), StoreError> {
        // A file's frames are its data.
        let Some(pack) = &self.task.pack else { return self.keep_data(number, frame) };
        let offset = self.task.chunk(number)?.pack_offset;
        self.write(pack, number, frame, offset)
    }

    /// A valid chunk is not written again: it may be mounted.
    pub fn keep_data(&self, number: u32, data: &[u8]) -> Result<(), StoreError> {
        let offset = self.task.chunk(number)?.device_range().offset;
        self.write(&self.task.device, number, data, offset)
    }

    fn write(&self, form: &Form, number: u32, bytes: &[u8], offset: u64) -> Result<(), StoreError> {
        let _writing = self.writing(number);
        if form.bits.get(number) {
            return Ok(());
        }
        form.write(bytes, offset).map_err(StoreError::io(form.path(&self.task.directory)))?;
        if !self.task.is_small() {
            self.task.backlog.wrote(&form.file, offset, bytes.len());
        }
        self.vouch(form, number, bytes.len() as u64)
    }

    /// Lets the chunk share the blocks of another layer's, on a file system that can. False when what lies there then is
    /// not the chunk.
    pub fn clone_data(&self, number: u32, source: &StoredTask, of: u32) -> Result<bool, StoreError> {
        let _writing = self.writing(number);
        if self.task.device.bits.get(number) {
            return Ok(true);
        }
        let chunk = self.task.chunk(number)?;
        let theirs = source.chunk(of)?;
        // Either device may end before the padding.
        if self.task.is_padded(&chunk) || source.is_padded(&theirs) {
            return Ok(false);
        }
        let from = theirs.device_range().offset;
        let to = (&*self.task.device.file, chunk.device_range().offset);
        let cloned = clone_range((&source.device.file, from), to, chunk.bytes());
        cloned.map_err(StoreError::io(self.task.device.path(&self.task.directory)))?;
        if !self.task.device_matches(&chunk) {
            return Ok(false);
        }
        self.task.backlog.wrote(&self.task.device.file, to.1, chunk.bytes() as usize);
        self.vouch(&self.task.device, number, chunk.bytes())?;
        Ok(true)
    }

    /// Writes what a chunk's bit vouches for over what lies there instead: whoever has the device mounted reads on in the
    /// same file.
    pub fn repair_data(&self, number: u32, offset: u64, data: &[u8]) -> io::Result<()> {
        let _writing = self.writing(number);
        self.task.version.change(|| self.task.device.write(data, offset))
    }

    fn writing(&self, number: u32) -> parking_lot::MutexGuard<'_, ()> {
        self.task.writing[number as usize % WRITERS].lock()
    }

    fn vouch(&self, form: &Form, number: u32, bytes: u64) -> Result<(), StoreError> {
        self.task.note_written([number]);
        if form.vouch(number).map_err(StoreError::io(&self.task.directory))? {
            self.task.kept.add(bytes);
        }
        Ok(())
    }

    /// Nobody is given a frame that was found damaged; the next one that comes takes its place.
    pub fn withdraw_frame(&self, number: u32) -> Result<(), StoreError> {
        let Some(pack) = &self.task.pack else { return self.withdraw_data(number) };
        if pack.bits.clear(number).map_err(StoreError::io(&self.task.directory))? {
            let bytes = u64::from(self.task.chunk(number)?.frame_bytes);
            self.task.kept.subtract(bytes);
        }
        Ok(())
    }

    /// The chunk is not readable until it has been fetched and written anew, in the same place.
    pub fn withdraw_data(&self, number: u32) -> Result<(), StoreError> {
        let cleared = self.task.version.change(|| self.task.device.bits.clear(number));
        if cleared.map_err(StoreError::io(&self.task.directory))? {
            self.task.kept.subtract(self.task.chunk(number)?.bytes());
        }
        Ok(())
    }
}
