//! Joins the cluster with the pod's service account token. A cluster that uses gossip has no manager to join, so its nodes get
//! the release's secret instead.

use std::path::Path;

use anyhow::{Context, Result};
use d7y_identity::{ClusterFile, Host, HostKey, JoinError, PublicKey, join_as_node};

use crate::kubernetes::release::Release;

/// Marks an agent's copy of a release's secret, so that the agent of a later release may replace it.
const WRITTEN_BY_AGENT: &str = "# The node agent of d7y's Helm chart wrote this file.\n";

/// The origin of a host's key file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// The file is missing or damaged.
    None,
    /// An agent of this release or of an earlier one may have written the file.
    Agent,
    /// The file has the secret of an installation by hand.
    User,
}

/// This node's place in the cluster.
pub struct Membership<'a> {
    release: &'a Release,
    node: &'a str,
    token_file: &'a Path,
    /// The mounted Secret, if the cluster uses gossip.
    gossip_secrets: Option<&'a Path>,
}

impl<'a> Membership<'a> {
    pub fn new(
        release: &'a Release,
        node: &'a str,
        token_file: &'a Path,
        gossip_secrets: Option<&'a Path>,
    ) -> Self {
        Self { release, node, token_file, gossip_secrets }
    }

    pub fn uses_gossip(&self) -> bool {
        self.gossip_secrets.is_some()
    }

    /// The arguments that tell `d7y setup node` where the cluster is.
    pub async fn setup_arguments(&self) -> Result<Vec<String>> {
        Ok(match self.uses_gossip() {
            true => vec!["--gossip".into(), self.release.gossip().await?],
            false => {
                vec!["--manager".into(), self.release.manager().await?, "--name".into(), self.node.into()]
            }
        })
    }

    pub fn owner(&self, key_file: &Path) -> Owner {
        let Some(file) = read(key_file).filter(|file| file.host.is_some() || !file.secrets.is_empty()) else {
            return Owner::None;
        };
        let is_marked = read_text(key_file).is_ok_and(|text| text.starts_with(WRITTEN_BY_AGENT));
        let released = self.gossip_secrets.and_then(|directory| read(&directory.join("cluster.secret")));
        let mut secrets = released.iter().flat_map(|released| &released.secrets);
        match is_marked || file.host.is_some() || secrets.any(|secret| file.secrets.contains(secret)) {
            true => Owner::Agent,
            false => Owner::User,
        }
    }

    /// Returns true if the host cannot work in this cluster until [`Self::confirm`] has succeeded.
    pub async fn must_join(&self, key_file: &Path) -> Result<bool> {
        Ok(self.uses_gossip() || self.present_key(key_file, &self.release.authorities().await?).is_none())
    }

    /// The key that signs layer indexes, if the release gives it to nodes.
    pub fn index_key(&self) -> Result<Option<String>> {
        let file = self.gossip_secrets.map(|directory| directory.join("index.key"));
        file.filter(|file| file.exists()).map(|file| read_text(&file)).transpose()
    }

    /// Makes sure that the manager knows this node. Returns the new content of `key_file` if the node needs a new key.
    ///
    /// The present key is tried first. So a manager that has lost its database learns it again, and the peer notices nothing.
    pub async fn confirm(&self, key_file: &Path) -> Result<Option<String>> {
        if let Some(directory) = self.gossip_secrets {
            let secret = WRITTEN_BY_AGENT.to_owned() + &read_text(&directory.join("cluster.secret"))?;
            return Ok(Some(secret).filter(|secret| read_text(key_file).ok().as_ref() != Some(secret)));
        }
        let (manager, authorities) = (self.release.manager().await?, self.release.authorities().await?);
        let token = read_text(self.token_file)?;
        let join = |key| join_as_node(&manager, &authorities, token.trim(), self.node, key);
        if let Some(host) = self.present_key(key_file, &authorities) {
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

    /// A key from a cloned disk has another name, and one from an earlier cluster has another issuer.
    fn present_key(&self, key_file: &Path, authorities: &[PublicKey]) -> Option<Host> {
        let host = read(key_file)?.host?;
        (host.membership.name == self.node && authorities.contains(&host.membership.issuer)).then_some(host)
    }
}

/// Returns `None` for a missing or damaged file.
pub fn read(key_file: &Path) -> Option<ClusterFile> {
    ClusterFile::parse(&std::fs::read_to_string(key_file).ok()?).ok()
}

fn read_text(file: &Path) -> Result<String> {
    std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}
