use std::{io, path::PathBuf, process::ExitStatus, time::Duration};

use crate::error::Detail;

/// The reason that the credentials of a registry are unavailable. Shows neither them nor the standard output of helpers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CredentialError {
    #[error("{path} cannot be read ({kind}); check its owner and mode")]
    Read { path: PathBuf, kind: io::ErrorKind },
    #[error("{0} is larger than 1 MiB; it is not a docker configuration")]
    TooLarge(PathBuf),
    #[error(
        "{path} is not a docker configuration (line {line}, column {column}); fix it or run `docker login`"
    )]
    Syntax { path: PathBuf, line: usize, column: usize },
    #[error("{path} has an invalid entry for {host}; run `docker login {host}`")]
    Entry { path: PathBuf, host: String },
    #[error(
        "{path} names an invalid credential helper for {host}; use only letters, digits, '-', '_' and '.'"
    )]
    HelperName { path: PathBuf, host: String },
    #[error(transparent)]
    Helper(#[from] HelperError),
}

/// The reason that a credential helper gave nothing. Its standard output is left out: it may be a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HelperError {
    #[error("docker-credential-{helper} cannot be run ({kind}); install it in the PATH of this daemon")]
    Start { helper: String, kind: io::ErrorKind },
    #[error("docker-credential-{helper} failed ({status}){stderr}")]
    Failed { helper: String, status: ExitStatus, stderr: Detail },
    #[error(
        "docker-credential-{helper} failed ({status}){stderr}; the home directory {home} is read-only for this daemon. If the helper \
         writes there, run `systemctl edit d7y-peer`, add its directory under [Service] (for gcloud: \
         `ReadWritePaths={home}/.config/gcloud`), and restart the peer"
    )]
    ReadOnlyHome { helper: String, status: ExitStatus, stderr: Detail, home: String },
    #[error("docker-credential-{helper} took longer than timeouts.credentialHelper ({limit:?})")]
    Timeout { helper: String, limit: Duration },
    #[error("docker-credential-{helper} answered with something other than credentials")]
    Answer { helper: String },
}
