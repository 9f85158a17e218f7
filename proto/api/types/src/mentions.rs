//! Names that have been spoken of in a log.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::sync::{Mutex, PoisonError};

/// Others choose the names: of more, none is worth a line.
const MAX_NAMES: usize = 64;

#[derive(Debug, Default)]
pub struct Mentions(Mutex<HashSet<u64>>);

impl Mentions {
    /// True once for each of the first names.
    pub fn is_first(&self, name: &str) -> bool {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let hash = seen.hasher().hash_one(name);
        seen.len() < MAX_NAMES && seen.insert(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_mentioned_once_and_a_flood_of_them_not_at_all() {
        let mentions = Mentions::default();
        assert_eq!(["a", "b", "a"].map(|name| mentions.is_first(name)), [true, true, false]);
        assert_eq!((0..1000).filter(|number| mentions.is_first(&number.to_string())).count(), MAX_NAMES - 2);
    }
}
