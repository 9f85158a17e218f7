//! [`ChunkWriter`]: every write of a chunk to a layer's files, and every withdrawal of one.

use std::io;

use super::{Layer, WRITERS};
use crate::buffer::{Piece, PieceFiles, is_worth_buffering, piece_of};
use crate::error::StoreError;
use crate::form::{Form, Forms, clone_range};

pub(crate) struct ChunkWriter<'a> {
    layer: &'a Layer,
}

impl Layer {
    pub(crate) fn writer(&self) -> ChunkWriter<'_> {
        ChunkWriter { layer: self }
    }
}

impl PieceFiles for Layer {
    fn write_buffered(&self, number: u32, piece: &Piece) -> Result<(), StoreError> {
        self.writer().write_forms(number, piece.frame.as_deref(), piece.data.as_deref())
    }
}

impl ChunkWriter<'_> {
    /// Keeps a chunk that the caller has verified: in the write buffer if the disk is behind, and otherwise in the files.
    pub fn keep(&self, number: u32, Forms { frame, data, may_discard }: Forms<'_>) -> Result<(), StoreError> {
        let layer = self.layer;
        let is_written = (data.is_none() || layer.readable().get(number))
            && (frame.is_none() || layer.shareable().get(number));
        let is_buffered = !is_written
            && is_worth_buffering(&layer.reference, layer.content_bytes)
            && (layer.reference.is_verbatim() || !layer.backlog.passes_start_through())
            && layer.backlog.offer(number, || piece_of(frame, data), may_discard, Some(&layer.kept));
        if !is_buffered {
            self.write_forms(number, frame, data)?;
            frame.iter().for_each(|_| layer.backlog.note_replaced(number));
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
        let frame = if self.layer.pack.is_some() { frame.len() } else { 0 };
        (frame + data.len()) as u64
    }

    pub fn keep_frame(&self, number: u32, frame: &[u8]) -> Result<(), StoreError> {
        // A file's frames are its data.
        let Some(pack) = &self.layer.pack else { return self.keep_data(number, frame) };
        let offset = self.layer.chunk(number)?.pack_offset;
        self.write(pack, number, frame, offset)
    }

    /// A valid chunk is not written again: it may be mounted.
    pub fn keep_data(&self, number: u32, data: &[u8]) -> Result<(), StoreError> {
        let offset = self.layer.chunk(number)?.device_range().offset;
        self.write(&self.layer.device, number, data, offset)
    }

    fn write(&self, form: &Form, number: u32, bytes: &[u8], offset: u64) -> Result<(), StoreError> {
        let _writing = self.writing(number);
        if form.bits.get(number) {
            return Ok(());
        }
        form.write(bytes, offset).map_err(StoreError::io(form.path(&self.layer.directory)))?;
        if !self.layer.is_small() {
            self.layer.backlog.wrote(&form.file, offset, bytes.len());
        }
        self.vouch(form, number, bytes.len() as u64)
    }

    /// Lets the chunk share the blocks of another layer's, on a file system that can. False when what lies there then is
    /// not the chunk.
    pub fn clone_data(&self, number: u32, source: &Layer, of: u32) -> Result<bool, StoreError> {
        let _writing = self.writing(number);
        if self.layer.device.bits.get(number) {
            return Ok(true);
        }
        let chunk = self.layer.chunk(number)?;
        let theirs = source.chunk(of)?;
        // Either device may end before the padding.
        if self.layer.is_padded(&chunk) || source.is_padded(&theirs) {
            return Ok(false);
        }
        let from = theirs.device_range().offset;
        let to = (&*self.layer.device.file, chunk.device_range().offset);
        let cloned = clone_range((&source.device.file, from), to, chunk.bytes());
        cloned.map_err(StoreError::io(self.layer.device.path(&self.layer.directory)))?;
        if !self.layer.device_matches(&chunk) {
            return Ok(false);
        }
        self.layer.backlog.wrote(&self.layer.device.file, to.1, chunk.bytes() as usize);
        self.vouch(&self.layer.device, number, chunk.bytes())?;
        Ok(true)
    }

    /// Writes what a chunk's bit vouches for over what lies there instead: whoever has the device mounted reads on in the
    /// same file.
    pub fn repair_data(&self, number: u32, offset: u64, data: &[u8]) -> io::Result<()> {
        let _writing = self.writing(number);
        self.layer.version.change(|| self.layer.device.write(data, offset))
    }

    fn writing(&self, number: u32) -> parking_lot::MutexGuard<'_, ()> {
        self.layer.writing[number as usize % WRITERS].lock()
    }

    fn vouch(&self, form: &Form, number: u32, bytes: u64) -> Result<(), StoreError> {
        self.layer.note_written([number]);
        if form.vouch(number).map_err(StoreError::io(&self.layer.directory))? {
            self.layer.kept.add(bytes);
        }
        Ok(())
    }

    /// Nobody is given a frame that was found damaged; the next one that comes takes its place.
    pub fn withdraw_frame(&self, number: u32) -> Result<(), StoreError> {
        let Some(pack) = &self.layer.pack else { return self.withdraw_data(number) };
        if pack.bits.clear(number).map_err(StoreError::io(&self.layer.directory))? {
            let bytes = u64::from(self.layer.chunk(number)?.frame_bytes);
            self.layer.kept.subtract(bytes);
        }
        Ok(())
    }

    /// The chunk is not readable until it has been fetched and written anew, in the same place.
    pub fn withdraw_data(&self, number: u32) -> Result<(), StoreError> {
        let cleared = self.layer.version.change(|| self.layer.device.bits.clear(number));
        if cleared.map_err(StoreError::io(&self.layer.directory))? {
            self.layer.kept.subtract(self.layer.chunk(number)?.bytes());
        }
        Ok(())
    }
}
