//! Finds the images of a namespace that cannot start with containerd's current snapshotter.
//!
//! An image is *stranded* if that snapshotter has no snapshot of it and containerd has no blobs to unpack. This happens after a change of
//! snapshotter, to lazy images and with `discard_unpacked_layers`. The kubelet sees such an image as present and never pulls it again.
//! An image is *forgotten* if containerd has it but the CRI plugin does not list it, because the snapshotter was down when it started.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use anyhow::{Context, Result};
use containerd_client::services::v1::{Image as Record, ListImagesRequest};
use d7y_snapshotter::resolve::chain_ids;
use d7y_types::Sha256Digest;
use futures_util::future::OptionFuture;
use serde_json::Value;

use super::api::{Api, Labels};
use super::cri;
use super::stanza::{CriSettings, architecture};

/// On an image's configuration blob, followed by the name of a snapshotter that has unpacked the image.
pub const SNAPSHOT_LABEL: &str = "containerd.io/gc.ref.snapshot.";
/// On a manifest that came from a registry.
const SOURCE_LABEL: &str = "containerd.io/distribution.source.";
/// The CRI plugin's own record of a container, in JSON.
const CRI_EXTENSION: &str = "io.cri-containerd.container.metadata";
/// Indexes within indexes.
const MAX_INDEX_DEPTH: usize = 4;
/// The CRI plugin hears of a new image by an event, a moment after containerd lists it.
const EVENT_DELAY: Duration = Duration::from_secs(2);

/// One manifest for this machine's platform, with all its names.
pub struct Image {
    pub records: Vec<Record>,
    /// The digest of its configuration, which is the CRI's image id.
    pub id: String,
    /// The chain id of each layer, the lowest first.
    pub chain: Vec<String>,
    /// The snapshotters that have unpacked it.
    pub snapshotters: Vec<String>,
    pub is_from_registry: bool,
    /// For each layer, whether containerd has its blob and will keep it.
    has_blob: Vec<bool>,
}

/// What `d7y doctor` reports.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    pub has_cri: bool,
    pub has_sandbox_image: bool,
    pub stranded: Vec<String>,
    pub forgotten: Vec<String>,
}

pub async fn examine(api: &Api, settings: &CriSettings) -> Result<Findings> {
    confirmed(async || examine_once(api, settings).await).await
}

/// An image that the kubelet removes during an examination looks stranded or forgotten. A second examination no longer lists it.
async fn confirmed(examine: impl AsyncFn() -> Result<Findings>) -> Result<Findings> {
    let first = match examine().await {
        Ok(first) if first.stranded.is_empty() && first.forgotten.is_empty() => return Ok(first),
        first => first?,
    };
    let mut second = examine().await?;
    second.stranded.retain(|name| first.stranded.contains(name));
    second.forgotten.retain(|name| first.forgotten.contains(name));
    Ok(second)
}

async fn examine_once(api: &Api, settings: &CriSettings) -> Result<Findings> {
    if cri::image_names(api).await?.is_none() {
        return Ok(Findings::default());
    }
    let images = list(api).await?;
    let names = |images: Vec<&Image>| images.iter().map(|image| image.name().to_owned()).collect();
    Ok(Findings {
        has_cri: true,
        has_sandbox_image: images.iter().any(|image| image.is_sandbox(settings)),
        stranded: names(stranded(api, &images, settings).await?),
        forgotten: names(forgotten(api, &images).await?),
    })
}

/// Leaves out artifacts, and images for other platforms.
pub async fn list(api: &Api) -> Result<Vec<Image>> {
    let listed = api.client().images().list(api.request(ListImagesRequest::default())).await;
    let mut by_target = BTreeMap::<String, Vec<Record>>::new();
    for record in listed.context("cannot list containerd's images")?.into_inner().images {
        let target = record.target.as_ref().map(|target| target.digest.clone());
        by_target.entry(target.unwrap_or_default()).or_default().push(record);
    }
    let (links, mut blobs, mut images) = (api.blob_links(), HashMap::new(), Vec::new());
    for (digest, labels) in api.blobs().await? {
        if !OptionFuture::from(digest.parse().ok().map(|blob| links.has(blob))).await.unwrap_or_default() {
            blobs.insert(digest, labels);
        }
    }
    for (target, records) in by_target {
        images.extend(resolve(api, &blobs, target, records).await?);
    }
    Ok(images)
}

pub async fn stranded<'a>(api: &Api, images: &'a [Image], settings: &CriSettings) -> Result<Vec<&'a Image>> {
    let mut found = Vec::new();
    for image in images {
        if !image.is_for_a_runtime(settings) && !image.can_start(api, &settings.snapshotter).await? {
            found.push(image);
        }
    }
    Ok(found)
}

pub async fn forgotten<'a>(api: &Api, images: &'a [Image]) -> Result<Vec<&'a Image>> {
    let mut found: Vec<_> = images.iter().collect();
    for delay in [Duration::ZERO, EVENT_DELAY] {
        if found.is_empty() {
            break;
        }
        tokio::time::sleep(delay).await;
        let known = cri::image_names(api).await?;
        found.retain(|image| known.as_ref().is_some_and(|known| !known.contains(&image.id)));
    }
    Ok(found)
}

