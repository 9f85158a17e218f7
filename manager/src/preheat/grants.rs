//! Makes the registry requests of a job's peers, where the registry issues no token that they may have (`docs/adr/0065`).
//! It also gives them the image's index, manifest and config, which they keep for an outage (`docs/adr/0066`).
//!
//! A [`Grant`] is encrypted with the key that all replicas share, so each of them can answer without the job's row.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::Arc;

use d7y_identity::{Caller, Component};
use d7y_origin::image::{ImageName, Platform, Version};
use d7y_origin::{DelegatedRequest, DelegatedResponse, Origin};
use d7y_proto::local::KeepImage;
use d7y_proto::manager::{DocumentsRequest, GrantedRequest, documents_server, registries_server};
use d7y_proto::scheduler::{RegistryRequest, RegistryResponse};
use d7y_types::Sha256Digest;
use futures_util::stream::{self, BoxStream, StreamExt};
use lru::LruCache;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{OnceCell, Semaphore};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::known_documents::bodies_of;
use super::resolve::Reader;
use crate::manager::{App, Manager};

/// The associated data of a grant, so that no other encrypted value is taken for one.
const PURPOSE: &str = "grant for peers";
/// The responses that one manager passes on at once. Each has up to 1 MiB of buffers.
const MAX_RESPONSES: usize = 256;
/// The grants whose working login is remembered. A manager drives 256 jobs, and each has two grants that are valid.
const MAX_GRANTS: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");

/// The right of some clusters' peers to the documents of one variant of a job. It contains no login.
#[derive(Serialize, Deserialize)]
pub(super) struct Grant {
    pub reader: Reader,
    /// As the job names it.
    pub image: String,
    pub root: Sha256Digest,
    /// The job's logins are tried on it.
    pub manifest: Sha256Digest,
    /// `None` for an image without an index.
    pub platform: Option<String>,
    pub clusters: Vec<String>,
    /// Until this time, the grant also opens the image's repository. In milliseconds of the replicas' steady clock.
    pub ends: Option<i64>,
    /// A node may make the requests. The peers are told so, because that node can choose the responses.
    pub is_of_node: bool,
}

impl Grant {
    /// Empty if the system gives no random numbers.
    pub fn encrypt(&self, manager: &Manager) -> Vec<u8> {
        let text = serde_json::to_vec(self).expect("a grant is plain data");
        manager.vault.encrypt_bytes(PURPOSE, text).unwrap_or_default()
    }

    fn allows(&self, name: &ImageName, request: &RegistryRequest, now: i64) -> bool {
        self.ends.is_some_and(|ends| now < ends)
            && name.registry.eq_ignore_ascii_case(&request.registry)
            && name.repository == request.repository
    }
}

/// The two gRPC services.
pub(crate) struct Registries {
    app: App,
    /// By the encrypted grant.
    origins: Mutex<LruCache<Vec<u8>, Arc<OnceCell<Origin>>>>,
    responses: Arc<Semaphore>,
    closing: CancellationToken,
}

impl Registries {
    /// Responses end at `closing`, and their peers ask another replica for the rest.
    pub fn new(app: App, closing: CancellationToken) -> Self {
        let (origins, responses) = (LruCache::new(MAX_GRANTS).into(), Semaphore::new(MAX_RESPONSES).into());
        Self { app, origins, responses, closing }
    }

    /// Returns the grant and its image by digest, if the grant is valid for this caller.
    fn open(&self, encrypted: &[u8], caller: &Caller) -> Option<(Grant, ImageName)> {
        let grant: Grant =
            serde_json::from_slice(&self.app.vault.open_bytes(PURPOSE, encrypted).ok()?).ok()?;
        let name = ImageName { version: Version::Digest(grant.root), ..grant.image.parse().ok()? };
        let is_member = grant.clusters.iter().any(|cluster| caller.may_join(cluster));
        (is_member && caller.may_act_as(Component::Peer)).then_some((grant, name))
    }

