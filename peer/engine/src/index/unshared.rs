//! The repositories whose layers this node has had to download itself, because a seed could not get them.

use std::time::Instant;

use d7y_peer_core::policy::supplying::UNSHARED_FOR;
use d7y_types::Content;
use parking_lot::Mutex;

use crate::bounded::Lru;

const MAX_REPOSITORIES: usize = 16;

/// The seed's failure and its time, by registry and repository.
#[derive(Default)]
pub struct Unshared(Mutex<Lru<String, (String, Instant), MAX_REPOSITORIES>>);

impl Unshared {
    /// Each repository with the seed's failure, the latest first.
    pub fn list(&self) -> Vec<(String, String)> {
        let all = self.0.lock();
        let recent = all.iter().filter(|(_, (_, since))| since.elapsed() < UNSHARED_FOR);
        recent.map(|(repository, (cause, _))| (repository.clone(), cause.clone())).collect()
    }

    /// Notes a layer that has opened. `cause` is the seed's failure if this node has read the registry because of it.
    pub(super) fn note(&self, content: &Content, cause: Option<String>) {
        if content.is_verbatim() {
            return;
        }
        let repository = format!("{}/{}", content.host(), content.repository());
        match cause {
            Some(cause) => drop(self.0.lock().put(repository, (cause, Instant::now()))),
            None => drop(self.0.lock().pop(&repository)),
        }
    }
}
