//! Makes stranded and forgotten images (see [`super::images`]) usable again, under running containers.
//!
//! An image is copied layer by layer from the snapshotter that has it, because its tag may have moved or gone. An image that is not
//! kept loses its names, so the kubelet pulls it again. Each function returns one line for each change.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use containerd_client::services::v1::snapshots::{
    CommitSnapshotRequest, PrepareSnapshotRequest, RemoveSnapshotRequest, ViewSnapshotRequest,
};
use containerd_client::services::v1::{DeleteImageRequest, UpdateImageRequest};
use containerd_client::types::Mount;
use prost_types::FieldMask;

use super::api::{Api, Labels, found, unique_name};
use super::images::{self, Image, SNAPSHOT_LABEL};
use super::stanza::{CriSettings, NAME};
use super::{cri, layer_copy};

/// By this prefix d7y's snapshotter knows that a snapshot is for no container, and that other images will share the copy.
/// It then verifies the layer's diff id, and does not ask whether the image's login is still valid.
const KEY_PREFIX: &str = "extract-d7y";
/// How often a view is requested. Each request waits up to 30 s for a layer that is still being verified.
const VIEW_ATTEMPTS: u32 = 10;
/// How long the CRI plugin gets to notice a change. It is no error if it takes longer.
const NOTICE_DEADLINE: Duration = Duration::from_secs(10);
/// The wait for one blob. A read of a link has no limit of its own while the snapshotter is down.
const BLOB_DEADLINE: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The stranded images that are copied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Keep {
    #[default]
    All,
    /// For a new node, whose pods wait for the copies. Images from a registry that its containers use stay stranded until the next run.
    Unused,
    /// None, because their snapshotter is down. All images from a registry are removed, so that their containers can restart.
    Nothing,
}

/// Replaces the links of images outside Kubernetes with their blobs. Those images stay with d7y, and could not be saved or pushed once
/// their links are gone.
pub async fn download_linked_blobs(api: &Api) -> Result<()> {
    let links = api.blob_links();
    for api in api.namespaces().await?.iter().filter(|api| !api.is_kubernetes()) {
        for blob in api.blobs().await?.keys().filter_map(|digest| digest.parse().ok()) {
            if links.has(blob).await {
                let failed = || format!("failed to download {blob} for the namespace {}", api.namespace());
                let download = tokio::time::timeout(BLOB_DEADLINE, links.download(blob)).await;
                download.with_context(failed)?.with_context(failed)?;
            }
        }
    }
    Ok(())
}

/// Lets another snapshotter download the blobs for which containerd has only d7y's links, in all namespaces.
pub async fn remove_blob_links(api: &Api) -> Result<()> {
    let removed = api.blob_links().remove_all().await;
    removed.map(drop).context("cannot remove d7y's links from containerd's content store")
}

/// All repairs of one namespace.
pub async fn all(api: &Api, settings: &CriSettings) -> Result<Vec<String>> {
    if settings.snapshotter != NAME {
        remove_blob_links(api).await?;
    }
    Ok([copy_local(api, settings, Keep::All).await?, remove_stranded(api, settings, Keep::All).await?]
        .concat())
}

/// What [`keep`] would copy.
#[derive(Default)]
pub struct Copies {
    pub images: Vec<String>,
    /// The disk space of their layers.
    pub bytes: u64,
}

/// The snapshotter of `settings` does not have to be loaded.
pub async fn to_keep(api: &Api, settings: &CriSettings) -> Result<Copies> {
    let images = affected(api).await?;
    let unpacked = images.iter().filter(|image| image.snapshotters.contains(&settings.snapshotter));
    let mut counted: HashSet<_> = unpacked.flat_map(|image| &image.chain).collect();
    let mut copies = Copies::default();
    for image in images.iter().filter(|image| image.is_only_elsewhere(settings)) {
        let Some(source) = image.snapshotters.first() else { continue };
        copies.images.push(image.name().to_owned());
        let is_whole = [source, &settings.snapshotter]
            .iter()
            .any(|name| layer_copy::WITHOUT_OVERLAYS.contains(&name.as_str()));
        let mut bytes = 0;
        for chain_id in &image.chain {
            // `native` reports the size of the whole tree, and the others that of the layer's changes.
            let below = if is_whole && source != "native" { bytes } else { 0 };
            bytes = below + api.snapshot_bytes(source, chain_id).await?;
            copies.bytes += if counted.insert(chain_id) { bytes } else { 0 };
        }
    }
    Ok(copies)
}

