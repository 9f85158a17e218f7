//! Completes the kubelet's pulls while a registry is down or has deleted the image (`docs/adr/0066`).
//!
//! After a pull, [`KeptImages`] passes the image's index, manifest and config to the peer. After a failed pull it gets them back, and
//! makes the calls to containerd that the pull would have made. No containerd can be told to pull once from another host.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use containerd_client::services::v1::content_client::ContentClient;
use containerd_client::services::v1::images_client::ImagesClient;
use containerd_client::services::v1::snapshots::PrepareSnapshotRequest;
use containerd_client::services::v1::snapshots::snapshots_client::SnapshotsClient;
use containerd_client::services::v1::{
    CreateImageRequest, GetImageRequest, Image, UpdateImageRequest, WriteAction, WriteContentRequest,
};
use containerd_client::types::Descriptor;
use d7y_peer_client::LocalClient;
use d7y_proto::cri::image_service_client::ImageServiceClient;
use d7y_proto::cri::{ImageRequest, ImageSpec};
use d7y_proto::local::{KeepImage, PutLogin, RecalledImage};
use d7y_types::{Sha256Digest, registry_host};
use tonic::Code;

use crate::containerd::differ::{Differ, Lease};
use crate::images::blobs::LAYER_LABEL;
use crate::resolve::{
    CONFIG_LABEL, CRI_MANIFEST, CRI_REFERENCE, ContainerdContent, Content, MANIFEST_LABEL,
    MAX_DOCUMENT_BYTES, SNAPSHOT_REF, SNAPSHOTTER, SOURCE_LABEL, UNPACKED_LABEL, chained_layers,
    in_namespace, split_reference,
};

const NAMESPACE: &str = "k8s.io";
/// The entries of an image's indexes that are looked up.
const MAX_ENTRIES: usize = 256;
/// The peer may wait for other peers, and then for a silent registry.
const PEER_DEADLINE: Duration = Duration::from_secs(60);
/// The CRI plugin learns of a new image by an event, and has no call that waits for it.
const LISTING_POLLS: u32 = 200;
const LISTING_PAUSE: Duration = Duration::from_millis(50);

pub struct KeptImages {
    content: ContainerdContent,
    differ: Differ,
    peer: LocalClient,
}

impl KeptImages {
    /// Must be called inside a tokio runtime.
    pub fn new(socket: PathBuf, peer: LocalClient) -> Self {
        Self { content: ContainerdContent::new(socket.clone()), differ: Differ::new(socket), peer }
    }

    /// Passes the documents of a pulled image to the peer. `id` is the digest of its config.
    pub async fn keep(&self, image: &str, id: Sha256Digest, login: Option<PutLogin>) -> Result<()> {
        let image = full_name(image).context("the image's name is malformed")?;
        let request = in_namespace(NAMESPACE, GetImageRequest { name: image.clone() })?;
        let found = ImagesClient::new(self.differ.channel()).get(request).await?.into_inner().image;
        let root: Sha256Digest = found.and_then(|it| it.target).unwrap_or_default().digest.parse()?;
        let (mut open, mut documents) = (vec![root], Vec::new());
        for _ in 0..MAX_ENTRIES {
            let Some(digest) = open.pop() else { break };
            let Some(blob) = self.content.info(NAMESPACE, digest).await? else { continue };
            match blob.labels.get(CONFIG_LABEL) {
                Some(config) if *config == id.to_string() => open = vec![id],
                // The manifest of another platform.
                Some(_) => continue,
                None => open.extend(entries_of(&blob.labels)),
            }
            documents.extend(self.content.read(NAMESPACE, digest, MAX_DOCUMENT_BYTES).await?);
        }
        Ok(self.peer.keep_image(KeepImage { image, documents, login }, PEER_DEADLINE).await?)
    }

    /// Gives containerd the image of a failed pull, if the peer has it and allows that. Returns the image's id.
    pub async fn restore(&self, pull: PutLogin) -> Result<Sha256Digest> {
        let name = full_name(&pull.image).context("the image's name is malformed")?;
        let image = self.peer.recall_image(pull, PEER_DEADLINE).await?;
        let id = Sha256Digest::of(image.documents.last().context("the peer sent no config")?);
        let lease = Lease { namespace: NAMESPACE, id: format!("d7y-{:x}", RandomState::new().hash_one(id)) };
        self.differ.begin(&lease).await?;
        let created = self.create(&lease, &name, &image).await;
        // Otherwise it expires.
        let _ = self.differ.end(&lease).await;
        created?;
        for _ in 0..LISTING_POLLS {
            let image = Some(ImageSpec { image: name.clone(), ..ImageSpec::default() });
            let mut cri = ImageServiceClient::new(self.differ.channel());
            let status = cri.image_status(ImageRequest { image, verbose: false }).await?.into_inner();
            if status.image.is_some_and(|image| image.id == id.to_string()) {
                return Ok(id);
            }
            tokio::time::sleep(LISTING_PAUSE).await;
        }
        bail!("containerd's CRI plugin does not list the image")
    }

