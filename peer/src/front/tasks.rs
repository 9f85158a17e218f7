//! The store's tasks, for `d7y task`. Over the local socket only: the names of files are nobody else's business.

use std::cmp::Reverse;

use d7y_peer_client::Answer;
use d7y_proto::local::{Change, ChangeTask, Done, Reason, Task, Tasks, response};
use d7y_store::Layer;
use d7y_types::Content;

use crate::engine::failure::chain;
use crate::engine::layers::Layers;

/// With these the tasks of a full store fit into one answer.
const MAX_NAME_BYTES: usize = 512;
const MAX_VERSION_BYTES: usize = 128;

pub fn list(layers: &Layers) -> Answer {
    let mut all = layers.store.layers();
    all.sort_by_cached_key(|task| Reverse(task.last_use()));
    Answer::of(response::Kind::Tasks(Tasks {
        tasks: all.iter().map(|task| describe(layers, task)).collect(),
    }))
}

pub async fn change(layers: &Layers, wanted: ChangeTask) -> Answer {
    let Some(task) = wanted.id.parse().ok().and_then(|id| layers.store.layer(id)) else {
        return Answer::failure(Reason::NotFound, "this node does not have the task any more");
    };
    if matches!(task.reference(), Content::Layer(_)) {
        return Answer::failure(
            Reason::Invalid,
            "a layer stays and goes with its images: pull or remove those",
        );
    }
    let store = layers.store.clone();
    let changing = match wanted.change() {
        Change::Remove => tokio::task::spawn_blocking(move || store.drop_damaged(&task).map(drop)),
        Change::Pin => tokio::task::spawn_blocking(move || task.retain()),
        Change::Unpin => tokio::task::spawn_blocking(move || task.release()),
        Change::Unspecified => return Answer::failure(Reason::Invalid, "this peer does not know the change"),
    };
    match changing.await {
        Ok(Ok(())) => Answer::of(response::Kind::Done(Done {})),
        Ok(Err(error)) => Answer::failure(Reason::Internal, chain(&error)),
        Err(panic) => Answer::failure(Reason::Internal, chain(&panic)),
    }
}

fn describe(layers: &Layers, task: &Layer) -> Task {
    let (name, version) = match task.reference() {
        Content::Layer(layer) => (format!("{}/{}", layer.registry, layer.repository), String::new()),
        Content::File(file) => (
            if file.title.is_empty() { file.without_query() } else { &file.title }.to_owned(),
            format!("{} {}", file.version.entity_tag, file.version.modified),
        ),
    };
    // Other peers choose names, too, and this goes to a terminal.
    let clip = |text: &str, bytes| {
        text[..text.floor_char_boundary(bytes)].trim().chars().filter(|c| !c.is_control()).collect()
    };
    let received = layers.metrics.tally.of(task.digest());
    Task {
        id: task.digest().to_string(),
        is_layer: matches!(task.reference(), Content::Layer(_)),
        name: clip(&name, MAX_NAME_BYTES),
        version: clip(&version, MAX_VERSION_BYTES),
        digest: task.content_digest().to_string(),
        bytes: task.content_bytes(),
        kept_bytes: task.kept_bytes(),
        pieces: task.chunk_count(),
        pieces_present: task.readable().count().max(task.shareable().count()),
        pinned: task.is_retained(),
        origin_bytes: received.map_or(0, |received| received.origin_bytes),
        seed_bytes: received.map_or(0, |received| received.seed_bytes),
        node_bytes: received.map_or(0, |received| received.node_bytes),
    }
}
