//! Writes the integers of FUSE replies.

/// Writes fixed-size structures; the callers' arrays have the sizes of the ABI.
pub(super) struct Encoder<'a> {
    out: &'a mut [u8],
    at: usize,
}

impl<'a> Encoder<'a> {
    pub fn new(out: &'a mut [u8]) -> Self {
        Self { out, at: 0 }
    }

    pub fn bytes<const N: usize>(mut self, bytes: [u8; N]) -> Self {
        self.out[self.at..][..N].copy_from_slice(&bytes);
        self.at += N;
        self
    }

    pub fn u16(self, value: u16) -> Self {
        self.bytes(value.to_ne_bytes())
    }

    pub fn u32(self, value: u32) -> Self {
        self.bytes(value.to_ne_bytes())
    }

    pub fn i32(self, value: i32) -> Self {
        self.bytes(value.to_ne_bytes())
    }

    pub fn u64(self, value: u64) -> Self {
        self.bytes(value.to_ne_bytes())
    }
}
