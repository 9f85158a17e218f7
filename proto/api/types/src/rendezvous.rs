//! Rendezvous hashing: every party that knows the same members picks the same owner of a task, and a member that comes or
//! goes moves only the tasks that it wins or had won. Scheduler, peers and manager have no other way to choose by hash.
//!
//! The method is that of Thaler and Ravishankar (1998). A member's name is its peer ID in UTF-8, or its configured `host:port` until
//! the ID is known. The function never changes, because members of different versions have to agree. The tests have its vectors.

use std::cmp::Reverse;

use crate::Sha256Digest;

/// A member's name, hashed once for many tasks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NameHash(u64);

impl NameHash {
    /// FNV-1a with 64 bits, then [`mix`].
    pub fn of(name: &str) -> Self {
        const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
        const PRIME: u64 = 0x0000_0100_0000_01b3;
        Self(mix(name.bytes().fold(OFFSET, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(PRIME))))
    }

    #[inline]
    pub fn raw(self) -> u64 {
        self.0
    }

    /// The member with the highest score owns the task; equal scores go to the smaller name.
    pub fn score(self, task: &Sha256Digest) -> u64 {
        score(self.0, task)
    }
}

/// The score of any number for a task.
pub fn score(seed: u64, task: &Sha256Digest) -> u64 {
    task.0.as_chunks::<8>().0.iter().fold(seed, |hash, word| mix(hash ^ u64::from_le_bytes(*word)))
}

/// Sorts members by how much a task is theirs, its owner first.
pub fn rank<T, N: Ord>(members: &mut [T], task: &Sha256Digest, name: impl Fn(&T) -> (NameHash, N)) {
    members.sort_by_cached_key(|member| {
        let (hash, name) = name(member);
        (Reverse(hash.score(task)), name)
    });
}

/// The output function of SplitMix64 (Steele, Lea, Flood: Fast splittable pseudorandom number generators, 2014).
#[inline]
pub fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A name, a task, the name's hash and its score for that task.
    const VECTORS: [(&str, &str, u64, u64); 4] = [
        (
            "seed-1",
            "sha256:0000000000000000000000000000000000000000000000000000000000000000",
            0x1ef7_6164_73fd_a114,
            0xd213_25aa_4de1_e0a9,
        ),
        (
            "seed-2",
            "sha256:0000000000000000000000000000000000000000000000000000000000000000",
            0xa46b_373b_dc04_b597,
            0x2192_d9e0_970a_d17c,
        ),
        (
            "node-1.example",
            "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
            0xdcc5_b2be_66af_0331,
            0xa099_a3e0_b0df_9cba,
        ),
        (
            "10.0.0.5:4000",
            "sha256:33c0cf59142a4f803fd977d84b9c5cf3a8433ad227183a85fff3d3601d720b66",
            0xe7e5_38b1_67df_ec11,
            0xdfb1_2ffc_b773_4d70,
        ),
    ];

    fn task(number: u64) -> Sha256Digest {
        let mut raw = [0; 32];
        raw[..8].copy_from_slice(&mix(number).to_le_bytes());
        Sha256Digest(raw)
    }

    fn ranked<'a>(members: &[&'a str], task: &Sha256Digest) -> Vec<&'a str> {
        let mut members = members.to_vec();
        rank(&mut members, task, |name| (NameHash::of(name), *name));
        members
    }

    #[test]
    fn vectors_hold() {
        assert_eq!(mix(0), 0xe220_a839_7b1d_cdaf, "first output of SplitMix64 seeded with 0");
        for (name, task, hash, score) in VECTORS {
            let found = NameHash::of(name);
            assert_eq!(found.raw(), hash, "{name}");
            assert_eq!(found.score(&task.parse().unwrap()), score, "{name} {task}");
        }
    }

    #[test]
    fn shares_are_even_and_only_the_tasks_of_a_lost_member_move() {
        let members = ["seed-1", "seed-2", "seed-3", "seed-4", "seed-5"];
        for count in 1..=members.len() {
            let mut shares = vec![0_u32; count];
            for task in (0..10_000).map(task) {
                let before = ranked(&members[..count], &task);
                shares[members.iter().position(|name| *name == before[0]).unwrap()] += 1;
                let after = ranked(&members[1..count], &task);
                assert!(before.iter().filter(|name| **name != "seed-1").eq(&after));
            }
            let even = 10_000 / count as u32;
            assert!(shares.iter().all(|share| share.abs_diff(even) < even / 10), "{shares:?}");
        }
    }
}
