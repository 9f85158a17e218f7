//! Answers of registries about a task under one of its names, asked for once.

use std::sync::Arc;

use d7y_types::Content;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::bounded::Lru;

/// Of more, a registry is asked once more.
pub const MAX_REMEMBERED: usize = 16_384;

/// Answers of which each is worked out once, however many wait for it.
pub struct Answers<T>(Mutex<Lru<blake3::Hash, Arc<OnceCell<T>>, MAX_REMEMBERED>>);

impl<T> Default for Answers<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Answers<T> {
    pub fn cell(&self, id: blake3::Hash) -> Arc<OnceCell<T>> {
        self.0.lock().get_or_insert(id, Arc::default).clone()
    }

    pub fn forget(&self, id: blake3::Hash) {
        self.0.lock().pop(&id);
    }

    /// The answer for all who ask at the same time; it is not kept.
    pub async fn once_for_all<F: Future<Output = T>>(&self, id: blake3::Hash, ask: impl FnOnce() -> F) -> T
    where
        T: Clone,
    {
        let ask = || async {
            let answer = ask().await;
            self.forget(id);
            answer
        };
        self.cell(id).get_or_init(ask).await.clone()
    }
}

/// A task with the registry, repository, URL and length by which it is named.
pub fn id_of(name: &Content) -> blake3::Hash {
    let place = (name.host(), name.repository(), name.url(), name.bytes());
    blake3::keyed_hash(&name.task().0, format!("{place:?}").as_bytes())
}
