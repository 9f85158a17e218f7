//! Makes the registry requests of a job's peers, where the registry issues no token that they may have (`docs/adr/0065`).
//!
//! A [`Grant`] is encrypted with the key that all replicas share, so each of them can answer without the job's row.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::Arc;

use d7y_identity::{Caller, Component};
use d7y_origin::image::{ImageName, Version};
use d7y_origin::{DelegatedRequest, DelegatedResponse, Origin};
use d7y_proto::manager::{GrantedRequest, registries_server};
use d7y_proto::scheduler::{RegistryRequest, RegistryResponse};
use d7y_types::Sha256Digest;
use futures_util::stream::{self, BoxStream, StreamExt};
use lru::LruCache;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{OnceCell, Semaphore};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::resolve::Reader;
use crate::manager::{App, Manager};

/// The associated data of a grant, so that no other encrypted value is taken for one.
const PURPOSE: &str = "grant for peers";
/// The responses that one manager passes on at once. Each has up to 1 MiB of buffers.
const MAX_RESPONSES: usize = 256;
/// The grants whose working login is remembered. A manager drives 256 jobs, and each has two grants that are valid.
const MAX_GRANTS: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");

/// The right of some clusters' peers to read one repository with a job's logins. It contains no login.
#[derive(Serialize, Deserialize)]
pub(super) struct Grant {
    pub reader: Reader,
    pub registry: String,
    pub repository: String,
    /// The job's manifest, on which its logins are tried.
    pub manifest: Sha256Digest,
    pub clusters: Vec<String>,
    /// In milliseconds of the replicas' steady clock.
    pub ends: i64,
    /// A node may make the requests. The peers are told so, because that node can choose the responses.
    pub is_of_node: bool,
}

impl Grant {
    /// `None` if the system gives no random numbers.
    pub fn seal(&self, manager: &Manager) -> Option<Vec<u8>> {
        manager.vault.seal_bytes(PURPOSE, serde_json::to_vec(self).expect("a grant is plain data")).ok()
    }

    fn allows(&self, caller: &Caller, request: &RegistryRequest, now: i64) -> bool {
        now < self.ends
            && self.registry.eq_ignore_ascii_case(&request.registry)
            && self.repository == request.repository
            && caller.may_act_as(Component::Peer)
            && self.clusters.iter().any(|cluster| caller.may_join(cluster))
    }
}

/// The gRPC service.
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

    async fn answer(&self, caller: Caller, asked: GrantedRequest) -> Result<DelegatedResponse, Status> {
        let (sealed, request) =
            (asked.grant.unwrap_or_default().manager_grant, asked.request.unwrap_or_default());
        let opened = self.app.vault.open_bytes(PURPOSE, &sealed).ok();
        let grant = opened.and_then(|text| serde_json::from_slice::<Grant>(&text).ok());
        let Some(grant) = grant.filter(|grant| grant.allows(&caller, &request, self.app.clock.steady().0))
        else {
            return Ok(DelegatedResponse::bare(403, HashMap::new()));
        };
        let Grant { reader, registry, repository, manifest, is_of_node, .. } = grant;
        let name = ImageName { registry, repository, version: Version::Digest(manifest) };
        let known = self.origins.lock().get_or_insert(sealed, Arc::default).clone();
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

#[cfg(test)]
mod tests {
    use super::super::order::Keyring;
    use super::*;

    #[test]
    fn a_grant_opens_one_repository_until_it_ends() {
        let grant = Grant {
            reader: Reader::of_user(1, Keyring::All),
            registry: "R.example".into(),
            repository: "app".into(),
            manifest: Sha256Digest([0; 32]),
            clusters: vec!["default".into()],
            ends: 10,
            is_of_node: false,
        };
        for (registry, repository, now, expected) in [
            ("r.example", "app", 9, true),
            ("r.example", "app", 10, false),
            ("r.example", "app/other", 9, false),
            ("r.example:5000", "app", 9, false),
        ] {
            let request = RegistryRequest {
                registry: registry.into(),
                repository: repository.into(),
                ..RegistryRequest::default()
            };
            assert_eq!(grant.allows(&Caller::unknown(None), &request, now), expected, "{request:?} at {now}");
        }
    }
}
