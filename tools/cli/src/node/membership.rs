//! Joins the cluster with the pod's service account token.

use std::path::Path;

use anyhow::{Context, Result};
use d7y_identity::{ClusterFile, HostKey, JoinError, join_as_node};

use crate::kubernetes::release::Release;

/// This node's place in the cluster.
pub struct Membership<'a> {
    release: &'a Release,
    node: &'a str,
    token_file: &'a Path,
}

impl<'a> Membership<'a> {
    pub fn new(release: &'a Release, node: &'a str, token_file: &'a Path) -> Self {
        Self { release, node, token_file }
    }

    /// Makes sure that the manager knows this node. Returns the new content of `key_file` if the node needs a new key.
    ///
    /// The present key is tried first. So a manager that has lost its database learns it again, and the peer notices nothing.
    pub async fn confirm(&self, key_file: &Path) -> Result<Option<String>> {
        let (manager, authorities) = (self.release.manager().await?, self.release.authorities().await?);
        let token = std::fs::read_to_string(self.token_file);
        let token = token.with_context(|| format!("cannot read {}", self.token_file.display()))?;
        let join = |key| join_as_node(&manager, &authorities, token.trim(), self.node, key);
        // A key from a cloned disk has another name, and one from an earlier cluster has another issuer.
        let present = read(key_file).and_then(|file| file.host).filter(|host| {
            host.membership.name == self.node && authorities.contains(&host.membership.issuer)
        });
        if let Some(host) = present {
            match join(host.key).await {
                Ok(_) => return Ok(None),
                // The key is revoked if the Node was deleted and has registered again.
                Err(JoinError::Refused(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let file = join(HostKey::generate()).await?;
        eprintln!("d7y: joined the cluster as {}", self.node);
        Ok(Some(file.expose()))
    }
}

/// Returns `None` for a missing or damaged file.
pub fn read(key_file: &Path) -> Option<ClusterFile> {
    ClusterFile::parse(&std::fs::read_to_string(key_file).ok()?).ok()
}