/// The names and ids of the images that the containers with matching labels use. Exited containers count, because they may be started again.
pub async fn used_by(api: &Api, matches: impl Fn(&Labels) -> bool) -> Result<HashSet<String>> {
    let mut used = HashSet::new();
    for container in api.containers().await?.into_iter().filter(|container| matches(&container.labels)) {
        let record =
            container.extensions.get(CRI_EXTENSION).map(|record| serde_json::from_slice(&record.value));
        let record: Value = record.and_then(Result::ok).unwrap_or_default();
        // A later pull may have moved the container's tag to another image, so the id is needed.
        let volumes = items(&record["Metadata"]["Config"]["mounts"]).map(|mount| &mount["image"]["image"]);
        let ids = volumes.chain([&record["Metadata"]["ImageRef"]]).filter_map(Value::as_str);
        used.extend(ids.map(str::to_owned).chain([container.image]));
    }
    Ok(used)
}

impl Image {
    /// A tag if it has one.
    pub fn name(&self) -> &str {
        self.names().min_by_key(|name| (name.starts_with("sha256:"), name.contains('@'))).unwrap_or(&self.id)
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.records.iter().map(|record| record.name.as_str())
    }

    /// Whether the result of [`used_by`] has the image.
    pub fn is_among(&self, in_use: &HashSet<String>) -> bool {
        in_use.contains(&self.id) || self.names().any(|name| in_use.contains(name))
    }

    /// Whether the image depends on another snapshotter's files. Unlike [`stranded`], this does not ask the selected snapshotter.
    pub fn is_only_elsewhere(&self, settings: &CriSettings) -> bool {
        let is_unpacked = self.snapshotters.contains(&settings.snapshotter);
        self.has_blob.contains(&false) && !is_unpacked && !self.is_for_a_runtime(settings)
    }

    fn is_for_a_runtime(&self, settings: &CriSettings) -> bool {
        self.snapshotters.iter().any(|name| settings.of_runtimes.contains(name))
    }

    /// Whether no registry has the image.
    pub fn is_only_here(&self) -> bool {
        !self.is_from_registry || self.names().any(|name| name.starts_with("localhost/"))
    }

    /// The setting may leave out `docker.io/`, or have both a tag and a digest.
    pub fn is_sandbox(&self, settings: &CriSettings) -> bool {
        let wanted = &settings.sandbox_image;
        let suffix = wanted.find('@').map_or_else(|| format!("/{wanted}"), |at| wanted[at..].to_owned());
        self.names().any(|name| name == wanted || name.ends_with(&suffix))
    }

    /// containerd unpacks the layers above the highest snapshot when the first container starts.
    async fn can_start(&self, api: &Api, snapshotter: &str) -> Result<bool> {
        let Some(missing) = self.has_blob.iter().rposition(|has| !has) else { return Ok(true) };
        for chain_id in self.chain[missing..].iter().rev() {
            if api.has_snapshot(snapshotter, chain_id).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

async fn resolve(
    api: &Api,
    blobs: &HashMap<String, Labels>,
    target: String,
    records: Vec<Record>,
) -> Result<Option<Image>> {
    let Some((digest, manifest)) = manifest(api, blobs, target).await? else { return Ok(None) };
    let id = text(&manifest["config"]["digest"]);
    let (Some(labels), Some(config_labels)) = (blobs.get(&digest), blobs.get(id)) else { return Ok(None) };
    let Some(config) = api.document(id).await? else { return Ok(None) };
    let diff_ids = items(&config["rootfs"]["diff_ids"]).map(|id| text(id).parse().ok());
    let diff_ids: Vec<Sha256Digest> = diff_ids.collect::<Option<_>>().unwrap_or_default();
    // A discarded blob stays until the next garbage collection, but its manifest no longer refers to it.
    let is_kept = |layer: &str| blobs.contains_key(layer) && labels.values().any(|value| value == layer);
    let has_blob: Vec<_> = items(&manifest["layers"]).map(|layer| is_kept(text(&layer["digest"]))).collect();
    let snapshotters = config_labels.keys().filter_map(|key| key.strip_prefix(SNAPSHOT_LABEL));
    Ok((has_blob.len() == diff_ids.len()).then(|| Image {
        records,
        id: id.to_owned(),
        chain: chain_ids(&diff_ids).iter().map(ToString::to_string).collect(),
        snapshotters: snapshotters.map(str::to_owned).collect(),
        is_from_registry: labels.keys().any(|key| key.starts_with(SOURCE_LABEL)),
        has_blob,
    }))
}

async fn manifest(
    api: &Api,
    blobs: &HashMap<String, Labels>,
    mut digest: String,
) -> Result<Option<(String, Value)>> {
    let ours = architecture()?.split('/').next().unwrap_or_default();
    for _ in 0..MAX_INDEX_DEPTH {
        let Some(document) = api.document(&digest).await? else { break };
        if document.get("manifests").is_none() {
            return Ok(Some((digest, document)));
        }
        let fits = |entry: &&Value| {
            let architecture = entry["platform"]["architecture"].as_str().unwrap_or(ours);
            architecture == ours && blobs.contains_key(text(&entry["digest"]))
        };
        let Some(entry) = items(&document["manifests"]).find(fits) else { break };
        digest = text(&entry["digest"]).to_owned();
    }
    Ok(None)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn images_that_are_being_removed_are_no_finding() {
        let findings = |names: [&str; 2]| {
            let names = names.map(str::to_owned).to_vec();
            Findings { stranded: names.clone(), forgotten: names, ..Findings::default() }
        };
        let rounds =
            std::cell::RefCell::new(vec![findings(["broken", "next"]), findings(["removed", "broken"])]);
        let found =
            confirmed(async || rounds.borrow_mut().pop().context("a third examination")).await.unwrap();
        assert_eq!([found.stranded, found.forgotten], [["broken"], ["broken"]]);
    }
}
