//! The store's tasks, for `d7y task`. Over the local socket only: the names of files are nobody else's business.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use d7y_peer_client::{Answer, digest_from_wire};
use d7y_proto::local::locate_task::Name;
use d7y_proto::local::{
    Change, ChangeTask, Download, File, FileImported, GetFile, ImportFile, LocateTask, Reason, Task, Tasks,
    response,
};
use d7y_store::{StoredTask, Summary};
use d7y_types::{Content, FileRef, TaskId};

use crate::endpoints::answers::{Answered, RequestError, done, failed, invalid};
use crate::endpoints::get::resolve;
use crate::services::Services;
use d7y_peer_engine::access::user::Requester;
use d7y_peer_engine::cache::FileChange;

/// With these all tasks that are not at rest in segments fit into one answer.
const MAX_NAME_BYTES: usize = 512;
const MAX_VERSION_BYTES: usize = 128;
const MAX_APPLICATION_BYTES: usize = 48;
/// Small files in one answer, and the rest of a segment.
const PAGE_TASKS: usize = 4096;
/// They must fit into the first answer too.
const MAX_DOWNLOADS: usize = 1024;
/// An incomplete task is being downloaded if bytes have come within this time.
const RUNNING_WITHIN: Duration = Duration::from_secs(5);

pub async fn list(services: &Services, from: u64) -> Answered {
    let (cache, opener) = (services.engine.cache.clone(), services.engine.opener.clone());
    // In this order, a task that moves into the store meanwhile is not missed.
    let read =
        move || (if from == 0 { opener.downloads() } else { Vec::new() }, cache.page(from, PAGE_TASKS));
    let (opening, page) = tokio::task::spawn_blocking(read).await?;
    let opening = opening.into_iter().map(|download| Download {
        task: Some(describe_content(services, download.content.task(), &download.content)),
        done_bytes: download.done_bytes,
        total_bytes: download.total_bytes.unwrap_or(0),
    });
    let stored = page.tasks.iter().filter(|_| from == 0).filter_map(|task| download_of(services, task));
    Ok(Answer::of(response::Kind::Tasks(Tasks {
        tasks: page.tasks.iter().map(|task| describe(services, task)).collect(),
        next: page.next.unwrap_or_default(),
        downloads: opening.chain(stored).take(MAX_DOWNLOADS).collect(),
    })))
}

/// The download of a stored task's missing pieces, if it is running.
fn download_of(services: &Services, task: &Summary) -> Option<Download> {
    let is_running = task.pieces_present < task.pieces
        && services.metrics.tally.of(task.task).is_some_and(|received| received.quiet() < RUNNING_WITHIN);
    is_running.then(|| Download {
        task: Some(describe(services, task)),
        done_bytes: task.content_bytes / u64::from(task.pieces) * u64::from(task.pieces_present),
        total_bytes: task.content_bytes,
    })
}

pub async fn import(services: &Arc<Services>, wanted: ImportFile, descriptor: Option<OwnedFd>) -> Answered {
    let (Ok(digest), Some(from)) = (digest_from_wire(&wanted.digest), descriptor) else {
        return Err(invalid("the request to import a file lacks a digest or a file descriptor"));
    };
    let mut file = FileRef::imported(digest);
    (file.title, file.version.bytes) = (clip(&wanted.title, MAX_NAME_BYTES), Some(wanted.bytes));
    services.engine.opener.import(file.clone(), from.into()).await?;
    let seeds = services.engine.opener.replicate(&file.into(), wanted.replicas as usize).await;
    Ok(Answer::of(response::Kind::FileImported(FileImported { seeds })))
}

pub async fn locate(services: &Services, wanted: LocateTask) -> Answered {
    if !services.cluster.is_connected() {
        return Err(failed(Reason::Unavailable, "this peer has no scheduler"));
    }
    let task = match wanted.name {
        Some(Name::Id(id)) => id.parse().ok(),
        Some(Name::Url(url)) => {
            let wanted = GetFile { file: Some(File { url, ..File::default() }), ..GetFile::default() };
            Some(resolve(services, wanted, Requester::Owner).await?.file.task())
        }
        None => None,
    };
    let task = task.ok_or_else(|| invalid("the task's id is malformed"))?;
    match services.cluster.holders(task).await.and_then(|told| told.whereabouts) {
        Some(whereabouts) => Ok(Answer::of(response::Kind::Whereabouts(whereabouts))),
        None => Err(failed(Reason::Unavailable, "the scheduler does not answer, or is older than this peer")),
    }
}

/// The task with this id, or the refusal.
pub async fn stored(services: &Services, id: &str) -> Result<Arc<StoredTask>, RequestError> {
    let found = match id.parse() {
        Ok(id) => services.engine.cache.load(id).await,
        Err(_) => None,
    };
    found.ok_or_else(|| failed(Reason::NotFound, "this node does not have the task any more"))
}

pub async fn change(services: &Services, wanted: ChangeTask) -> Answered {
    let task = stored(services, &wanted.id).await?;
    if matches!(task.reference(), Content::Layer(_)) {
        return Err(invalid("a layer cannot be pinned or removed on its own; pull or remove its images"));
    }
    let change = match wanted.change() {
        Change::Remove => FileChange::Remove,
        Change::Pin => FileChange::Pin,
        Change::Unpin => FileChange::Unpin,
        Change::Unspecified => return Err(invalid("this peer does not support the requested change")),
    };
    services.engine.cache.change(task, change).await?;
    Ok(done())
}

fn describe(services: &Services, task: &Summary) -> Task {
    Task {
        digest: task.content_digest.to_string(),
        bytes: task.content_bytes,
        kept_bytes: task.kept_bytes,
        pieces: task.pieces,
        pieces_present: task.pieces_present,
        pinned: task.is_retained || services.engine.cache.is_pinned_by_preheat(task.task),
        idle_seconds: task.idle.map(|idle| idle.as_secs()),
        ..describe_content(services, task.task, &task.reference)
    }
}

/// The part of a task that is known before its index.
fn describe_content(services: &Services, id: TaskId, content: &Content) -> Task {
    let (name, version) = match content {
        Content::Layer(layer) => (format!("{}/{}", layer.registry, layer.repository), String::new()),
        Content::File(file) => (
            if file.title.is_empty() { file.without_query() } else { &file.title }.to_owned(),
            format!("{} {}", file.version.entity_tag, file.version.modified),
        ),
    };
    let received = services.metrics.tally.of(id);
    Task {
        id: id.to_string(),
        is_layer: matches!(content, Content::Layer(_)),
        name: clip(&name, MAX_NAME_BYTES),
        version: clip(&version, MAX_VERSION_BYTES),
        application: clip(content.application(), MAX_APPLICATION_BYTES),
        origin_bytes: received.map_or(0, |received| received.origin_bytes),
        seed_bytes: received.map_or(0, |received| received.seed_bytes),
        node_bytes: received.map_or(0, |received| received.node_bytes),
        ..Task::default()
    }
}

/// Other peers choose names, too, and this goes to a terminal.
fn clip(text: &str, bytes: usize) -> String {
    text[..text.floor_char_boundary(bytes)].trim().chars().filter(|c| !c.is_control()).collect()
}
