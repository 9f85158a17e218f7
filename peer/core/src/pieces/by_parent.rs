//! A map by parent. A peer has at most [`MAX_LINKS`](crate::policy::MAX_LINKS) parents and visits all of them after every piece, so
//! two sorted vectors are faster than a hash table.

use std::ops::Index;

use crate::plan::ParentId;

#[derive(Debug)]
pub(crate) struct ByParent<T> {
    ids: Vec<ParentId>,
    values: Vec<T>,
}

impl<T> ByParent<T> {
    pub fn new() -> Self {
        Self { ids: Vec::new(), values: Vec::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub fn contains_key(&self, id: &ParentId) -> bool {
        self.ids.contains(id)
    }

    pub fn get(&self, id: &ParentId) -> Option<&T> {
        Some(&self.values[self.ids.binary_search(id).ok()?])
    }

    pub fn get_mut(&mut self, id: &ParentId) -> Option<&mut T> {
        Some(&mut self.values[self.ids.binary_search(id).ok()?])
    }

    /// Changes a parent's value if it has one.
    pub fn update(&mut self, id: ParentId, change: impl FnOnce(&mut T)) {
        self.get_mut(&id).map(change);
    }

    pub fn insert(&mut self, id: ParentId, value: T) {
        match self.ids.binary_search(&id) {
            Ok(index) => self.values[index] = value,
            Err(index) => {
                self.ids.insert(index, id);
                self.values.insert(index, value);
            }
        }
    }

    pub fn remove(&mut self, id: &ParentId) -> Option<T> {
        let index = self.ids.binary_search(id).ok()?;
        self.ids.remove(index);
        Some(self.values.remove(index))
    }

    pub fn keys(&self) -> impl Iterator<Item = &ParentId> {
        self.ids.iter()
    }

    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.values.iter()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&ParentId, &T)> {
        self.ids.iter().zip(&self.values)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&ParentId, &mut T)> {
        self.ids.iter().zip(&mut self.values)
    }
}

impl<T> Index<&ParentId> for ByParent<T> {
    type Output = T;

    fn index(&self, id: &ParentId) -> &T {
        self.get(id).expect("the caller took the id from this map")
    }
}
