//! The kubelet's image service (`runtime.v1.ImageService` of the Container Runtime Interface), on its way to containerd.
//!
//! Image pull secrets and what the kubelet's credential providers give come with each pull, and containerd tells its snapshotters
//! nothing of them. A kubelet that asks here (`imageServiceEndpoint`) lets this node's peer read private layers with the same
//! login. All calls go on to containerd as they came, whatever they are; an image whose start was denied is asked for under a name that
//! no image has, so that the kubelet pulls it. The answer to `ImageFsInfo` is raised to include the peer's store. The [`Gate`] may delay
//! the answers about a pod's image, and a [`Withheld`] image is reported as absent. [`KeptImages`] may complete a pull that has failed.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use d7y_proto::cri::image_service_client::ImageServiceClient;
use d7y_proto::cri::{
    AuthConfig, ImageFsInfoResponse, ImageRequest, ImageSpec, ImageStatusResponse, PullImageRequest,
};
use d7y_proto::local::PutLogin;
use d7y_types::Sha256Digest;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full, Limited};
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::header::CONTENT_TYPE;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::server::NamedService;
use tonic::transport::Channel;
use tower::{Service, ServiceExt};

use super::gate::{Gate, Incomplete, SEEN};
use super::outage::KeptImages;
use super::withheld::Withheld;
use crate::container::denied::Denied;
use crate::meta::Filters;
use crate::parts::Parts;
use crate::resolve::containerd;

const PULL_IMAGE: &str = "/runtime.v1.ImageService/PullImage";
const IMAGE_STATUS: &str = "/runtime.v1.ImageService/ImageStatus";
const REMOVE_IMAGE: &str = "/runtime.v1.ImageService/RemoveImage";
const IMAGE_FS_INFO: &str = "/runtime.v1.ImageService/ImageFsInfo";
/// RFC 2606, section 2.
const NO_IMAGE: &str = "d7y.invalid/denied:latest";
/// containerd's own limit of a message (`defaults.DefaultMaxRecvMsgSize`), in bytes.
const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// The pull waits for the peer no longer than this: containerd does it all the same.
const PEER_DEADLINE: Duration = Duration::from_secs(1);
/// The kubelet gives up a call other than a pull after two minutes by default. It repeats one that fails.
const STATUS_LIMIT: Duration = Duration::from_secs(100);
/// By default the kubelet pulls one image at a time, so other pods wait too, as they do for a plain pull.
const PULL_LIMIT: Duration = Duration::from_secs(600);
/// What stands before a message: whether it is compressed, and its length (gRPC over HTTP/2, "Length-Prefixed-Message").
const PREFIX_BYTES: usize = 5;

#[derive(Clone)]
pub struct ImageService {
    parts: Arc<Parts>,
    containerd: Channel,
    denied: Arc<Denied>,
    gate: Gate,
    withheld: Arc<Withheld>,
    kept: Arc<KeptImages>,
}

impl ImageService {
    /// Must be called inside a tokio runtime.
    pub fn new(socket: PathBuf, parts: &Arc<Parts>, denied: Arc<Denied>) -> Self {
        let kept = Arc::new(KeptImages::new(socket.clone(), parts.peer.clone()));
        let (containerd, withheld) = (containerd(socket), Withheld::open(&parts.config.root_directory));
        let gate = Gate::new(containerd.clone(), Arc::clone(parts));
        Self { parts: Arc::clone(parts), containerd, denied, gate, withheld: Arc::new(withheld), kept }
    }

    async fn answer(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        match request.uri().path() {
            PULL_IMAGE => self.pull(read(request).await?).await,
            IMAGE_STATUS => self.status(read(request).await?).await,
            REMOVE_IMAGE => self.remove(read(request).await?).await,
            IMAGE_FS_INFO => self.add_store(self.pass_on(request).await?).await,
            _ => self.pass_on(request).await,
        }
    }

    async fn pass_on(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        self.containerd.clone().oneshot(request).await.map_err(|error| {
            Status::unavailable(format!("containerd does not answer; check containerd.socket: {error}"))
        })
    }

