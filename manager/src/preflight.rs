//! What the chassis needs of the configuration. Most of that is `--check-config`: the steps of its start that can fail, without writing.

use d7y_chassis::{DaemonConfig, LogConfig, Preflight, ShutdownConfig};
use d7y_manager_db::Database;

use crate::config::{Config, DIRECTORY};
use crate::secrets::{self, database_error, open_identity, open_origin};

impl DaemonConfig for Config {
    fn log(&self) -> &LogConfig {
        &self.log
    }

    fn shutdown(&self) -> &ShutdownConfig {
        &self.shutdown
    }
}

impl Config {
    pub(crate) fn preflight(&self, checks: &mut Preflight<'_>) {
        let has_directory = checks.directory(&self.directory, DIRECTORY);
        checks.address(self.rest.listen, "rest.listen");
        checks.address(self.grpc.listen, "grpc.listen");
        checks.address(self.metrics.listen, "metrics.listen");
        let identity = checks.require(open_identity(self));
        checks.require(open_origin(self));
        let location = checks.require(secrets::database(self));
        // The remaining checks read files in the directory, and would only repeat its error.
        if !has_directory {
            return;
        }
        if let Some(identity) = identity {
            checks.require(secrets::stored_web(self, &identity));
        }
        let vault = checks.require(secrets::stored_vault(self));
        if let Some((location, vault)) = location.zip(vault) {
            let checked = checks.block_on(Database::check(&location, vault.as_ref()));
            checks.require(checked.map_err(|error| database_error(error, &location)));
        }
    }
}
