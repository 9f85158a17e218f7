//! Delays the kubelet's `ImageStatus` and `PullImage` for a pod, because no probe runs before they have returned.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use d7y_peer_client::{LinkState, digest_from_wire};
use d7y_proto::cri::image_service_client::ImageServiceClient;
use d7y_proto::cri::runtime_service_client::RuntimeServiceClient;
use d7y_proto::cri::{ImageRequest, ImageSpec, PodSandbox};
use d7y_proto::local::{FetchImage, MissingBytes};
use d7y_types::Format;
use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::Channel;

use super::rule::{Decision, Rule};
use crate::agent::{self, COMPLETE_IMAGES, Needs, Request};
use crate::layers::starts::{Step, What};
use crate::meta::{Filters, visible};
use crate::parts::Parts;
use crate::status::chain;

/// The kubelet gives each pod this annotation, with the time in nanoseconds at which it saw the pod. Its other calls have none.
pub(super) const SEEN: &str = "kubernetes.io/config.seen";
/// The longest time between two decisions, and the shortest wait that `d7y why` shows.
pub(super) const STEP: Duration = Duration::from_secs(1);
/// containerd's own limit of a message.
const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// The starts that are remembered: more than the containers of a node.
const MAX_PASSED: NonZeroUsize = NonZeroUsize::new(1024).expect("it is not zero");

#[derive(Clone)]
pub struct Gate {
    parts: Arc<Parts>,
    containerd: Channel,
    /// The pods that may start. The kubelet asks again after a pull, and for each restart of a container.
    passed: Arc<Mutex<LruCache<PodImage, ()>>>,
}

/// A pod's value of [`SEEN`], and the digest of a manifest.
type PodImage = (String, Vec<u8>);

/// The reason why a pod that needs a complete image cannot start yet.
#[derive(Debug, thiserror::Error)]
pub enum Incomplete {
    #[error(
        "the pod needs the complete image ({COMPLETE_IMAGES}), and d7y is still downloading {0} MB of it"
    )]
    Downloading(u64),
    #[error(
        "the pod needs the complete image ({COMPLETE_IMAGES}), but d7y cannot download it: {0}; run `d7y status` on the node"
    )]
    Stuck(String),
}

impl Gate {
    pub fn new(containerd: Channel, parts: Arc<Parts>) -> Self {
        Self { parts, containerd, passed: Arc::new(Mutex::new(LruCache::new(MAX_PASSED))) }
    }

    /// Returns when the pod of `spec` may start from its image, or after `limit`.
    pub async fn wait(&self, spec: &ImageSpec, limit: Duration) -> Result<(), Incomplete> {
        let Some(seen) = spec.annotations.get(SEEN) else { return Ok(()) };
        let Some(wanted) = self.lazy_layers(&spec.image).await else { return Ok(()) };
        let key = (seen.clone(), wanted.manifest_digest.clone());
        if self.passed.lock().get(&key).is_some() {
            return Ok(());
        }
        let all = self.fetch(FetchImage { completes: true, ..wanted.clone() }).await;
        if !all.is_ok_and(|missing| missing == MissingBytes::default()) {
            let (began, needs) = (std::time::Instant::now(), self.needs(spec, seen).await);
            let waited =
                self.download(FetchImage { completes: needs.complete_images, ..wanted }, needs, limit).await;
            if let Some(manifest) = digest_from_wire(&key.1).ok().filter(|_| began.elapsed() >= STEP) {
                let step = Step { what: What::Download, layer: None, began, took: began.elapsed() };
                self.parts.starts.pulling(manifest, step);
            }
            // A lazy container's data may be cached, so no fault keeps it from starting.
            waited.or_else(|error| if needs.complete_images { Err(error) } else { Ok(()) })?;
        }
        self.passed.lock().put(key, ());
        Ok(())
    }

    async fn download(&self, wanted: FetchImage, needs: Needs, limit: Duration) -> Result<(), Incomplete> {
        let mut missing = self.fetch(wanted.clone()).await?;
        let (began, mut rule) = (Instant::now(), Rule::new(needs, missing));
        loop {
            let bytes = match rule.decide(missing, began.elapsed()) {
                Decision::Start => return Ok(()),
                Decision::Fail => return Err(Incomplete::Stuck("nothing arrives".into())),
                Decision::Fetch(bytes) if began.elapsed() < limit => bytes,
                Decision::Fetch(_) => return Err(Incomplete::Downloading(missing.all / 1_000_000)),
            };
            let (asked, before) = (Instant::now(), missing);
            missing = self.fetch(FetchImage { bytes, ..wanted.clone() }).await?;
            // The peer answers at once if it has no index.
            if missing == before {
                tokio::time::sleep_until(asked + STEP).await;
            }
        }
    }

    async fn fetch(&self, wanted: FetchImage) -> Result<MissingBytes, Incomplete> {
        if *self.parts.peer.link().borrow() == LinkState::Down {
            return Err(Incomplete::Stuck("d7y-peer does not run".into()));
        }
        self.parts.peer.fetch_image(wanted).await.map_err(|error| Incomplete::Stuck(chain(&error)))
    }

    /// `None` if containerd lacks the image, or has unpacked all of it.
    async fn lazy_layers(&self, image: &str) -> Option<FetchImage> {
        let image = Some(ImageSpec { image: image.to_owned(), ..ImageSpec::default() });
        let mut images = ImageServiceClient::new(self.containerd.clone());
        let status = images.image_status(ImageRequest { image, verbose: true }).await.ok()?.into_inner();
        let info: serde_json::Value = serde_json::from_str(status.info.get("info")?).ok()?;
        let chain_id = info["chainID"].as_str().filter(|id| !id.is_empty())?;
        // A layer that containerd has unpacked, or one above such a layer, has more in its name than the chain id.
        let rows = self.parts.store.chain(chain_id).ok().or_else(|| {
            let all = self.parts.store.list(&Filters::default());
            let is_top = |name: &str| name.ends_with(chain_id) || name.starts_with(chain_id);
            self.parts.store.chain(&all.iter().find(|row| is_top(&row.name))?.name).ok()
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
            agent::ask(&request).await.ok()
        };
        let needs = asked.await.unwrap_or_else(|| {
            tracing::info!(image = spec.image, "the node's agent has not reported a pod's probes and namespace, so the pod does not wait for them");
            Needs::default()
        });
        let own = spec.annotations.get(COMPLETE_IMAGES).and_then(|value| value.parse().ok());
        Needs { complete_images: own.unwrap_or(needs.complete_images), ..needs }
    }
}
