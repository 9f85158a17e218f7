use std::ops::Range;

/// A fixed-size set of piece numbers; bit `n` of byte `n / 8`, least significant first, as on disk and on the wire.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bits {
    bytes: Vec<u8>,
    len: u32,
}

impl Bits {
    pub fn new(len: u32) -> Self {
        Self { bytes: vec![0; len.div_ceil(8) as usize], len }
    }

    /// `None` when the bytes are not exactly those that `len` bits need, or a bit past the end is set.
    pub fn from_bytes(bytes: Vec<u8>, len: u32) -> Option<Self> {
        let spare = (8 - len % 8) % 8;
        let clean = spare == 0 || bytes.last().is_none_or(|last| u32::from(*last) >> (8 - spare) == 0);
        (bytes.len() == len.div_ceil(8) as usize && clean).then_some(Self { bytes, len })
    }

    pub fn all(len: u32) -> Self {
        let mut bits = Self::new(len);
        (0..len).for_each(|n| bits.set(n));
        bits
    }

    pub fn len(&self) -> u32 {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// False past the end.
    pub fn get(&self, n: u32) -> bool {
        n < self.len && self.bytes[n as usize / 8] >> (n % 8) & 1 == 1
    }

    /// Ignores numbers past the end.
    pub fn set(&mut self, n: u32) {
        if n < self.len {
            self.bytes[n as usize / 8] |= 1 << (n % 8);
        }
    }

    pub fn clear(&mut self, n: u32) {
        if n < self.len {
            self.bytes[n as usize / 8] &= !(1 << (n % 8));
        }
    }

    pub fn count(&self) -> u32 {
        self.bytes.iter().map(|byte| byte.count_ones()).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = u32> {
        let bits = |(at, byte): (usize, &u8)| {
            let (first, byte) = (at as u32 * 8, *byte);
            (0..8).filter(move |bit| byte >> bit & 1 == 1).map(move |bit| first + bit)
        };
        self.bytes.iter().enumerate().filter(|(_, byte)| **byte != 0).flat_map(bits)
    }

    /// The first number in this range that both sets have.
    pub fn next_common(&self, other: &Self, range: Range<u32>) -> Option<u32> {
        let (mut from, end) = (range.start, range.end.min(self.len).min(other.len));
        while from < end {
            let both = (self.word(from / 64) & other.word(from / 64)) >> (from % 64);
            if both != 0 {
                return Some(from + both.trailing_zeros()).filter(|number| *number < end);
            }
            from = (from | 63).saturating_add(1);
        }
        None
    }

    /// The 64 bits from `index * 64` on, which is within the set. Bits past the end are zero.
    fn word(&self, index: u32) -> u64 {
        let rest = &self.bytes[index as usize * 8..];
        match rest.first_chunk() {
            Some(bytes) => u64::from_le_bytes(*bytes),
            None => rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_number_of_both_is_found_within_reach() {
        let (mut one, mut other) = (Bits::new(100), Bits::all(100));
        [3, 9, 64, 99].into_iter().for_each(|number| one.set(number));
        other.clear(9);
        for (range, found) in
            [(0..100, Some(3)), (3..100, Some(3)), (4..100, Some(64)), (4..64, None), (65..999, Some(99))]
        {
            assert_eq!(one.next_common(&other, range.clone()), found, "{range:?}");
        }
        assert_eq!(one.next_common(&other, 100..109), None);
    }

    #[test]
    fn bits_refuse_what_does_not_fit() {
        assert!(Bits::from_bytes(vec![0xff, 0x01], 9).is_some());
        assert!(Bits::from_bytes(vec![0xff, 0x02], 9).is_none());
        assert!(Bits::from_bytes(vec![0xff], 9).is_none());
        assert_eq!(Bits::all(9).count(), 9);
        assert!(!Bits::all(9).get(9));
    }
}
