use std::path::{Path, PathBuf};

use d7y_chassis::config::Origins;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const DEFAULT_SECRET_FILE: &str = "/etc/d7y/cluster.secret";

/// Who belongs to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ClusterConfig {
    /// The cluster's secret, which `d7y cluster init` makes, or this host's own key, which `d7y cluster join` makes. Whoever can read it
    /// belongs to the cluster. Of several secrets the first is shown to others and each is believed, so that it can be changed host by host.
    /// `index-key` lines name whose layer indexes are mounted. Looked at every 10 s. What listens on a loopback address only does without.
    pub secret_file: PathBuf,
    /// Holds the renewed certificate and the list of revoked hosts, for a start while the manager is away. When empty, a peer takes
    /// `/var/lib/d7y/cluster.json`, or with another `secretFile` `cluster.json` in its store; a scheduler keeps nothing.
    pub state_file: PathBuf,
    /// An authority of your own instead of the secret: this daemon's certificate and its chain, in PEM, for server and client. Its DNS
    /// names say what the daemon is: `peer.d7y.internal`, of a seed `seed.d7y.internal` too, `scheduler.d7y.internal` or
    /// `manager.d7y.internal`; or a SPIFFE id does, `spiffe://DOMAIN/d7y/peer|seed|scheduler|manager[/NAME]`. Renewed files are taken over.
    pub certificate: PathBuf,
    /// The certificate's key, in PEM.
    pub key: PathBuf,
    /// The certificates of the authorities whose members are believed, in PEM.
    pub authority: PathBuf,
    /// Also speak unencrypted, with anybody who can reach the ports: while hosts are given their secret, or where another layer
    /// keeps strangers out. If no `cluster` key is set and the host has never had a secret, the daemon falls back to plaintext with a
    /// warning. Set this key to `false` to forbid that.
    pub plaintext: bool,
    /// True if the operator has configured cluster security, which rules out the fallback to plaintext.
    #[serde(skip)]
    pub is_explicit: bool,
}

impl ClusterConfig {
    /// Sets `is_explicit`. The paths that the systemd units pass in the environment do not count.
    pub fn note_origins(&mut self, origins: &Origins) {
        self.is_explicit = origins.names_section("cluster")
            || origins.is_set("cluster.plaintext")
            || (origins.is_set("cluster.secretFile") && self.has_default_secret_file());
    }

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
        Self { secret_file, state_file, certificate, key, authority, plaintext: false, is_explicit: false }
    }
}
