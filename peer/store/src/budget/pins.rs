//! A list on disk of the tasks that preheats protect until a given time.
//!
//! The store has two: the file `pins` for `d7y preheat --pin-until`, and the file `kept` for the keep times of successful preheats.
//! Each has one line for each task of each preheat.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::SystemTime;

use d7y_chassis::durable::{self, Readers};
use d7y_types::Sha256Digest;
use parking_lot::Mutex;

/// The part of the store's limit that pins may take. In the rest, the layers of a new image must not have to evict each other.
const MAX_PERCENT: u64 = 80;
/// Sixteen of the largest preheats, in a file of 10 MiB.
const MAX_PINS: usize = 65_536;

/// The end of each pin in seconds since 1970, by task and by the content that it was pinned with.
type Ends = BTreeMap<(Sha256Digest, Sha256Digest), u64>;

/// The tasks of one preheat, with an id that is the same for each preheat of the same content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreheatContent {
    id: Sha256Digest,
    tasks: Vec<Sha256Digest>,
}

#[derive(Debug, thiserror::Error)]
pub enum PinError {
    #[error(
        "pins would take more than {MAX_PERCENT} % of the store's limit; raise store.limit, or end other pins"
    )]
    TooLarge,
    #[error(
        "more than {MAX_PINS} layers and files would be pinned or kept; remove a preheat with `d7y preheat rm NAME`"
    )]
    TooMany,
    #[error("cannot write the store's list of preheated content: {0}")]
    Io(io::Error),
}

#[derive(Debug)]
pub(super) struct Pins {
    /// Locked during a change, so that eviction never waits for the disk.
    file: Mutex<PathBuf>,
    ends: Mutex<Ends>,
}

impl PreheatContent {
    /// The id is made of these tasks in their order.
    pub fn new(tasks: impl IntoIterator<Item = Sha256Digest>) -> Self {
        let tasks: Vec<_> = tasks.into_iter().collect();
        Self { id: Sha256Digest::of_fields(tasks.iter().map(ToString::to_string)), tasks }
    }

    /// The same content under the same id, for a peer that stores it as other tasks, such as the blobs of its layers.
    #[must_use]
    pub fn stored_as(self, tasks: impl IntoIterator<Item = Sha256Digest>) -> Self {
        Self { tasks: tasks.into_iter().collect(), ..self }
    }

    pub fn is_same_as(&self, other: &Self) -> bool {
        self.id == other.id
    }

    pub(super) fn tasks(&self) -> &[Sha256Digest] {
        &self.tasks
    }

    fn keys(&self) -> impl Iterator<Item = (Sha256Digest, Sha256Digest)> {
        self.tasks.iter().map(|task| (*task, self.id))
    }
}

impl Pins {
    pub fn open(file: PathBuf) -> Self {
        let text = durable::read(&file).unwrap_or_else(|error| {
            tracing::warn!(%error, file = %file.display(), "failed to read a list of preheated content; that content is ordinary cache now");
            None
        });
        let parse = |line: &str| {
            let mut words = line.split(' ');
            Some(((words.next()?.parse().ok()?, words.next()?.parse().ok()?), words.next()?.parse().ok()?))
        };
        let ends = String::from_utf8_lossy(&text.unwrap_or_default()).lines().filter_map(parse).collect();
        Self { file: Mutex::new(file), ends: Mutex::new(ends) }
    }

    /// Replaces the content's time. `sizes` has the bytes of each task in the store.
    pub fn set(
        &self,
        content: &PreheatContent,
        until: u64,
        sizes: &[(Sha256Digest, u64)],
        limit_bytes: u64,
    ) -> Result<(), PinError> {
        let pinned_bytes = |ends: &Ends, now: u64| -> u64 {
            sizes.iter().filter(|(task, _)| end(ends, *task, now).is_some()).map(|(_, bytes)| bytes).sum()
        };
        self.change(|ends, now| {
            let before = pinned_bytes(ends, now);
            ends.retain(|(_, id), _| *id != content.id);
            ends.extend(content.keys().map(|key| (key, until)));
            // A pin can always be ended, also after the limit was lowered.
            match pinned_bytes(ends, now) > before.max(limit_bytes / 100 * MAX_PERCENT) {
                true => Err(PinError::TooLarge),
                false => Ok(()),
            }
        })
    }

    /// Sets each content's time, unless it has a later one.
    pub fn extend(&self, contents: &[(&PreheatContent, u64)]) -> Result<(), PinError> {
        self.change(|ends, _| {
            for (content, until) in contents {
                for key in content.keys() {
                    let end = ends.entry(key).or_default();
                    *end = (*end).max(*until);
                }
            }
            Ok(())
        })
    }

    pub fn remove(&self, content: &PreheatContent) -> Result<(), PinError> {
        self.change(|ends, _| {
            ends.retain(|(_, id), _| *id != content.id);
            Ok(())
        })
    }

    /// The end of the task's pin, if it is pinned now.
    pub fn end(&self, task: Sha256Digest) -> Option<u64> {
        end(&self.ends.lock(), task, now())
    }

    pub fn tasks(&self) -> Vec<Sha256Digest> {
        let now = now();
        self.ends.lock().iter().filter(|(_, end)| **end > now).map(|((task, _), _)| *task).collect()
    }

    /// Applies a change once the disk has it. `change` gets the entries that have not ended, and the time.
    fn change(&self, change: impl FnOnce(&mut Ends, u64) -> Result<(), PinError>) -> Result<(), PinError> {
        let file = self.file.lock();
        let (mut ends, now) = (self.ends.lock().clone(), now());
        ends.retain(|_, end| *end > now);
        let before = ends.clone();
        change(&mut ends, now)?;
        ends.retain(|_, end| *end > now);
        if ends == before {
            return Ok(());
        }
        if ends.len() > MAX_PINS {
            return Err(PinError::TooMany);
        }
        let text: String =
            ends.iter().map(|((task, content), end)| format!("{task} {content} {end}\n")).collect();
        durable::replace(&file, text.as_bytes(), Readers::None).map_err(PinError::Io)?;
        *self.ends.lock() = ends;
        Ok(())
    }
}

fn end(ends: &Ends, task: Sha256Digest, now: u64) -> Option<u64> {
    let own = ends.range((task, Sha256Digest([0; 32]))..=(task, Sha256Digest([u8::MAX; 32])));
    own.map(|(_, end)| *end).max().filter(|end| *end > now)
}

fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
