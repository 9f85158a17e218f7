use std::ops::Range;

use d7y_types::Sha256Digest;

use crate::recipe::Algorithm;

/// What no other hash of these digests means.
const DOMAIN: &[u8] = b"d7y EROFS image 1\0";
const VERSION_8: u8 = 0x80;
const VARIANT: u8 = 0x80;

/// The UUID of one EROFS image. overlayfs notes with a file that it copies up the UUID of its layer and the file's
/// inode there, and needs both again to show the file under the same inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageUuid(pub [u8; 16]);

impl ImageUuid {
    /// None: overlayfs then keeps no origins.
    pub const NIL: Self = Self([0; 16]);

    /// A version 8 UUID (RFC 9562, section 5.8) of what makes the image: the layer, the layout of its device, and the
    /// chain of a variant that is only for that chain.
    pub fn derived(layer: Sha256Digest, layout: Sha256Digest, chain: Option<Sha256Digest>) -> Self {
        let hash = sha256(&[DOMAIN, &layer.0, &layout.0, chain.as_ref().map_or(&[], |chain| &chain.0)]);
        let mut uuid = [0; 16];
        uuid.copy_from_slice(&hash[..16]);
        uuid[6] = uuid[6] & 0x0f | VERSION_8;
        uuid[8] = uuid[8] & 0x3f | VARIANT;
        Self(uuid)
    }

    /// A pseudo-random number of `range`, or its start if it is empty. It depends only on the UUID and on `attempt`.
    pub fn pick(self, range: Range<u32>, attempt: u8) -> u32 {
        let hash = sha256(&[&self.0, &[attempt]]);
        range.start + u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]]) % range.len().max(1) as u32
    }

    /// The UUID of the same image with other inode numbers.
    pub(super) fn variant(self, first: u32, spacing: u8) -> Self {
        let hash = Sha256Digest(sha256(&[&self.0, &first.to_le_bytes(), &[spacing]]));
        Self::derived(hash, hash, None)
    }
}

fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    Algorithm::Sha256.digest(&parts.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_counts_and_the_version_is_8() {
        let digest = |n| Sha256Digest([n; 32]);
        let (one, two, three) = (digest(1), digest(2), digest(3));
        let all = [
            ImageUuid::derived(one, two, None),
            ImageUuid::derived(two, one, None),
            ImageUuid::derived(one, two, Some(three)),
            ImageUuid::derived(one, three, Some(two)),
        ];
        for (n, uuid) in all.iter().enumerate() {
            assert!(!all[..n].contains(uuid), "{uuid:?}");
            assert_eq!((uuid.0[6] >> 4, uuid.0[8] >> 6), (8, 2));
        }
    }
}
