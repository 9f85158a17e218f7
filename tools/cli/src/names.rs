//! The tags of images and the names of containers, which containerd knows and the snapshotter often does not.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use containerd_client::services::v1::{InfoRequest, ListImagesRequest};
use d7y_installer::containerd::Api;

use crate::image_name::Known;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The labels by which an index in the content store refers to its manifests.
const CHILD_LABEL: &str = "containerd.io/gc.ref.content.";
const NAME_LABELS: [&str; 3] = ["nerdctl/name", "io.kubernetes.pod.name", "io.kubernetes.container.name"];

#[derive(Debug, Default)]
pub struct Names {
    /// By the digest of a manifest.
    tags: HashMap<String, Vec<String>>,
    /// By container id, which is also the key of the container's snapshot.
    containers: HashMap<String, Vec<String>>,
    /// Why containerd could not be asked.
    failure: Option<String>,
}

impl Names {
    /// Knows no names if containerd cannot be asked, which usually needs root.
    pub async fn ask(socket: Option<&Path>) -> Self {
        let Some(socket) = socket else { return Self::default() };
        let names =
            tokio::time::timeout(TIMEOUT, Self::read(socket)).await.context("it did not answer").flatten();
        names.unwrap_or_else(|error| {
            let failure = format!("{} ({})", socket.display(), error.root_cause());
            Self { failure: Some(failure), ..Self::default() }
        })
    }

    /// The names with a tag that point to this manifest now, sorted.
    pub fn tags(&self, manifest: &str) -> &[String] {
        self.tags.get(manifest).map_or(&[], Vec::as_slice)
    }

    pub fn image<'a>(&'a self, reference: &'a str, manifest: &'a str) -> Known<'a> {
        Known { reference, manifest, tags: self.tags(manifest) }
    }

    /// The names of the container with this snapshot key: nerdctl's, or its pod's and its own.
    pub fn of_container(&self, key: &str) -> &[String] {
        self.containers.get(key).map_or(&[], Vec::as_slice)
    }

    /// A line for the end of an error about an unknown name. Empty if containerd has answered.
    pub fn hint(&self) -> String {
        self.failure.as_ref().map_or_else(String::new, |failure| {
            format!(
                "\nTags and container names could not be read from containerd at {failure}. Run this as root, or use a digest or a container id."
            )
        })
    }

    async fn read(socket: &Path) -> Result<Self> {
        let mut names = Self::default();
        for api in Api::connect(socket).await?.namespaces().await? {
            names.read_tags(&api).await?;
            for container in api.containers().await? {
                let own = NAME_LABELS.iter().filter_map(|label| container.labels.get(*label).cloned());
                names.containers.insert(container.id.clone(), own.collect());
            }
        }
        for tags in names.tags.values_mut() {
            tags.sort();
            tags.dedup();
        }
        Ok(names)
    }

    async fn read_tags(&mut self, api: &Api) -> Result<()> {
        let images = api.client().images().list(api.request(ListImagesRequest::default())).await?;
        // The CRI plugin also stores each image under its digest and its id.
        let is_tag = |name: &str| !name.contains('@') && !name.starts_with("sha256:");
        for image in images.into_inner().images.into_iter().filter(|image| is_tag(&image.name)) {
            let Some(target) = image.target else { continue };
            let request = api.request(InfoRequest { digest: target.digest.clone() });
            // The image may have just been removed.
            let info =
                api.client().content().info(request).await.ok().and_then(|info| info.into_inner().info);
            let labels = info.into_iter().flat_map(|info| info.labels);
            let children = labels.filter(|(key, _)| key.starts_with(CHILD_LABEL)).map(|(_, digest)| digest);
            for digest in children.chain([target.digest]) {
                self.tags.entry(digest).or_default().push(image.name.clone());
            }
        }
        Ok(())
    }
}
