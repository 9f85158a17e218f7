//! Little-endian fields of foreign bytes.

/// A record of these fields, each with its position, and zeros between them.
pub(crate) fn record<const N: usize>(fields: &[(usize, &[u8])]) -> [u8; N] {
    let mut out = [0; N];
    fields.iter().for_each(|(at, field)| out[*at..][..field.len()].copy_from_slice(field));
    out
}

/// Fields by position. Callers have checked the length.
#[derive(Clone, Copy)]
pub(crate) struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    /// A part of an input; `None` where it does not lie within.
    pub fn within(input: &'a [u8], at: u64, bytes: u64) -> Option<Self> {
        input.get(usize::try_from(at).ok()?..)?.get(..usize::try_from(bytes).ok()?).map(Self)
    }

    /// Takes the next bytes off an input.
    pub fn take(input: &mut &'a [u8], bytes: usize) -> Option<Self> {
        input.split_off(..bytes).map(Self)
    }

    pub fn array<const N: usize>(&self, at: usize) -> [u8; N] {
        let mut out = [0; N];
        out.copy_from_slice(&self.0[at..at + N]);
        out
    }

    pub fn u16(&self, at: usize) -> u16 {
        u16::from_le_bytes(self.array(at))
    }

    pub fn u32(&self, at: usize) -> u32 {
        u32::from_le_bytes(self.array(at))
    }

    pub fn u64(&self, at: usize) -> u64 {
        u64::from_le_bytes(self.array(at))
    }
}
