//! The access trace in an index. It is stored in a frame that zstd decoders skip: `start_ms` and then each chunk, all as u32.

use crate::frames::{skippable, skippable_frame};

const SKIPPABLE: u32 = 0x184d_2a5c;

/// One layer's part of a recorded start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LayerTrace {
    /// In the order in which they were first read.
    pub chunks: Vec<u32>,
    /// The length of the whole start.
    pub start_ms: u32,
}

impl LayerTrace {
    /// Also true for a layer of which the start has read nothing.
    pub fn is_recorded(&self) -> bool {
        *self != Self::default()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let numbers = std::iter::once(&self.start_ms).filter(|_| self.is_recorded()).chain(&self.chunks);
        skippable_frame(SKIPPABLE, &numbers.flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>())
    }

    /// The trace of a layer with this many chunks. Numbers beyond them are left out.
    pub(crate) fn behind(frames: &[u8], chunks: u32) -> Self {
        let (numbers, _) = skippable(frames, SKIPPABLE).unwrap_or_default().as_chunks();
        let mut numbers = numbers.iter().copied().map(u32::from_le_bytes);
        let start_ms = numbers.next().unwrap_or(0);
        Self { chunks: numbers.take(chunks as usize).filter(|chunk| *chunk < chunks).collect(), start_ms }
    }
}
