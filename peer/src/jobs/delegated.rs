//! The registry requests that the manager makes for this peer (`docs/adr/0065`).

use std::io;

use d7y_identity::Identity;
use d7y_origin::{Delegate, DelegatedRequest, DelegatedResponse};
use d7y_proto::manager::GrantedRequest;
use d7y_proto::manager::registries_client::RegistriesClient;
use d7y_proto::scheduler::{PullGrant, RegistryRequest};
use futures_util::{StreamExt, TryStreamExt};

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
}
