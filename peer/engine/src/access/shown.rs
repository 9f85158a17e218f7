//! The registries that have shown that they have a layer.
//!
//! An image can name any digest. If that alone opened a layer, whoever knows the digest of somebody else's private one would push a
//! manifest with it to a registry of his own, and have it from the swarm. So a peer gives a layer to those only who name a registry from
//! which it came. Asked by another name, it has that registry show two parts of the blob first, of which the layer's index holds the
//! digests: who has not got the blob cannot.

use std::collections::HashMap;

use d7y_store::StoredTask;
use d7y_types::{Content, TaskId, registry_host};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::watch;

use crate::bounded::Lru;
use crate::failure::unavailable;
use crate::origin::names::is_of_same_registry;
use crate::progress::reporter::Reporter;
use crate::progress::{Outcome, Progress};

/// Of more, a registry shows the layer once more.
const MAX_SHOWN: usize = 65_536;

/// Looks at registries at once.
const MAX_LOOKS: usize = 1024;

/// A layer and the registry that is to have it. A file that is no blob has no registry: its host shows nothing here, and must not count
/// as a registry that has.
type Claim = (TaskId, Option<String>);

/// Beside the registry that each layer came from first.
pub struct Shown {
    shown: Mutex<Lru<Claim, (), MAX_SHOWN>>,
    /// The checks in progress: many askers cost a registry one check.
    looking: Mutex<HashMap<Claim, watch::Receiver<Progress>>>,
    /// So that nobody knows which part he is asked for, however often he tries.
    salt: [u8; 32],
}

impl Shown {
    pub fn new() -> Self {
        Self { shown: Mutex::default(), looking: Mutex::default(), salt: rand::rng().random() }
    }

    /// True when the layer came from the named registry, or that registry has shown it. For a file, each asker has asked its host.
    pub fn is_by(&self, known: &StoredTask, content: &Content) -> bool {
        is_of_same_registry(known.reference(), content) || self.shown.lock().get(&claim(content)).is_some()
    }

    /// Joins the look at a registry; with a reporter, the caller has to look.
    pub fn look(&self, content: &Content) -> (watch::Receiver<Progress>, Option<Reporter>) {
        let mut looking = self.looking.lock();
        if let Some(progress) = looking.get(&claim(content)) {
            return (progress.clone(), None);
        }
        let (progress, reporter) = Reporter::new(false);
        if looking.len() >= MAX_LOOKS {
            let busy = "too many layer checks at registries are in progress; try again";
            reporter.end(Outcome::Failed(unavailable(busy)));
            return (progress, None);
        }
        looking.insert(claim(content), progress.clone());
        (progress, Some(reporter))
    }

    pub fn end(&self, content: &Content, reporter: &Reporter, outcome: Outcome) {
        if matches!(outcome, Outcome::Ready(_)) {
            self.shown.lock().put(claim(content), ());
        }
        self.looking.lock().remove(&claim(content));
        reporter.end(outcome);
    }

    /// Decides which part of the blob is looked at: always the same one of a layer at a registry.
    pub fn choice(&self, content: &Content) -> u64 {
        let (task, registry) = claim(content);
        let hash =
            blake3::keyed_hash(&self.salt, &[&task.0, registry.unwrap_or_default().as_bytes()].concat());
        u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("32 bytes are more than 8"))
    }
}

fn claim(content: &Content) -> Claim {
    // Only the names of layers may lack the port.
    let host = if content.is_verbatim() { content.host() } else { registry_host(content.host()) };
    (content.task(), content.is_blob().then(|| host.to_owned()))
}
