//! The claims of preheats that last until a given time, and their lists on disk.
//!
//! The file `pins` is for `d7y preheat --pin-until`, and the file `kept` for the keep times of successful preheats.
//! Each has one line for each task of each preheat.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;

use d7y_chassis::durable::{self, Readers};
use d7y_types::Sha256Digest;

use super::Budget;
use crate::holds::{Owner, Sizes, TaskHold, now};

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

/// The name of a file, and the owner that each id in it stands for.
#[derive(Clone, Copy)]
struct List(&'static str, fn(Sha256Digest) -> Owner);

const PINS: List = List("pins", Owner::Pin);
const KEPT: List = List("kept", Owner::Keep);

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

impl Budget {
    /// Pins the content until a time in seconds since 1970, and waits for the disk.
    ///
    /// Replaces an earlier pin of the same content. A layer that several images share stays pinned until the last of their times.
    pub fn pin_until(&self, content: &PreheatContent, until: u64) -> Result<(), PinError> {
        let pinned_bytes =
            |ends: &Ends| self.taken(ends.keys().map(|(task, _)| (*task, 0)).collect::<Sizes>()).of_limit;
        self.change_list(PINS, |ends| {
            // A pin can always be ended, also after the limit was lowered.
            let most = pinned_bytes(ends).max(self.limit_bytes.load(Ordering::Relaxed) / 100 * MAX_PERCENT);
            ends.retain(|(_, id), _| *id != content.id);
            ends.extend(content.keys().filter(|_| until > now()).map(|key| (key, until)));
            if pinned_bytes(ends) > most { Err(PinError::TooLarge) } else { Ok(()) }
        })
    }

    /// Keeps each content at least until its time in seconds since 1970, and waits for the disk once.
    pub fn keep_until(&self, contents: &[(&PreheatContent, u64)]) -> Result<(), PinError> {
        self.change_list(KEPT, |ends| {
            for (content, until) in contents.iter().filter(|(_, until)| *until > now()) {
                for key in content.keys() {
                    let end = ends.entry(key).or_default();
                    *end = (*end).max(*until);
                }
            }
            Ok(())
        })
    }

    /// Ends the content's keep time and its pin, and waits for the disk. Other preheats still protect the tasks that they share with it.
    pub fn release_preheated(&self, content: &PreheatContent) -> Result<(), PinError> {
        let remove = |ends: &mut Ends| {
            ends.retain(|(_, id), _| *id != content.id);
            Ok(())
        };
        self.change_list(KEPT, remove).and(self.change_list(PINS, remove))
    }

    pub(super) fn read_lists(&self) {
        let parse = |line: &str| {
            let mut words = line.split(' ');
            Some(((words.next()?.parse().ok()?, words.next()?.parse().ok()?), words.next()?.parse().ok()?))
        };
        for list in [PINS, KEPT] {
            let file = self.contents.options.directory.join(list.0);
            let text = durable::read(&file).unwrap_or_else(|error| {
                tracing::warn!(%error, file = %file.display(), "failed to read a list of preheated content; that content is ordinary cache now");
                None
            });
            let ends = String::from_utf8_lossy(&text.unwrap_or_default()).lines().filter_map(parse).collect();
            self.set_list(list, ends);
        }
    }

    /// Applies a change once the disk has it. `change` gets the entries that have not ended.
    fn change_list(
        &self,
        list: List,
        change: impl FnOnce(&mut Ends) -> Result<(), PinError>,
    ) -> Result<(), PinError> {
        let _listing = self.listing.lock();
        let holds = self.contents.holds.of(|owner| list.id(owner).is_some()).into_iter();
        let before: Ends =
            holds.filter_map(|(task, hold)| Some(((task, list.id(hold.owner)?), hold.until?))).collect();
        let mut ends = before.clone();
        change(&mut ends)?;
        if ends == before {
            return Ok(());
        }
        if ends.len() > MAX_PINS {
            return Err(PinError::TooMany);
        }
        let text: String = ends.iter().map(|((task, id), end)| format!("{task} {id} {end}\n")).collect();
        let file = self.contents.options.directory.join(list.0);
        durable::replace(&file, text.as_bytes(), Readers::None).map_err(PinError::Io)?;
        self.set_list(list, ends);
        Ok(())
    }

    fn set_list(&self, list: List, ends: Ends) {
        let hold = |((task, id), end)| (task, TaskHold { until: Some(end), ..(list.1)(id).into() });
        self.contents.holds.replace(|owner| list.id(owner).is_some(), ends.into_iter().map(hold));
    }
}

impl List {
    /// The content's id, if the owner belongs to this list.
    fn id(self, owner: Owner) -> Option<Sha256Digest> {
        let (Owner::Pin(id) | Owner::Keep(id)) = owner else { return None };
        ((self.1)(id) == owner).then_some(id)
    }
}
