//! Names the containers that still need d7y, and removes d7y's snapshots from containerd's database once there are none.
//!
//! Snapshots left in that database would block the removal of containers, and the pulls after a later installation.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use containerd_client::services::v1::snapshots::{Info, ListSnapshotsRequest, RemoveSnapshotRequest};
use containerd_client::services::v1::{Container, ListTasksRequest, UpdateContainerRequest};
use containerd_client::types::v1::Status;
use prost_types::FieldMask;

use super::api::{Api, found, unique_name};
use super::images::SNAPSHOT_LABEL;
use super::repair;
use super::stanza::{CriSettings, NAME};

/// A Kubernetes container without a task that is younger than this may be about to start.
const START_WINDOW: Duration = Duration::from_secs(30);

/// Kubernetes never restarts a container that has exited. Other clients do, so their stopped containers count.
pub async fn containers_in_use(api: &Api) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for api in api.namespaces().await? {
        let tasks = api.client().tasks().list(api.request(ListTasksRequest::default())).await;
        let tasks = tasks.context("cannot list containerd's tasks")?.into_inner().tasks;
        let running = tasks.into_iter().filter(|task| task.status() != Status::Stopped);
        let running: HashSet<_> = running.map(|task| task.id).collect();
        let is_in_use = |container: &&Container| {
            !api.is_kubernetes() || running.contains(&container.id) || is_new(container)
        };
        names.extend(containers(&api).await?.iter().filter(is_in_use).map(|container| name(&api, container)));
    }
    names.sort();
    names.dedup();
    Ok(names)
}

/// Call only when [`containers_in_use`] is empty and `settings` names another snapshotter.
pub async fn snapshots(api: &Api, settings: &CriSettings) -> Result<Vec<String>> {
    ensure!(settings.snapshotter != NAME, "containerd's configuration still selects the snapshotter {NAME}");
    let mut changes = Vec::new();
    for api in api.namespaces().await? {
        changes.extend(repair::all(&api, settings).await?);
        // The kubelet keeps exited containers for their status and logs, which need no snapshot.
        for container in containers(&api).await? {
            let container = Some(Container { id: container.id, ..Container::default() });
            let update_mask = Some(FieldMask { paths: vec!["snapshotkey".into()] });
            let update = api.request(UpdateContainerRequest { container, update_mask });
            found(api.client().containers().update(update).await)?;
        }
        let label = format!("{SNAPSHOT_LABEL}{NAME}");
        for (digest, _) in api.blobs().await?.iter().filter(|(_, labels)| labels.contains_key(&label)) {
            api.label_blob(digest, &label, "").await?;
        }
        let left = remove_all(&api).await.context("cannot remove d7y's snapshots")?;
        changes.extend((left > 0).then(|| {
            format!("keep {left} d7y snapshots in containerd, because other programs still use them")
        }));
    }
    Ok(changes)
}

/// Returns how many are left. containerd refuses to remove a snapshot whose child it has collected, but collects that snapshot too.
async fn remove_all(api: &Api) -> Result<usize> {
    let mut left = list(api).await?;
    while let Some(leaf) = left.iter().position(|one| left.iter().all(|other| other.parent != one.name)) {
        let remove = RemoveSnapshotRequest { snapshotter: NAME.into(), key: left.swap_remove(leaf).name };
        let _ = api.client().snapshots().remove(api.request(remove)).await;
    }
    api.leased(&unique_name("d7y-purge")).await?.release().await?;
    Ok(list(api).await?.len())
}

async fn list(api: &Api) -> Result<Vec<Info>> {
    let list = api.request(ListSnapshotsRequest { snapshotter: NAME.into(), filters: Vec::new() });
    let (mut pages, mut found) = (api.client().snapshots().list(list).await?.into_inner(), Vec::new());
    while let Some(page) = pages.message().await? {
        found.extend(page.info);
    }
    Ok(found)
}

async fn containers(api: &Api) -> Result<Vec<Container>> {
    let mut containers = api.containers().await?;
    containers.retain(|container| container.snapshotter == NAME && !container.snapshot_key.is_empty());
    Ok(containers)
}

/// All containers of a pod have the pod's name.
fn name(api: &Api, container: &Container) -> String {
    let label = |key: &str| container.labels.get(key);
    match (label("io.kubernetes.pod.namespace"), label("io.kubernetes.pod.name")) {
        (Some(namespace), Some(pod)) => format!("pod {namespace}/{pod}"),
        _ => format!("container {}/{}", api.namespace(), label("nerdctl/name").unwrap_or(&container.id)),
    }
}

fn is_new(container: &Container) -> bool {
    let created = container.created_at.and_then(|created| SystemTime::try_from(created).ok());
    created.and_then(|created| created.elapsed().ok()).is_some_and(|age| age < START_WINDOW)
}
