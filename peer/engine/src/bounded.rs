//! A map whose bound is part of its type, so that its owner can derive `Default`.

use std::hash::Hash;
use std::num::NonZeroUsize;
use std::ops::{Deref, DerefMut};

use lru::LruCache;

/// Holds at most `N` entries, and forgets the least recently used one for a further entry. Its memory grows with its entries.
#[derive(Debug)]
pub struct Lru<K: Hash + Eq, V, const N: usize>(LruCache<K, V>);

impl<K: Hash + Eq, V, const N: usize> Default for Lru<K, V, N> {
    fn default() -> Self {
        Self(LruCache::sparse(const { NonZeroUsize::new(N).expect("not zero") }))
    }
}

impl<K: Hash + Eq, V, const N: usize> Deref for Lru<K, V, N> {
    type Target = LruCache<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<K: Hash + Eq, V, const N: usize> DerefMut for Lru<K, V, N> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
