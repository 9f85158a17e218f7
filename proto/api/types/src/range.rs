/// A range of bytes `[offset, offset + length)`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct ByteRange {
    pub offset: u64,
    pub length: u64,
}

impl ByteRange {
    pub fn new(offset: u64, length: u64) -> Self {
        Self { offset, length }
    }

    /// The first byte past the range; saturates, so a hostile offset cannot wrap.
    pub fn end(self) -> u64 {
        self.offset.saturating_add(self.length)
    }

    pub fn is_empty(self) -> bool {
        self.length == 0
    }
}

/// A range of one of the blobs that a seekable layer has its data in.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Span {
    /// Its number in the layer's span table.
    pub blob: u16,
    pub range: ByteRange,
}

impl Span {
    /// Both and all between them; `None` where they lie in two blobs.
    pub fn join(self, other: Self) -> Option<Self> {
        let offset = self.range.offset.min(other.range.offset);
        let range = ByteRange::new(offset, self.range.end().max(other.range.end()) - offset);
        (self.blob == other.blob).then_some(Self { range, ..self })
    }
}
