//! Makes stranded and forgotten images (see [`super::images`]) usable again, under running containers.
//!
//! An image that can be pulled loses its names, so the kubelet pulls it again with the pod's credentials. Any other image is copied layer
//! by layer from the snapshotter that has it, by containerd's own diff service. Each function returns one line for each change.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use containerd_client::services::v1::snapshots::{
    CommitSnapshotRequest, PrepareSnapshotRequest, RemoveSnapshotRequest, ViewSnapshotRequest,
};
use containerd_client::services::v1::{ApplyRequest, DeleteImageRequest, DiffRequest, UpdateImageRequest};
use containerd_client::types::Mount;
use prost_types::FieldMask;

use super::api::{Api, Labels, found, unique_name};
use super::cri;
use super::images::{self, Image, SNAPSHOT_LABEL};
use super::stanza::{CriSettings, NAME};

const TAR: &str = "application/vnd.oci.image.layer.v1.tar";
/// Limit for packing or unpacking one layer.
const LAYER_DEADLINE: Duration = Duration::from_secs(900);
/// How long the CRI plugin gets to notice a change. It is no error if it takes longer.
const NOTICE_DEADLINE: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// All repairs of one namespace.
pub async fn all(api: &Api, settings: &CriSettings) -> Result<Vec<String>> {
    Ok([copy_local(api, settings).await?, remove_stranded(api, settings).await?].concat())
}

/// Copies the stranded images that must stay, and reloads the forgotten ones. After this a pod sandbox can start.
pub async fn copy_local(api: &Api, settings: &CriSettings) -> Result<Vec<String>> {
    let (images, mut changes) = (affected(api).await?, Vec::new());
    let (target, system) = (&settings.snapshotter, images::of_system_pods(api).await?);
    let mut stranded = images::stranded(api, &images, settings).await?;
    // No pod can start until the sandbox image is copied.
    stranded.sort_by_key(|image| !image.is_sandbox(settings));
    for image in stranded {
        let source = image.snapshotters.iter().find(|name| *name != target);
        let Some(source) = source.filter(|_| image.must_stay(settings, &system)) else { continue };
        let name = image.name();
        match copy(api, image, source, target).await {
            Ok(()) => changes.push(format!("copy the image {name} from {source} to {target}")),
            Err(error) if image.is_only_here() => {
                return Err(error.context(format!(
                    "cannot copy {name}, which exists only on this node, from {source} to {target}; \
                     import it again or remove it"
                )));
            }
            Err(error) => {
                return Err(error.context(format!(
                    "cannot copy {name}, which this node may be unable to pull again, from {source} to {target}; \
                     try again, or remove the image if it can be pulled"
                )));
            }
        }
    }
    if api.is_kubernetes() {
        let images = images::list(api).await?;
        for image in images::forgotten(api, &images).await? {
            changes.push(reload(api, image).await?);
        }
    }
    Ok(changes)
}

/// Removes the images that are still stranded after [`copy_local`]. Their running containers keep their files.
pub async fn remove_stranded(api: &Api, settings: &CriSettings) -> Result<Vec<String>> {
    let (images, mut changes) = (affected(api).await?, Vec::new());
    for image in images::stranded(api, &images, settings).await? {
        changes.push(remove(api, image).await?);
    }
    Ok(changes)
}

/// Clients other than the CRI plugin choose their own snapshotter, so only their d7y images are touched.
async fn affected(api: &Api) -> Result<Vec<Image>> {
    let mut images = images::list(api).await?;
    images.retain(|image| api.is_kubernetes() || image.snapshotters.iter().any(|name| name == NAME));
    Ok(images)
}

async fn remove(api: &Api, image: &Image) -> Result<String> {
    for name in image.names() {
        let delete = api.request(DeleteImageRequest { name: name.into(), ..Default::default() });
        found(api.client().images().delete(delete).await).with_context(|| format!("cannot remove {name}"))?;
    }
    wait_for_cri(api, image.name(), false).await?;
    Ok(format!("remove the image {}, which is pulled again on its next use", image.name()))
}

/// An update without a change makes the CRI plugin load the image.
async fn reload(api: &Api, image: &Image) -> Result<String> {
    for record in &image.records {
        let update_mask = Some(FieldMask { paths: vec!["labels".into()] });
        let update = UpdateImageRequest { image: Some(record.clone()), update_mask, ..Default::default() };
        found(api.client().images().update(api.request(update)).await)?;
    }
    wait_for_cri(api, &image.id, true).await?;
    Ok(format!("reload the image {} into the CRI plugin", image.name()))
}

async fn wait_for_cri(api: &Api, name: &str, is_listed: bool) -> Result<()> {
    let deadline = Instant::now() + NOTICE_DEADLINE;
    while api.is_kubernetes()
        && Instant::now() < deadline
        && cri::image_names(api).await?.is_some_and(|names| names.contains(name) != is_listed)
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn copy(api: &Api, image: &Image, source: &str, target: &str) -> Result<()> {
    let leased = api.leased(&unique_name("d7y-copy")).await?;
    let copied = async {
        let mut parent = "";
        for chain_id in &image.chain {
            if !leased.has_snapshot(target, chain_id).await? {
                copy_layer(&leased, (source, target), parent, chain_id).await?;
            }
            parent = chain_id;
        }
        leased.label_blob(&image.id, &format!("{SNAPSHOT_LABEL}{target}"), parent).await
    };
    let copied = copied.await;
    copied.and(leased.release().await)
}

async fn copy_layer(api: &Api, (source, target): (&str, &str), parent: &str, chain_id: &str) -> Result<()> {
    let views = ["d7y-lower", "d7y-upper"].map(unique_name);
    let left = view(api, source, &views[0], parent).await?;
    let right = view(api, source, &views[1], chain_id).await?;
    // The snapshotter knows by this prefix that the snapshot is for no container.
    let key = unique_name("extract-d7y");
    let diff = DiffRequest { left, right, media_type: TAR.into(), r#ref: key.clone(), ..Default::default() };
    let mut diff = api.request(diff);
    diff.set_timeout(LAYER_DEADLINE);
    let diff = api.client().diff().diff(diff).await?.into_inner().diff;
    // A view that is left to the garbage collector still counts as a child of its parent.
    for key in views {
        let remove = RemoveSnapshotRequest { snapshotter: source.into(), key };
        api.client().snapshots().remove(api.request(remove)).await?;
    }
    let (snapshotter, labels) = (target.to_owned(), Labels::new());
    let prepare = PrepareSnapshotRequest {
        snapshotter: snapshotter.clone(),
        key: key.clone(),
        parent: parent.into(),
        labels,
    };
    let mounts = api.client().snapshots().prepare(api.request(prepare)).await?.into_inner().mounts;
    let mut apply = api.request(ApplyRequest { diff, mounts, ..Default::default() });
    apply.set_timeout(LAYER_DEADLINE);
    api.client().diff().apply(apply).await?;
    let commit = CommitSnapshotRequest { snapshotter, name: chain_id.into(), key, labels: Labels::new() };
    match api.client().snapshots().commit(api.request(commit)).await {
        Err(status) if status.code() != tonic::Code::AlreadyExists => Err(status.into()),
        _ => Ok(()),
    }
}

async fn view(api: &Api, snapshotter: &str, key: &str, parent: &str) -> Result<Vec<Mount>> {
    let (key, labels) = (key.to_owned(), Labels::new());
    let view = ViewSnapshotRequest { snapshotter: snapshotter.into(), key, parent: parent.into(), labels };
    Ok(api.client().snapshots().view(api.request(view)).await?.into_inner().mounts)
}
