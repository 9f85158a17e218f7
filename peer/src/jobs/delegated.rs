//! The registry requests that the manager makes for this peer, and those that this node makes for the manager (`docs/adr/0065`).

use std::io;

use d7y_identity::Identity;
use d7y_origin::{Delegate, DelegatedRequest, DelegatedResponse, Origin};
use d7y_proto::manager::GrantedRequest;
use d7y_proto::manager::registries_client::RegistriesClient;
use d7y_proto::scheduler::{Answer, PullGrant, RegistryRequest, RegistryResponse};
use futures_util::{StreamExt, TryStreamExt};
use serde::de::IgnoredAny;

/// The longest manifest, config or page of tags that goes to the manager. A scheduler ends a session at a message of 4 MiB.
const MAX_DOCUMENT_BYTES: usize = 2 << 20;

/// The manager as the delegate for one repository.
#[derive(Debug)]
pub(super) struct ManagerGrant {
    /// `host:port`.
    pub manager: String,
    pub identity: Identity,
    pub grant: PullGrant,
}

#[tonic::async_trait]
impl Delegate for ManagerGrant {
    async fn send(&self, request: DelegatedRequest) -> Result<DelegatedResponse, String> {
        let failed =
            |why: &str| format!("failed to ask the manager at {}, which has the login: {why}", self.manager);
        let DelegatedRequest { registry, repository, path, offset, length, is_head } = request;
        let request = Some(RegistryRequest { registry, repository, path, offset, length, is_head });
        // Each request has its own connection, so that a download that waits for the disk delays no other.
        let channel =
            d7y_manager_client::connect(&self.manager, &self.identity).await.map_err(|why| failed(&why))?;
        let parts = RegistriesClient::new(channel)
            .get(GrantedRequest { grant: Some(self.grant.clone()), request })
            .await;
        let mut parts = parts.map_err(|status| failed(status.message()))?.into_inner();
        let head = parts.message().await.ok().flatten().ok_or_else(|| failed("it sent no response"))?;
        let body = parts.map_ok(|part| part.body).map_err(io::Error::other).boxed();
        Ok(DelegatedResponse { status: head.status, headers: head.headers, body })
    }

    fn is_of_node(&self) -> bool {
        self.grant.is_of_node
    }
}

/// Makes a request with this node's login. No content passes through the scheduler, so any body but a JSON object is refused.
pub(super) async fn answer(origin: &Origin, request: RegistryRequest) -> Result<Answer, String> {
    let RegistryRequest { registry, repository, path, offset, length, is_head } = request;
    if !origin.has_login(&registry, &repository).await {
        return Ok(Answer::default());
    }
    let request = DelegatedRequest { registry, repository, path, offset, length, is_head };
    let DelegatedResponse { status, headers, mut body } = origin.answer_delegated(&request).await;
    let may_be_document = |text: &[u8]| {
        text.len() <= MAX_DOCUMENT_BYTES && text.trim_ascii_start().first().is_none_or(|first| *first == b'{')
    };
    let mut text: Vec<u8> = Vec::new();
    while may_be_document(&text)
        && let Some(part) = body.next().await
    {
        text.extend_from_slice(&part.map_err(|error| error.to_string())?);
    }
    let response = match text.is_empty()
        || (may_be_document(&text) && serde_json::from_slice::<IgnoredAny>(&text).is_ok())
    {
        true => RegistryResponse { status, headers, body: text.into() },
        false => RegistryResponse { status: 403, ..RegistryResponse::default() },
    };
    Ok(Answer { response: Some(response), ..Answer::default() })
}
