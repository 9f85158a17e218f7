//! Authenticates datagrams with keyed BLAKE3, and detects replays by sequence number. Neither depends on a clock.

use std::num::NonZeroUsize;

use lru::LruCache;

use crate::Rejection;
use crate::policy::MAX_RECORDS;

pub(crate) const TAG_BYTES: usize = 16;

/// The keys that authenticate datagrams. The first one signs and all are accepted, so a secret can be rotated host by host.
#[derive(Clone)]
pub struct Keyring {
    keys: Vec<[u8; 32]>,
    accepts_all: bool,
}

impl Keyring {
    /// Accepts only datagrams that were signed with one of `keys`.
    pub fn new(keys: Vec<[u8; 32]>) -> Self {
        Self { keys, accepts_all: false }
    }

    /// Accepts every datagram, for a cluster that allows plaintext. It still signs if it has a key, because other members may require that.
    pub fn plaintext(keys: Vec<[u8; 32]>) -> Self {
        Self { keys, accepts_all: true }
    }

    pub(crate) fn append_tag(&self, datagram: &mut Vec<u8>) {
        let hash = self.keys.first().map_or([0; 32], |key| blake3::keyed_hash(key, datagram).into());
        datagram.extend_from_slice(&hash[..TAG_BYTES]);
    }

    /// Returns the datagram without its tag.
    pub(crate) fn verify<'a>(&self, datagram: &'a [u8]) -> Result<&'a [u8], Rejection> {
        let (signed, found) = datagram.split_last_chunk::<TAG_BYTES>().ok_or(Rejection::Malformed)?;
        let is_signed_with = |key: &[u8; 32]| {
            // `blake3::Hash` compares in constant time. The rest of the hash pads the tag to that length.
            let expected = blake3::keyed_hash(key, signed);
            let mut padded = *expected.as_bytes();
            padded[..TAG_BYTES].copy_from_slice(found);
            expected == padded
        };
        let is_valid = self.accepts_all || self.keys.iter().any(is_signed_with);
        is_valid.then_some(signed).ok_or(Rejection::Forged)
    }
}

/// Accepts each sequence number of a sender's run once. It tolerates reordering within the last 64 numbers.
pub(crate) struct ReplayFilter(LruCache<u64, SequenceWindow>);

#[derive(Default)]
struct SequenceWindow {
    newest: u64,
    /// Bit `n` is set if `newest - n` has been received.
    received: u64,
}

impl ReplayFilter {
    pub fn new() -> Self {
        // `LruCache::new` would allocate its whole table at once.
        Self(LruCache::sparse(NonZeroUsize::new(MAX_RECORDS).expect("not zero")))
    }

    pub fn admit(&mut self, run: u64, sequence: u64) -> Result<(), Rejection> {
        let window = self.0.get_or_insert_mut(run, SequenceWindow::default);
        if sequence > window.newest {
            window.received = shifted(window.received, sequence - window.newest);
            window.newest = sequence;
        }
        let bit = shifted(1, window.newest - sequence);
        if bit == 0 || window.received & bit != 0 {
            return Err(Rejection::Replayed);
        }
        window.received |= bit;
        Ok(())
    }
}

fn shifted(bits: u64, by: u64) -> u64 {
    if by < u64::from(u64::BITS) { bits << by } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_filter_accepts_each_recent_number_once() {
        let mut filter = ReplayFilter::new();
        for (run, sequence, is_new) in [
            (1, 100, true),
            (1, 100, false),
            (2, 100, true),
            (1, 37, true),
            (1, 36, false),
            (1, 102, true),
            (1, 101, true),
            (1, 100, false),
            (1, u64::MAX, true),
            (1, 103, false),
        ] {
            assert_eq!(filter.admit(run, sequence).is_ok(), is_new, "run {run}, number {sequence}");
        }
        (0..2 * MAX_RECORDS as u64).for_each(|run| filter.admit(10 + run, 1).unwrap());
        assert_eq!(filter.0.len(), MAX_RECORDS);
    }

    #[test]
    fn keyring_accepts_every_step_of_a_rotation() {
        let (old, new) = ([1; 32], [2; 32]);
        for (sender, receiver, is_accepted) in [
            (Keyring::new(vec![old]), Keyring::new(vec![old, new]), true),
            (Keyring::new(vec![new, old]), Keyring::new(vec![old, new]), true),
            (Keyring::new(vec![new, old]), Keyring::new(vec![new]), true),
            (Keyring::new(vec![old, new]), Keyring::new(vec![new]), false),
            (Keyring::plaintext(vec![]), Keyring::plaintext(vec![new]), true),
            (Keyring::plaintext(vec![new]), Keyring::new(vec![new]), true),
            (Keyring::plaintext(vec![]), Keyring::new(vec![new]), false),
            (Keyring::new(vec![]), Keyring::new(vec![]), false),
        ] {
            let mut datagram = b"news".to_vec();
            sender.append_tag(&mut datagram);
            let expected = if is_accepted { Ok(&b"news"[..]) } else { Err(Rejection::Forged) };
            assert_eq!(receiver.verify(&datagram), expected);
        }
    }
}
