use d7y_types::Moment;

use crate::policy::{TWICE, TWICE_FIRST};

/// The budget of bytes that may be requested twice.
#[derive(Debug)]
pub(crate) struct Hedge {
    pub bytes: u64,
    pub looked: Option<Moment>,
    /// Pieces since somebody asked for their number.
    pub pieces: u64,
}

impl Default for Hedge {
    fn default() -> Self {
        Self { bytes: TWICE_FIRST, looked: None, pieces: 0 }
    }
}

impl Hedge {
    pub fn arrived(&mut self, bytes: u64) {
        self.bytes += bytes.div_ceil(TWICE);
    }

    pub fn spend(&mut self, bytes: u64) -> bool {
        let Some(left) = self.bytes.checked_sub(bytes) else { return false };
        (self.bytes, self.pieces) = (left, self.pieces + 1);
        true
    }
}