    async fn answer(&self, caller: Caller, asked: GrantedRequest) -> Result<DelegatedResponse, Status> {
        let (encrypted, request) =
            (asked.grant.unwrap_or_default().manager_grant, asked.request.unwrap_or_default());
        let (opened, now) = (self.open(&encrypted, &caller), self.app.clock.steady().0);
        let Some((Grant { reader, manifest, is_of_node, .. }, name)) =
            opened.filter(|(grant, name)| grant.allows(name, &request, now))
        else {
            return Ok(DelegatedResponse::bare(403, HashMap::new()));
        };
        let known = self.origins.lock().get_or_insert(encrypted, Arc::default).clone();
        let find = || async {
            self.app.pull_access(reader, &name, manifest, is_of_node).await.map(|(_, origin)| origin)
        };
        let origin = match known.get_or_try_init(find).await {
            Ok(origin) => origin,
            Err(error) if error.is_transient() => return Err(Status::unavailable(error.sentence())),
            Err(_) => return Ok(DelegatedResponse::bare(403, HashMap::new())),
        };
        let RegistryRequest { registry, repository, path, offset, length, is_head } = request;
        let request = DelegatedRequest { registry, repository, path, offset, length, is_head };
        Ok(origin.answer_delegated(&request).await)
    }
}

#[tonic::async_trait]
impl registries_server::Registries for Registries {
    type GetStream = BoxStream<'static, Result<RegistryResponse, Status>>;

    async fn get(&self, request: Request<GrantedRequest>) -> Result<Response<Self::GetStream>, Status> {
        let caller = d7y_identity::caller(&request).cloned().unwrap_or_else(|| Caller::unknown(None));
        let Ok(permit) = self.responses.clone().try_acquire_owned() else {
            return Err(Status::resource_exhausted("it is making too many registry requests for peers"));
        };
        let DelegatedResponse { status, headers, body } = self.answer(caller, request.into_inner()).await?;
        let head = RegistryResponse { status, headers, ..RegistryResponse::default() };
        let body = body.map(move |part| {
            let _held = &permit;
            part.map(|body| RegistryResponse { body, ..RegistryResponse::default() }).map_err(Status::from)
        });
        let parts = stream::iter([Ok(head)]).chain(body).take_until(self.closing.clone().cancelled_owned());
        Ok(Response::new(parts.boxed()))
    }
}

#[tonic::async_trait]
impl documents_server::Documents for Registries {
    async fn get(&self, request: Request<DocumentsRequest>) -> Result<Response<KeepImage>, Status> {
        let caller = d7y_identity::caller(&request).cloned().unwrap_or_else(|| Caller::unknown(None));
        let opened = self.open(&request.into_inner().handle, &caller);
        let (grant, name) = opened.ok_or_else(|| Status::permission_denied("the grant is not valid"))?;
        let Grant { reader, image, root, manifest, platform, .. } = grant;
        let platform = platform.and_then(|text| text.parse().ok()).unwrap_or_else(Platform::own);
        // Another replica may have resolved the job.
        let resolve = || async { self.app.resolve(reader, &name, &platform).await.map(bodies_of) };
        let known = self.app.documents.of(root, manifest);
        let found = known.get_or_try_init(resolve).await.map_err(|it| Status::unavailable(it.sentence()))?;
        Ok(Response::new(KeepImage { image, documents: found.clone(), login: None }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::order::Keyring;
    use super::*;

    #[test]
    fn a_grant_opens_one_repository_until_it_ends() {
        let mut grant = Grant {
            reader: Reader::of_user(1, Keyring::All),
            image: "R.example/app:1".into(),
            root: Sha256Digest([0; 32]),
            manifest: Sha256Digest([0; 32]),
            platform: None,
            clusters: vec!["default".into()],
            ends: None,
            is_of_node: false,
        };
        let name: ImageName = grant.image.parse().unwrap();
        for (ends, registry, repository, now, expected) in [
            (Some(10), "r.example", "app", 9, true),
            (Some(10), "r.example", "app", 10, false),
            (Some(10), "r.example", "app/other", 9, false),
            (Some(10), "r.example:5000", "app", 9, false),
            (None, "r.example", "app", 9, false),
        ] {
            grant.ends = ends;
            let request = RegistryRequest {
                registry: registry.into(),
                repository: repository.into(),
                ..RegistryRequest::default()
            };
            assert_eq!(grant.allows(&name, &request, now), expected, "{request:?} at {now}");
        }
    }
}