    async fn pull(&self, request: Request<Bytes>) -> Result<Response<Body>, Status> {
        let login = login_of(request.body());
        if let Some(login) = &login
            && let Err(error) = self.parts.peer.put_login(login.clone(), PEER_DEADLINE).await
        {
            let (image, error) = (&login.image, &error as &dyn std::error::Error);
            tracing::warn!(image, error, "failed to pass the image's registry credentials to the peer");
        }
        let PullImageRequest { image, auth } = message_of(request.body()).unwrap_or_default();
        // A pull must not take an image away from the pods that could use it before.
        let earlier = if auth.is_some() { Some(self.image_ids().await) } else { None };
        let (response, mut id) = (self.pass_on(request.map(body_of)).await?, None);
        let response = map_message(response, |body| {
            // The reply's only field is the image's id.
            id = message_of::<String>(&body).and_then(|id| id.parse::<Sha256Digest>().ok());
            body
        });
        let response = response.await?;
        let Some(image) = image else { return Ok(response) };
        let (response, id) = match id {
            Some(id) => {
                self.keep(image.image.clone(), id, login);
                (response, id)
            }
            None if is_error(&response) => match self.restore(&image.image, login).await {
                Some(id) => (success(&id.to_string()), id),
                None => return Ok(response),
            },
            None => return Ok(response),
        };
        // This comes before the wait, which also ends if the kubelet cancels the call or the snapshotter dies.
        if earlier.is_some_and(|earlier| !earlier.contains(&id)) {
            self.withheld.add(id);
        }
        if let Err(incomplete) = self.gate.wait(&image, PULL_LIMIT).await {
            if self.withheld.has(id) {
                self.withheld.sync().await;
            }
            return Err(Status::unavailable(incomplete.to_string()));
        }
        self.withheld.remove(id);
        Ok(response)
    }

    fn keep(&self, image: String, id: Sha256Digest, login: Option<PutLogin>) {
        let kept = Arc::clone(&self.kept);
        self.parts.tasks.background("keep an image's documents", async move {
            if let Err(error) = kept.keep(&image, id, login).await {
                tracing::warn!(image, "failed to keep the image's manifest for a registry outage: {error:#}");
            }
        });
    }

    /// Returns `None` if the kubelet is to get containerd's error.
    async fn restore(&self, image: &str, login: Option<PutLogin>) -> Option<Sha256Digest> {
        let pull = PutLogin { image: image.to_owned(), ..login.unwrap_or_default() };
        let restored = Box::pin(self.kept.restore(pull)).await;
        match &restored {
            Ok(_) => tracing::warn!(
                image,
                "the registry is down or has deleted the image; using the cluster's copy"
            ),
            Err(error) => tracing::info!(image, "the cluster's copy cannot replace a failed pull: {error:#}"),
        }
        restored.ok()
    }

    async fn status(&self, mut request: Request<Bytes>) -> Result<Response<Body>, Status> {
        let spec = image_of(request.body());
        let needs_pull = self.denied.take(&spec.image)
            || match self.gate.wait(&spec, STATUS_LIMIT).await {
                Ok(()) => false,
                // The pull brings a new login, and reports the cause if that does not help.
                Err(Incomplete::Stuck(_)) => true,
                Err(incomplete) => return Err(Status::unavailable(incomplete.to_string())),
            };
        if needs_pull {
            let image = Some(ImageSpec { image: NO_IMAGE.into(), ..ImageSpec::default() });
            *request.body_mut() = framed(&ImageRequest { image, verbose: false });
        }
        let response = self.pass_on(request.map(body_of)).await?;
        // The kubelet also asks without a pod, for the image's user. It would run the container as root if the image were absent then.
        if !spec.annotations.contains_key(SEEN) {
            return Ok(response);
        }
        let hide = |body| {
            let id =
                message_of::<ImageStatusResponse>(&body).and_then(|status| status.image?.id.parse().ok());
            if id.is_some_and(|id| self.withheld.has(id)) {
                framed(&ImageStatusResponse::default())
            } else {
                body
            }
        };
        map_message(response, hide).await
    }

    /// The kubelet removes an image by its id.
    async fn remove(&self, request: Request<Bytes>) -> Result<Response<Body>, Status> {
        let id = image_of(request.body()).image.parse().ok();
        let response = self.pass_on(request.map(body_of)).await?;
        if let Some(id) = id.filter(|_| !is_error(&response)) {
            self.withheld.remove(id);
        }
        Ok(response)
    }

    /// Empty after a failure, so that the pulled image counts as new.
    async fn image_ids(&self) -> Vec<Sha256Digest> {
        let mut client =
            ImageServiceClient::new(self.containerd.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let images = client.list_images(()).await.map(|list| list.into_inner().images).unwrap_or_default();
        images.iter().filter_map(|image| image.id.parse().ok()).collect()
    }

    /// containerd asks for a layer's usage once, when little of it has arrived, and never hears of preheated data or files.
    async fn add_store(&self, response: Response<Body>) -> Result<Response<Body>, Status> {
        let Ok(peer) = self.parts.peer.status(PEER_DEADLINE).await else { return Ok(response) };
        let rows = self.parts.store.list(&Filters::default());
        let unpacked = rows.iter().filter(|row| row.remote.is_none()).filter_map(|row| row.usage.as_ref());
        let used_bytes = peer.store_bytes + unpacked.map(|usage| usage.bytes).sum::<u64>();
        map_message(response, |body| with_usage_of_at_least(body, used_bytes)).await
    }
}

impl NamedService for ImageService {
    const NAME: &'static str = "runtime.v1.ImageService";
}

impl Service<Request<Body>> for ImageService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move { Ok(this.answer(request).await.unwrap_or_else(Status::into_http)) })
    }
}