    /// The image's record comes last, so that no pod can use an image whose layers were refused.
    async fn create(&self, lease: &Lease<'_>, name: &str, image: &RecalledImage) -> Result<()> {
        let [indexes @ .., manifest, config] = &image.documents[..] else {
            bail!("the peer sent no manifest")
        };
        let layers = chained_layers(manifest, config).context("the manifest or the config is malformed")?;
        let (registry, repository) = split_reference(name).context("the image's name is malformed")?;
        let source = format!("{SOURCE_LABEL}{}", registry_host(registry));
        let known = self.content.info(NAMESPACE, Sha256Digest::of(manifest)).await?;
        let known = known.and_then(|mut blob| blob.labels.remove(&source)).unwrap_or_default();
        let mut repositories: Vec<&str> =
            known.split(',').filter(|it| !["", repository].contains(it)).collect();
        repositories.push(repository);
        // The labels keep containerd's collector from the image's parts.
        let mut labels = HashMap::from([
            (source, repositories.join(",")),
            (CONFIG_LABEL.to_owned(), Sha256Digest::of(config).to_string()),
        ]);
        for (number, (digest, _)) in layers.iter().enumerate() {
            labels.insert(format!("{LAYER_LABEL}{number}"), digest.to_string());
        }
        self.write(lease, manifest, labels).await?;
        let top = layers.last().context("the image has no layers")?.1.to_string();
        self.write(lease, config, HashMap::from([(format!("{UNPACKED_LABEL}{SNAPSHOTTER}"), top)])).await?;
        let mut root = manifest;
        for index in indexes.iter().rev() {
            let labels =
                HashMap::from([(format!("{MANIFEST_LABEL}kept"), Sha256Digest::of(root).to_string())]);
            self.write(lease, index, labels).await?;
            root = index;
        }
        self.prepare(lease, name, Sha256Digest::of(manifest), &layers).await?;
        let target = Descriptor {
            media_type: image.media_type.clone(),
            digest: Sha256Digest::of(root).to_string(),
            size: i64::try_from(root.len())?,
            annotations: HashMap::new(),
        };
        let image = Some(Image { name: name.to_owned(), target: Some(target), ..Image::default() });
        let mut images = ImagesClient::new(self.differ.channel());
        let create = lease.request(CreateImageRequest { image: image.clone(), ..Default::default() })?;
        match images.create(create).await {
            Err(status) if status.code() == Code::AlreadyExists => {
                images.update(lease.request(UpdateImageRequest { image, ..Default::default() })?).await?;
            }
            created => drop(created?),
        }
        Ok(())
    }

    /// Requests each layer as a remote snapshot, so the checks of an ordinary pull apply, including the proof of access.
    async fn prepare(
        &self,
        lease: &Lease<'_>,
        name: &str,
        manifest: Sha256Digest,
        layers: &[(Sha256Digest, Sha256Digest)],
    ) -> Result<()> {
        let mut parent = String::new();
        for (digest, chain_id) in layers {
            let labels = HashMap::from([
                (SNAPSHOT_REF.to_owned(), chain_id.to_string()),
                (CRI_MANIFEST.to_owned(), manifest.to_string()),
                (CRI_REFERENCE.to_owned(), name.to_owned()),
            ]);
            let (snapshotter, key) = (SNAPSHOTTER.to_owned(), format!("extract-{} {chain_id}", lease.id));
            let request = lease.request(PrepareSnapshotRequest { snapshotter, key, parent, labels })?;
            match SnapshotsClient::new(self.differ.channel()).prepare(request).await {
                Err(status) if status.code() == Code::AlreadyExists => parent = chain_id.to_string(),
                Err(status) => return Err(status.into()),
                Ok(_) => bail!("no peer supplies layer {digest}, or this node has no proof of access to it"),
            }
        }
        Ok(())
    }

    /// Puts a document into the content store unless it is there, and sets these labels.
    async fn write(&self, lease: &Lease<'_>, document: &[u8], labels: HashMap<String, String>) -> Result<()> {
        let (digest, mut content) = (Sha256Digest::of(document), ContentClient::new(self.differ.channel()));
        let message = WriteContentRequest {
            action: WriteAction::Commit.into(),
            r#ref: format!("{}-{digest}", lease.id),
            total: i64::try_from(document.len())?,
            expected: digest.to_string(),
            data: document.to_vec(),
            ..WriteContentRequest::default()
        };
        let written = match content.write(lease.request(tokio_stream::once(message))?).await {
            Ok(answers) => answers.into_inner().message().await.map(drop),
            Err(status) => Err(status),
        };
        written.or_else(|status| if status.code() == Code::AlreadyExists { Ok(()) } else { Err(status) })?;
        Ok(self.differ.label(lease, digest, labels).await?)
    }
}

/// The manifests that the labels of an index name.
fn entries_of(labels: &HashMap<String, String>) -> Vec<Sha256Digest> {
    let entries = labels.iter().filter(|(key, _)| key.starts_with(MANIFEST_LABEL));
    entries.filter_map(|(_, digest)| digest.parse().ok()).collect()
}

/// The name under which the CRI plugin records a pulled image.
fn full_name(image: &str) -> Option<String> {
    let image = match image.split_once('/') {
        None => format!("docker.io/library/{image}"),
        Some(("docker.io", rest)) if !rest.contains('/') => format!("docker.io/library/{rest}"),
        Some(_) if split_reference(image).is_some() => image.to_owned(),
        Some(_) => format!("docker.io/{image}"),
    };
    let (registry, repository) = split_reference(&image)?;
    let bare = format!("{registry}/{repository}");
    Some(match image.split_once('@') {
        Some((_, digest)) => format!("{bare}@{digest}"),
        None if image == bare => format!("{bare}:latest"),
        None => image.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_completed_as_containerd_does() {
        for (image, expected) in [
            ("nginx", "docker.io/library/nginx:latest"),
            ("docker.io/nginx:1", "docker.io/library/nginx:1"),
            ("team/app:1@sha256:00", "docker.io/team/app@sha256:00"),
            ("r.example:5000/app", "r.example:5000/app:latest"),
        ] {
            assert_eq!(full_name(image).as_deref(), Some(expected));
        }
    }
}