/// Copies the images that `which` names to the snapshotter of `settings`, which the CRI plugin does not have to use yet.
pub async fn keep(api: &Api, settings: &CriSettings, which: Keep) -> Result<Vec<String>> {
    if which == Keep::Nothing {
        return Ok(Vec::new());
    }
    let mut images = affected(api).await?;
    if which == Keep::Unused {
        let in_use = images::used_by(api, |_| true).await?;
        images.retain(|image| !image.is_among(&in_use) || image.is_only_here() || image.is_sandbox(settings));
    }
    // No pod can start until the sandbox image is copied.
    images.sort_by_key(|image| !image.is_sandbox(settings));
    let (target, mut changes) = (&settings.snapshotter, Vec::new());
    for image in &images {
        let Some(source) = image.snapshotters.iter().find(|name| *name != target) else { continue };
        // An image that starts only on another image's snapshots would be stranded when that one is removed.
        if image.is_only_elsewhere(settings)
            || !images::stranded(api, std::slice::from_ref(image), settings).await?.is_empty()
        {
            let name = image.name();
            copy(api, image, source, target).await.with_context(|| {
                format!(
                    "cannot keep the image {name} (fix the cause and try again, or delete the image and its pods); \
                     copying it from {source} to {target} failed"
                )
            })?;
            changes.push(format!("keep the image {name}: copy it from {source} to {target}"));
        }
    }
    Ok(changes)
}

/// Copies the images of the node agent and of the sandbox to overlayfs, so that the agent starts on a host that has booted without d7y.
pub async fn keep_agent(api: &Api, settings: &CriSettings) -> Result<Vec<String>> {
    let is_agent = |labels: &Labels| {
        labels.get("io.kubernetes.container.name").is_some_and(|name| name == "agent")
            && labels.get("io.kubernetes.pod.name").is_some_and(|name| name.starts_with("d7y-node-"))
    };
    let (used, mut changes) = (images::used_by(api, is_agent).await?, Vec::new());
    let settings = &CriSettings { snapshotter: "overlayfs".into(), ..settings.clone() };
    for image in images::list(api).await?.iter().filter(|image| image.is_only_elsewhere(settings)) {
        if used.contains(&image.id) || image.is_sandbox(settings) {
            let change = format!("copy the image {} to overlayfs for the next boot", image.name());
            copy(api, image, NAME, &settings.snapshotter)
                .await
                .with_context(|| format!("cannot {change}"))?;
            changes.push(change);
        }
    }
    Ok(changes)
}

/// [`keep`], then reloads the forgotten images. After this a pod sandbox can start.
pub async fn copy_local(api: &Api, settings: &CriSettings, which: Keep) -> Result<Vec<String>> {
    let mut changes = keep(api, settings, which).await?;
    if api.is_kubernetes() && which == Keep::All {
        let images = images::list(api).await?;
        for image in images::forgotten(api, &images).await? {
            changes.push(reload(api, image).await?);
        }
    }
    Ok(changes)
}

/// Removes the images that are still stranded after [`copy_local`]. Their running containers keep their files.
pub async fn remove_stranded(api: &Api, settings: &CriSettings, kept: Keep) -> Result<Vec<String>> {
    let (mut images, mut changes) = (affected(api).await?, Vec::new());
    match kept {
        Keep::All => {}
        Keep::Unused => images.clear(),
        Keep::Nothing => images.retain(|image| !image.is_only_here()),
    }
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
                copy_layer(&leased, source, target, parent, chain_id).await?;
            }
            parent = chain_id;
        }
        leased.label_blob(&image.id, &format!("{SNAPSHOT_LABEL}{target}"), parent).await
    };
    let copied = copied.await;
    copied.and(leased.release().await)
}

async fn copy_layer(api: &Api, source: &str, target: &str, parent: &str, chain_id: &str) -> Result<()> {
    let (view_key, key) = (format!("{}-view", unique_name(KEY_PREFIX)), unique_name(KEY_PREFIX));
    let from = view(api, source, &view_key, chain_id).await?;
    let (snapshotter, labels) = (target.to_owned(), Labels::new());
    let prepare = PrepareSnapshotRequest {
        snapshotter: snapshotter.clone(),
        key: key.clone(),
        parent: parent.into(),
        labels,
    };
    let to = api.client().snapshots().prepare(api.request(prepare)).await?.into_inner().mounts;
    layer_copy::copy(&from, &to, !parent.is_empty()).await?;
    // A view that is left to the garbage collector still counts as a child of its parent.
    let remove = RemoveSnapshotRequest { snapshotter: source.into(), key: view_key };
    api.client().snapshots().remove(api.request(remove)).await?;
    let commit = CommitSnapshotRequest { snapshotter, name: chain_id.into(), key, labels: Labels::new() };
    match api.client().snapshots().commit(api.request(commit)).await {
        Err(status) if status.code() != tonic::Code::AlreadyExists => Err(status.into()),
        _ => Ok(()),
    }
}

async fn view(api: &Api, snapshotter: &str, key: &str, parent: &str) -> Result<Vec<Mount>> {
    let (key, labels) = (key.to_owned(), Labels::new());
    let view = ViewSnapshotRequest { snapshotter: snapshotter.into(), key, parent: parent.into(), labels };
    let mut attempts = 1;
    loop {
        match api.client().snapshots().view(api.request(view.clone())).await {
            Err(status) if status.code() == tonic::Code::Unavailable && attempts < VIEW_ATTEMPTS => {
                attempts += 1
            }
            viewed => return Ok(viewed?.into_inner().mounts),
        }
    }
}
