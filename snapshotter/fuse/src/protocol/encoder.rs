//! Writes the integers of FUSE replies.

/// Writes fixed-size structures; the callers' arrays have the sizes of the ABI.
pub(super) struct Encoder<'a>(&'a mut [u8]);

impl<'a> Encoder<'a> {
    pub fn new(out: &'a mut [u8]) -> Self {
        Self(out)
    }

    pub fn bytes<const N: usize>(self, bytes: [u8; N]) -> Self {
        self.0[..N].copy_from_slice(&bytes);
        Self(&mut self.0[N..])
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
