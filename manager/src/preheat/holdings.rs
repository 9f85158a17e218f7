//! Which peers have all layers of an image now, according to the schedulers.

use std::collections::{BTreeMap, HashSet};

use d7y_manager_db::entity::member;
use d7y_proto::observe::{Holder, LocateRequest};
use d7y_types::{Content, FileRef, Sha256Digest};

use crate::survey::{NO_SCHEDULER, Survey, unreachable_scheduler};

/// Peers do not announce files of up to this size (`docs/adr/0020`).
const UNANNOUNCED_BYTES: u64 = 64 << 10;

pub(crate) struct Holdings {
    parts: Vec<Part>,
    /// The complete tasks, by peer.
    complete: BTreeMap<String, HashSet<Sha256Digest>>,
    silent: Option<String>,
}

/// The two tasks under which a peer can have a layer. `None` for a file that is too small to be announced.
struct Part {
    unpacked: Option<Sha256Digest>,
    blob: Option<Sha256Digest>,
}

impl Holdings {
    pub async fn ask(survey: &Survey, schedulers: &[member::Model], layers: &[Content]) -> Self {
        let mut holdings = Self::of(layers);
        let tasks = holdings.tasks();
        holdings.silent = schedulers.is_empty().then(|| NO_SCHEDULER.to_owned());
        for scheduler in schedulers {
            for tasks in tasks.chunks(LocateRequest::MAX_TASKS) {
                match survey.locate(scheduler, tasks.iter().map(|task| task.0.to_vec()).collect()).await {
                    Ok(holders) => holdings.add(tasks, holders),
                    Err(why) => {
                        holdings.silent = Some(unreachable_scheduler(&format!("{}: {why}", scheduler.name)));
                        break;
                    }
                }
            }
        }
        holdings
    }

    /// The reason why peers may have more than is known. Each scheduler knows only some of a peer's tasks.
    pub fn silent(&self) -> Option<&str> {
        self.silent.as_deref()
    }

    /// The peers that have any part, each with whether it has all. One that has a blob pulls through the mirror.
    pub fn peers(&self) -> impl Iterator<Item = (&String, bool)> {
        let blobs = || self.parts.iter().filter(|it| it.blob != it.unpacked).flat_map(|it| &it.blob);
        self.complete
            .iter()
            .map(move |(peer, own)| (peer, self.has_all(peer, blobs().any(|it| own.contains(it)))))
    }

    /// A node that pulls through the mirror (`wants_blobs`) may have a layer's blob in place of the layer.
    pub fn has_all(&self, peer: &str, wants_blobs: bool) -> bool {
        let complete = self.complete.get(peer);
        let has =
            |task: Option<Sha256Digest>| task.is_none_or(|it| complete.is_some_and(|all| all.contains(&it)));
        self.parts.iter().all(|part| has(part.unpacked) || (wants_blobs && has(part.blob)))
    }

    fn of(layers: &[Content]) -> Self {
        let part = |content: &Content| match content {
            Content::Layer(layer) => {
                Part { unpacked: announced(content), blob: announced(&FileRef::of_blob(layer).into()) }
            }
            Content::File(_) => Part { unpacked: announced(content), blob: announced(content) },
        };
        Self { parts: layers.iter().map(part).collect(), complete: BTreeMap::new(), silent: None }
    }

    fn tasks(&self) -> Vec<Sha256Digest> {
        self.parts.iter().flat_map(|part| [part.unpacked, part.blob]).flatten().collect()
    }

    /// Takes a scheduler's answer about `tasks`.
    fn add(&mut self, tasks: &[Sha256Digest], holders: Vec<Holder>) {
        for Holder { name, complete, .. } in holders {
            let complete = complete.into_iter().filter_map(|place| tasks.get(place as usize));
            self.complete.entry(name).or_default().extend(complete);
        }
    }
}

/// The task under which peers announce a layer or a file, if they do. To them an entry of an artifact is a file.
pub(crate) fn announced(content: &Content) -> Option<Sha256Digest> {
    let entry = if let Content::Layer(layer) = content { &Content::of_entry(layer.clone()) } else { content };
    match entry {
        Content::File(file) if file.version.bytes.is_some_and(|bytes| bytes <= UNANNOUNCED_BYTES) => None,
        content => Some(content.task()),
    }
}

/// As peers name it: to them an entry of an artifact is a file.
pub(crate) fn task_of(content: &Content) -> Sha256Digest {
    match content {
        Content::Layer(layer) => Content::of_entry(layer.clone()).task(),
        Content::File(file) => file.task(),
    }
}

#[cfg(test)]
mod tests {
    use d7y_types::{Compression, Format, LayerRef};

    use super::*;

    fn layer(number: u8, size: u64, format: Format) -> Content {
        Content::Layer(LayerRef {
            registry: "registry.example".into(),
            repository: "app".into(),
            digest: Sha256Digest([number; 32]),
            diff_id: Sha256Digest([number; 32]),
            compression: Compression::None,
            size,
            format,
        })
    }

    #[test]
    fn a_blob_replaces_a_layer_only_behind_the_mirror() {
        let tar = Format::default;
        let mut holdings =
            Holdings::of(&[layer(1, 1 << 20, tar()), layer(2, 9, tar()), layer(3, 9, Format::File)]);
        let tasks = holdings.tasks();
        assert_eq!(tasks.len(), 3, "the first layer, its blob, and the second layer");
        let holder = |name: &str, complete: &[u32]| Holder {
            name: name.into(),
            complete: complete.to_vec(),
            partial: vec![0, 1, 2],
            ..Holder::default()
        };
        holdings.add(&tasks, vec![holder("layers", &[0]), holder("blob", &[1]), holder("part", &[2])]);
        holdings.add(&tasks, vec![holder("layers", &[2, 99])]);
        let peers = ["layers", "blob", "part", "empty"];
        assert_eq!(peers.map(|peer| holdings.has_all(peer, false)), [true, false, false, false]);
        assert_eq!(peers.map(|peer| holdings.has_all(peer, true)), [true, true, false, false]);
        let found = Vec::from_iter(holdings.peers().map(|(peer, is_whole)| (peer.as_str(), is_whole)));
        assert_eq!(found, [("blob", true), ("layers", true), ("part", false)]);
    }
}
