use std::ops::Range;

use d7y_types::Sha256Digest;
use sha2::{Digest, Sha256};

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
        let hash = Sha256::new().chain_update(DOMAIN).chain_update(layer.0).chain_update(layout.0);
        let hash: [u8; 32] = match chain {
            Some(chain) => hash.chain_update(chain.0),
            None => hash,
        }
        .finalize()
        .into();
        let mut uuid = [0; 16];
        uuid.copy_from_slice(&hash[..16]);
        uuid[6] = uuid[6] & 0x0f | VERSION_8;
        uuid[8] = uuid[8] & 0x3f | VARIANT;
        Self(uuid)
    }

    /// A pseudo-random number of `range`, or its start if it is empty. It depends only on the UUID and on `attempt`.
    pub fn pick(self, range: Range<u32>, attempt: u8) -> u32 {
        let hash = Sha256::new().chain_update(self.0).chain_update([attempt]).finalize();
        range.start + u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]]) % range.len().max(1) as u32
    }

    /// The UUID of the same image with other inode numbers.
    pub(super) fn variant(self, first: u32, spacing: u8) -> Self {
        let hash = Sha256::new().chain_update(self.0).chain_update(first.to_le_bytes());
        let hash = Sha256Digest(hash.chain_update([spacing]).finalize().into());
        Self::derived(hash, hash, None)
    }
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
