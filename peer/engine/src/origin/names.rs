use d7y_origin::FileAccess;
use d7y_types::{Content, OpenFailure, TaskId, registry_host};
use parking_lot::Mutex;

use crate::bounded::Lru;

/// The tasks of which names, failures, counts, rates and checks are remembered. Beyond this number the oldest are forgotten.
pub const MAX_TASKS: usize = 4096;
const MAX_NAMES: usize = 4;

/// The asker of a task, which decides whether this peer may go to the origin for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asker {
    /// This node's own snapshotter.
    Local,
    /// A preheat of this peer: wanted until the preheat is stopped.
    Preheat,
    /// A person's command on this node: wanted for as long as it waits.
    Command,
    /// Another peer; only seeds read origins for others.
    Peer,
}

/// A location from which a task may be read, with the credentials for it.
#[derive(Debug, Clone)]
pub struct Name {
    pub content: Content,
    /// Of a file. Never leaves this peer but for the file's own host.
    pub access: FileAccess,
    /// Nobody but other peers has said it.
    pub is_hearsay: bool,
    /// The origin's refusal of this name, until a caller or a peer requests the name again.
    pub refusal: Option<OpenFailure>,
    /// The origin has sent the end of a guarded file under this name.
    pub was_read: bool,
}

/// The locations of tasks: the registries and URLs under which they were requested, newest first. One that has gone, or that somebody made
/// up, does not block the others.
#[derive(Debug, Default)]
pub struct Names(Mutex<Lru<TaskId, Vec<Name>, MAX_TASKS>>);

impl Names {
    /// Under `access`, or, without one, under what is known of this very name. True for a new name, or a new login.
    pub fn note(&self, content: &Content, access: Option<FileAccess>) -> bool {
        self.put(content, access, false)
    }

    /// The same for a name that another peer says.
    pub fn hear(&self, content: &Content) -> bool {
        self.put(content, None, true)
    }

    /// Notes that another peer asks for this name on behalf of a pod's author.
    pub fn hear_of_pod(&self, content: &Content) {
        self.hear(content);
        self.change(content, |name| {
            if name.is_hearsay {
                name.access = name.access.clone().for_pod();
            }
        });
    }

    /// True if the last caller that asked for this name here was a pod's volume.
    pub fn is_for_pod(&self, content: &Content) -> bool {
        self.of(content).iter().any(|name| name.content == *content && name.access.is_for_pod())
    }

    fn put(&self, content: &Content, access: Option<FileAccess>, is_heard: bool) -> bool {
        let mut names = self.0.lock();
        let names = names.get_or_insert_mut(content.task(), Vec::new);
        let known = names.iter().position(|name| name.content == *content).map(|at| names.remove(at));
        let is_new = known.as_ref().is_none_or(|name| access.as_ref().is_some_and(|new| *new != name.access));
        let is_hearsay = is_heard && known.as_ref().is_none_or(|name| name.is_hearsay);
        let was_read = known.as_ref().is_some_and(|name| name.was_read);
        let access = access.or_else(|| known.map(|name| name.access)).unwrap_or_else(FileAccess::of_stranger);
        names.insert(0, Name { content: content.clone(), access, is_hearsay, refusal: None, was_read });
        names.truncate(MAX_NAMES);
        is_new
    }

    pub fn note_refusal(&self, content: &Content, refusal: &OpenFailure) {
        self.change(content, |name| name.refusal = Some(refusal.clone()));
    }

    pub fn note_read(&self, content: &Content) {
        self.change(content, |name| name.was_read = true);
    }

    fn change(&self, content: &Content, change: impl FnOnce(&mut Name)) {
        let mut names = self.0.lock();
        let mut known = names.get_mut(&content.task()).into_iter().flatten();
        if let Some(name) = known.find(|name| name.content == *content) {
            change(name);
        }
    }

    /// The names of a task, and this one at last if it is none of them. Those that say something else of its content are not.
    pub fn of(&self, content: &Content) -> Vec<Name> {
        let mut names = self.0.lock().get(&content.task()).cloned().unwrap_or_default();
        names.retain(|name| name.content.is_same_as(content));
        if !names.iter().any(|name| name.content == *content) {
            names.push(Name {
                content: content.clone(),
                access: FileAccess::of_stranger(),
                is_hearsay: false,
                refusal: None,
                was_read: false,
            });
        }
        names
    }
}

/// True when what is read under one name may be given under the other before it is whole.
pub fn is_same(one: &Content, other: &Content) -> bool {
    is_of_same_registry(one, other) && one.is_at_same_place(other)
}

/// True when both name the same registry. Files that are not blobs pass: each asker requests them from their hosts itself.
pub fn is_of_same_registry(one: &Content, other: &Content) -> bool {
    match one.is_verbatim() {
        _ if !one.is_blob() && !other.is_blob() => true,
        // Their names come from clients, with the ports.
        true => one.host() == other.host(),
        false => registry_host(one.host()) == registry_host(other.host()),
    }
}

#[cfg(test)]
mod tests {
    use d7y_types::{Compression, LayerRef, Sha256Digest};

    use super::*;

    #[test]
    fn the_image_in_use_comes_first_and_a_forged_one_not_at_all() {
        let at = |registry: &str| LayerRef {
            registry: registry.into(),
            repository: "app".into(),
            digest: Sha256Digest([1; 32]),
            diff_id: Sha256Digest([2; 32]),
            size: 3,
            compression: Compression::Gzip,
            format: d7y_types::Format::Tar,
        };
        let names = Names::default();
        let note = |layer: LayerRef| names.note(&layer.into(), None);
        note(at("gone"));
        note(LayerRef { diff_id: Sha256Digest([9; 32]), ..at("forged") });
        note(at("in use"));
        let registries = |layer: LayerRef| {
            let names = names.of(&layer.into()).into_iter();
            names.map(|name| name.content.host().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(registries(at("gone")), ["in use", "gone"]);
        assert_eq!(registries(at("new")), ["in use", "gone", "new"]);
        (0..9).for_each(|number| _ = note(at(&number.to_string())));
        assert_eq!(registries(at("8")).len(), MAX_NAMES);
    }

    #[test]
    fn a_strangers_question_takes_no_right_away() {
        let layer = LayerRef {
            registry: "a".into(),
            repository: "app".into(),
            digest: Sha256Digest([1; 32]),
            diff_id: Sha256Digest([2; 32]),
            size: 3,
            compression: Compression::Gzip,
            format: d7y_types::Format::Tar,
        };
        let (names, content) = (Names::default(), Content::from(layer));
        let access = FileAccess::with_headers([("Authorization", "Bearer x")]).unwrap();
        names.note(&content, Some(access));
        names.note(&content, None);
        assert!(names.of(&content)[0].access.has_headers());
    }
}
