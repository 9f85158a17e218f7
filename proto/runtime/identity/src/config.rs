use std::path::{Path, PathBuf};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const DEFAULT_SECRET_FILE: &str = "/etc/d7y/cluster.secret";

/// Who belongs to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ClusterConfig {
    /// File with the cluster secret from `d7y cluster init`, or with this host's own key from `d7y cluster join`. Anyone who can
    /// read it can act as a cluster member. With several secrets, the daemon presents the first and accepts all, so that you can
    /// rotate them host by host. `index-key` lines list the keys trusted to sign layer indexes. The file is checked for changes
    /// every 10 s. A daemon that listens only on loopback does not need it.
    pub secret_file: PathBuf,
    /// File that stores the renewed certificate and the list of revoked hosts, so that the daemon can start while the manager is
    /// unreachable. If empty, a peer uses `/var/lib/d7y/cluster.json`, or `cluster.json` in its store if `secretFile` is not the
    /// default. A scheduler then stores nothing.
    pub state_file: PathBuf,
    /// PEM file with this daemon's server and client certificate and its chain, to use your own CA instead of the cluster secret.
    /// A DNS name states the role: `peer.d7y.internal` (for a seed also `seed.d7y.internal`), `scheduler.d7y.internal` or
    /// `manager.d7y.internal`. A SPIFFE id works too: `spiffe://DOMAIN/d7y/peer|seed|scheduler|manager[/NAME]`. Renewed files are
    /// loaded without a restart.
    pub certificate: PathBuf,
    /// PEM file with the private key of `certificate`.
    pub key: PathBuf,
    /// PEM file with the certificates of the CAs that are trusted to identify cluster members.
    pub authority: PathBuf,
    /// Also allow unencrypted, unauthenticated connections. Use it while you distribute the cluster secret, or if the network
    /// already restricts access. Without it, a daemon that has no secret and that other hosts can reach does not start.
    pub plaintext: bool,
}

impl ClusterConfig {
    pub fn has_default_secret_file(&self) -> bool {
        self.secret_file == Path::new(DEFAULT_SECRET_FILE)
    }

    pub(crate) fn files(&self) -> [&Path; 3] {
        [&self.certificate, &self.key, &self.authority]
    }
}

impl Default for ClusterConfig {
    fn default() -> Self {
        let [state_file, certificate, key, authority] = Default::default();
        let secret_file = DEFAULT_SECRET_FILE.into();
        Self { secret_file, state_file, certificate, key, authority, plaintext: false }
    }
}
