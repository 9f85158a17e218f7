use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct LocalConfig {
    /// Unix socket on which the snapshotter and local tools reach the peer.
    pub socket: PathBuf,
    /// Name or number of the Unix group whose members may run `d7y get` through the peer without root. Empty for none.
    pub group: String,
    /// Unix socket for the members of `group`. It accepts only downloads. All users must be able to enter its directory.
    pub user_socket: PathBuf,
}

impl Default for LocalConfig {
    fn default() -> Self {
        let (socket, user_socket) = ("/run/d7y/peer.sock".into(), "/run/d7y-users/peer.sock".into());
        Self { socket, group: String::new(), user_socket }
    }
}

impl LocalConfig {
    /// The file in which the peer publishes the settings that `d7y get` needs, for users who cannot read its configuration.
    pub fn public_file(&self) -> PathBuf {
        self.user_socket.with_added_extension("yaml")
    }
}
