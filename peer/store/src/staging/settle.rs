//! Turns the files of a staging area into those of a layer.

use std::fs::{self, OpenOptions};

use d7y_image::{Codec, LayerIndex};

use super::{Keep, PROVEN, REFERENCE, Staging};
use crate::bitmap::Bitmap;
use crate::disk::{BOOT, remove_if_exists};
use crate::error::StoreError;
use crate::form::{DEVICE, PACK, bits_of, needs_no_pack};
use crate::reference::KeptReference;

impl Staging {
    /// Writes the index and the bits of the staged chunks that it confirms. What lies behind the first that it does not
    /// is cut off: offsets are running sums, and a byte left there could lie where the index says zeros.
    /// Returns the number of confirmed chunks.
    pub(crate) fn settle(&self, index: &LayerIndex, signed: &[u8]) -> Result<u32, StoreError> {
        let path = || StoreError::io(&self.directory);
        let same = {
            let pieces = self.pieces.lock();
            pieces.chunks.iter().zip(&index.chunks).take_while(|(staged, wanted)| staged == wanted).count()
        };
        // They leave the list too: the device is about to have holes in their place, which a reader would take for them.
        self.truncate(same as u32)?;
        let _pieces = self.pieces.lock();
        let create = |name: &str| {
            let path = self.directory.join(name);
            OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)
        };
        self.device.set_len(index.device_bytes()).map_err(path())?;
        let bits = |form: &str| Bitmap::load(create(&bits_of(form))?, index.chunks.len() as u32);
        if matches!(self.keep, Keep::Layer { .. }) && !needs_no_pack(index, signed) {
            // Such a layer's frames are all fetched after its index.
            create(PACK).and_then(|_| bits(PACK)?.set_all(std::iter::empty())).map_err(path())?;
        }
        let written = (0u32..).zip(&index.chunks[..same]);
        let written =
            written.filter(|(n, chunk)| chunk.codec != Codec::Zero && self.is_written(*n)).map(|(n, _)| n);
        bits(DEVICE).and_then(|bits| bits.set_all(written)).map_err(path())?;
        remove_if_exists(self.directory.join(PROVEN)).map_err(path())?;
        // ext4 sends a file that was overwritten to the disk when it is closed, which waits if the disk is busy.
        remove_if_exists(self.directory.join(REFERENCE)).map_err(path())?;
        fs::write(self.directory.join(REFERENCE), KeptReference::write(&self.reference)).map_err(path())?;
        fs::write(self.directory.join("boot"), BOOT.as_bytes()).map_err(path())?;
        fs::write(self.directory.join("index"), signed).map_err(path())?;
        Ok(same as u32)
    }
}