async fn read(request: Request<Body>) -> Result<Request<Bytes>, Status> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, MAX_MESSAGE_BYTES + PREFIX_BYTES).collect().await;
    Ok(Request::from_parts(
        head,
        body.map_err(|error| Status::invalid_argument(error.to_string()))?.to_bytes(),
    ))
}

/// Replaces the message of a successful response.
async fn map_message(
    response: Response<Body>,
    change: impl FnOnce(Bytes) -> Bytes,
) -> Result<Response<Body>, Status> {
    if is_error(&response) {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let body = Limited::new(body, MAX_MESSAGE_BYTES + PREFIX_BYTES).collect().await;
    let body = body.map_err(|error| Status::unavailable(error.to_string()))?;
    let trailers = body.trailers().cloned().map(Ok::<_, Infallible>);
    let body = Full::new(change(body.to_bytes()));
    head.headers.remove("content-length");
    Ok(Response::from_parts(head, Body::new(body.with_trailers(std::future::ready(trailers)))))
}

fn success(message: &impl Message) -> Response<Body> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let trailers = std::future::ready(Some(Ok::<_, Infallible>(trailers)));
    let mut response = Response::new(Body::new(Full::new(framed(message)).with_trailers(trailers)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// An error has its status in the headers.
fn is_error(response: &Response<Body>) -> bool {
    response.headers().contains_key("grpc-status")
}

fn body_of(bytes: Bytes) -> Body {
    Body::new(Full::new(bytes))
}

fn image_of(body: &Bytes) -> ImageSpec {
    message_of::<ImageRequest>(body).and_then(|request| request.image).unwrap_or_default()
}

/// A compressed message is not looked into.
fn message_of<M: Message + Default>(body: &Bytes) -> Option<M> {
    M::decode(body.get(PREFIX_BYTES..).filter(|_| body[0] == 0)?).ok()
}

fn framed(message: &impl Message) -> Bytes {
    [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat().into()
}

/// The kubelet reads only the first file system, which is that of containerd's default snapshotter.
fn with_usage_of_at_least(body: Bytes, used_bytes: u64) -> Bytes {
    let Some(mut info) = message_of::<ImageFsInfoResponse>(&body) else { return body };
    if let Some(first) = info.image_filesystems.first_mut() {
        first.used_bytes = first.used_bytes.max(Some(used_bytes));
    }
    framed(&info)
}

/// The login in a pull, if there is one.
fn login_of(body: &Bytes) -> Option<PutLogin> {
    let PullImageRequest { image, auth } = message_of(body)?;
    let AuthConfig { username, password, auth, server_address, identity_token } = auth?;
    let login = PutLogin { image: image?.image, username, password, auth, server_address, identity_token };
    let is_empty = [&login.username, &login.auth, &login.identity_token].iter().all(|text| text.is_empty());
    (!is_empty).then_some(login)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_found_and_not_shown() {
        let frame = |compressed, message: &PullImageRequest| {
            let mut frame = vec![compressed, 0, 0, 0, 0];
            frame.extend(message.encode_to_vec());
            Bytes::from(frame)
        };
        let image = Some(ImageSpec { image: "registry.example/app:1".into(), ..ImageSpec::default() });
        let auth =
            AuthConfig { username: "robot".into(), password: "s3cret".into(), ..AuthConfig::default() };
        let with = PullImageRequest { image: image.clone(), auth: Some(auth) };
        let found = login_of(&frame(0, &with)).unwrap();
        assert_eq!((found.image.as_str(), found.password.as_str()), ("registry.example/app:1", "s3cret"));
        assert!(!format!("{with:?} {found:?}").contains("s3cret"));
        let without = PullImageRequest { image, auth: None };
        let empty = PullImageRequest { auth: Some(AuthConfig::default()), ..with.clone() };
        for other in [frame(1, &with), frame(0, &without), frame(0, &empty), Bytes::new()] {
            assert_eq!(login_of(&other), None);
        }
    }
}
