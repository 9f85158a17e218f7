//! Tables, strings and vectors of FlatBuffers (flatbuffers.dev, "Internals"), every offset checked.
//!
//! Fields go by their position in the schema. One that is absent is zero or empty; `None` is for what lies outside the buffer.

use crate::fields::Fields;

#[derive(Clone, Copy)]
pub(super) struct FlatTable<'a> {
    buffer: &'a [u8],
    at: u64,
    /// For each field its offset in the table.
    slots: &'a [u8],
}

impl<'a> FlatTable<'a> {
    pub fn root(buffer: &'a [u8]) -> Option<Self> {
        Self::named_at(buffer, 0)
    }

    /// A field of so many bytes, eight at most.
    pub fn number(self, field: usize, bytes: usize) -> Option<u64> {
        let mut number = [0; 8];
        if let Some(at) = self.place(field) {
            number[..bytes].copy_from_slice(Fields::within(self.buffer, at, bytes as u64)?.0);
        }
        Some(u64::from_le_bytes(number))
    }

    /// A string, or a vector of bytes.
    pub fn bytes(self, field: usize) -> Option<&'a [u8]> {
        self.place(field).map_or(Some(&[]), |at| bytes_named_at(self.buffer, at))
    }

    /// `None` also for one that is absent.
    pub fn table(self, field: usize) -> Option<Self> {
        Self::named_at(self.buffer, self.place(field)?)
    }

    pub fn tables(self, field: usize) -> Option<impl ExactSizeIterator<Item = Option<Self>>> {
        Some(self.items(field)?.map(move |at| Self::named_at(self.buffer, at)))
    }

    pub fn strings(self, field: usize) -> Option<impl ExactSizeIterator<Item = Option<&'a [u8]>>> {
        Some(self.items(field)?.map(move |at| bytes_named_at(self.buffer, at)))
    }

    fn named_at(buffer: &'a [u8], at: u64) -> Option<Self> {
        let at = follow(buffer, at)?;
        let vtable =
            at.checked_add_signed(-i64::from(Fields::within(buffer, at, 4)?.u32(0).cast_signed()))?;
        let bytes = Fields::within(buffer, vtable, 2)?.u16(0);
        Some(Self { buffer, at, slots: Fields::within(buffer, vtable, bytes.into())?.0.get(4..)? })
    }

    fn place(self, field: usize) -> Option<u64> {
        let offset = Fields::within(self.slots, 2 * field as u64, 2)?.u16(0);
        (offset > 0).then_some(self.at + u64::from(offset))
    }

    /// The places of the offsets in a vector.
    fn items(self, field: usize) -> Option<impl ExactSizeIterator<Item = u64>> {
        let (first, offsets) =
            self.place(field).map_or(Some((0, &[][..])), |at| vector(self.buffer, at, 4))?;
        Some((0..offsets.len()).step_by(4).map(move |item| first + item as u64))
    }
}

/// Offsets count from where they stand.
fn follow(buffer: &[u8], at: u64) -> Option<u64> {
    Some(at + u64::from(Fields::within(buffer, at, 4)?.u32(0)))
}

/// The items that an offset names, and the place of the first.
fn vector(buffer: &[u8], at: u64, item_bytes: u64) -> Option<(u64, &[u8])> {
    let at = follow(buffer, at)?;
    let count = u64::from(Fields::within(buffer, at, 4)?.u32(0));
    Some((at + 4, Fields::within(buffer, at + 4, count * item_bytes)?.0))
}

fn bytes_named_at(buffer: &[u8], at: u64) -> Option<&[u8]> {
    vector(buffer, at, 1).map(|(_, bytes)| bytes)
}
