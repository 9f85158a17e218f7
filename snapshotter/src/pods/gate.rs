//! Delays the kubelet's `ImageStatus` and `PullImage` for a pod, because no probe runs before they have returned.

use std::sync::Arc;
use std::time::Duration;

use d7y_peer_client::LocalClient;
use d7y_proto::cri::image_service_client::ImageServiceClient;
use d7y_proto::cri::runtime_service_client::RuntimeServiceClient;
use d7y_proto::cri::{ImageRequest, ImageSpec, PodSandbox};
use d7y_proto::local::{FetchImage, MissingBytes};
use d7y_types::Format;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use super::agent::{self, COMPLETE_IMAGES, Needs, Request};
use super::rule::{Decision, Rule};
use crate::meta::{Filters, Store, visible};
use crate::status::chain;

/// The kubelet gives each pod this annotation, with the time in nanoseconds at which it saw the pod. Its other calls have none.
const SEEN: &str = "kubernetes.io/config.seen";
/// The longest time between two decisions.
pub(super) const STEP: Duration = Duration::from_secs(1);
/// containerd's own limit of a message.
const MAX_MESSAGE_BYTES: usize = 16 << 20;

#[derive(Clone)]
pub struct Gate {
    containerd: Channel,
    peer: LocalClient,
    store: Arc<Store>,
}

impl Gate {
    pub fn new(containerd: Channel, peer: LocalClient, store: Arc<Store>) -> Self {
        Self { containerd, peer, store }
    }

    /// Returns when the pod of `spec` may start from its image. It fails after `limit`, and if a complete image cannot be had.
    pub async fn wait(&self, spec: &ImageSpec, limit: Duration) -> Result<(), Status> {
        let Some(seen) = spec.annotations.get(SEEN) else { return Ok(()) };
        let Some(mut wanted) = self.lazy_layers(&spec.image).await else { return Ok(()) };
        wanted.completes = true;
        if self.peer.fetch_image(wanted.clone()).await.is_ok_and(|missing| missing == MissingBytes::default())
        {
            return Ok(());
        }
        let needs = self.needs(spec, seen).await;
        wanted.completes = needs.complete_images;
        let waited = self.download(wanted, needs, limit).await;
        waited.map_err(|why| {
            Status::unavailable(format!("d7y has not downloaded enough of the image yet: {why}"))
        })
    }

    async fn download(&self, mut wanted: FetchImage, needs: Needs, limit: Duration) -> Result<(), String> {
        let fetch = async |wanted: &FetchImage| match self.peer.fetch_image(wanted.clone()).await {
            Err(error) if needs.complete_images => {
                Err(format!("the pod needs all of it ({COMPLETE_IMAGES}), but {}", chain(&error)))
            }
            // A lazy container's data may be cached, so a peer that is away or too old does not delay it.
            missing => Ok(missing.unwrap_or_default()),
        };
        let mut missing = fetch(&wanted).await?;
        let (began, mut rule) = (Instant::now(), Rule::new(needs, missing));
        loop {
            wanted.bytes = match rule.decide(missing, began.elapsed()) {
                Decision::Start => return Ok(()),
                Decision::Fail => {
                    return Err("its download makes no progress; run `d7y status` on the node".into());
                }
                Decision::Fetch(bytes) if began.elapsed() < limit => bytes,
                Decision::Fetch(_) => {
                    return Err(format!(
                        "the download goes on, and {} MB are missing",
                        missing.all / 1_000_000
                    ));
                }
            };
            let (asked, before) = (Instant::now(), missing);
            missing = fetch(&wanted).await?;
            // The peer answers at once if it has no index or no disk space.
            if missing == before {
                tokio::time::sleep_until(asked + STEP).await;
            }
        }
    }

    /// `None` if containerd lacks the image, or has unpacked all of it.
    async fn lazy_layers(&self, image: &str) -> Option<FetchImage> {
        let image = Some(ImageSpec { image: image.to_owned(), ..ImageSpec::default() });
        let mut images = ImageServiceClient::new(self.containerd.clone());
        let status = images.image_status(ImageRequest { image, verbose: true }).await.ok()?.into_inner();
        let info: serde_json::Value = serde_json::from_str(status.info.get("info")?).ok()?;
        let chain_id = info["chainID"].as_str().filter(|id| !id.is_empty())?;
        // A layer that containerd has unpacked, or one above such a layer, has more in its name than the chain id.
        let rows = self.store.chain(chain_id).ok().or_else(|| {
            let all = self.store.list(&Filters::default());
            let is_top = |name: &str| name.ends_with(chain_id) || name.starts_with(chain_id);
            self.store.chain(&all.iter().find(|row| is_top(&row.name))?.name).ok()
        })?;
        let mut remotes: Vec<_> = visible(&rows).iter().filter_map(|row| row.remote.as_ref()).collect();
        remotes.retain(|remote| remote.layer.format != Format::NydusBlob);
        Some(FetchImage {
            manifest_digest: remotes.first()?.manifest.0.to_vec(),
            layers: remotes.iter().rev().map(|remote| remote.layer.task().0.to_vec()).collect(),
            deadline_ms: STEP.as_millis() as u32,
            ..FetchImage::default()
        })
    }

    /// Without an agent, only the pod's own annotation is known.
    async fn needs(&self, spec: &ImageSpec, seen: &str) -> Needs {
        let asked = async {
            let mut runtime = RuntimeServiceClient::new(self.containerd.clone())
                .max_decoding_message_size(MAX_MESSAGE_BYTES);
            let sandboxes = runtime.list_pod_sandbox(()).await.ok()?.into_inner().items;
            let is_own = |sandbox: &PodSandbox| sandbox.annotations.get(SEEN).is_some_and(|at| at == seen);
            let pod = sandboxes.into_iter().find(is_own)?.metadata?;
            let request =
                Request::Needs { namespace: pod.namespace, pod: pod.name, image: spec.image.clone() };
            agent::ask(&request)
                .await
                .inspect_err(|error| tracing::debug!(%error, "failed to ask the node's agent about a pod"))
                .ok()
        };
        let needs = asked.await.unwrap_or_default();
        let own = spec.annotations.get(COMPLETE_IMAGES).and_then(|value| value.parse().ok());
        Needs { complete_images: own.unwrap_or(needs.complete_images), ..needs }
    }
}
