//! S3 credentials from the token of a pod's service account: by STS for a role, or by the node's agent of EKS Pod Identity.

use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use anyhow::{Context, Result};
use d7y_origin::{Origin, OriginConfig, RegistryConfig, StoreTransport};
use d7y_volume::ACCOUNT_TOKEN;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use rustix::fs::{MemfdFlags, memfd_create};
use url::Url;

use crate::args::Storage;

/// object_store reads a token only from a file, so it is in one that exists only in memory.
pub struct PodToken {
    file: OwnedFd,
    identity_agent: Option<String>,
}

impl PodToken {
    pub fn of(storage: &Storage) -> Result<Option<Self>> {
        let Some(text) = storage.variables.get(ACCOUNT_TOKEN) else { return Ok(None) };
        let file = memfd_create("token", MemfdFlags::CLOEXEC)?;
        let token = Self { file, identity_agent: storage.identity_agent.clone() };
        std::fs::write(token.path(), text)?;
        Ok(Some(token))
    }

    pub fn add_to(&self, builder: AmazonS3Builder, config: &OriginConfig) -> Result<AmazonS3Builder> {
        let Some(agent) = &self.identity_agent else {
            return Ok(builder.with_config(AmazonS3ConfigKey::WebIdentityTokenFile, self.path()));
        };
        let builder = builder.with_config(AmazonS3ConfigKey::ContainerCredentialsFullUri, agent);
        let of_agent = builder
            .clone()
            .with_http_connector(transport_to(agent, config)?)
            .with_retry(StoreTransport::retry())
            .with_config(AmazonS3ConfigKey::ContainerAuthorizationTokenFile, self.path());
        Ok(builder.with_credentials(of_agent.build()?.credentials().clone()))
    }

    fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.file.as_raw_fd())
    }
}

/// The agent has an address of the node, which the volume's own URLs must not reach. So it gets its own transport, without a proxy.
fn transport_to(agent: &str, config: &OriginConfig) -> Result<StoreTransport> {
    let url = Url::parse(agent).ok();
    let host = url.as_ref().and_then(Url::host_str).context("volumes.podIdentityAgent is not a URL")?;
    let only_agent =
        OriginConfig { registries: vec![RegistryConfig::new(host)], proxy: None, ..config.clone() };
    Ok(StoreTransport(Arc::new(Origin::in_environment(only_agent, &|_| None)?.forwarder()?)))
}
