//! The request to mount a volume, and its failure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The credential of an HTTP origin, which is sent as this header.
pub const AUTHORIZATION: &str = "Authorization";
/// The credential that is the token of the pod's service account.
pub const ACCOUNT_TOKEN: &str = "serviceAccountToken";

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Request {
    pub access: Access,
    /// The version that the pod has had. The mount fails rather than show another.
    pub pin: Option<Version>,
    /// The pod has started, so the files are mounted even if the peer does not admit them.
    pub is_in_use: bool,
}

/// It has no `Debug`, because it holds secrets.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Access {
    pub location: Location,
    /// By the keys of the pod's Secret.
    pub credentials: BTreeMap<String, String>,
}

/// The part of a request that cannot change while a mount runs. The source may hold a login or a signature.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Location {
    pub source: String,
    pub include: Vec<String>,
    pub exclude: Vec<String>,
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// Further settings of an object store, by the names of their environment variables.
    pub variables: BTreeMap<String, String>,
    /// The URL at which the node's agent of EKS Pod Identity exchanges [`ACCOUNT_TOKEN`].
    pub identity_agent: Option<String>,
}

/// Identifies the files of a mount, also after a reboot. It holds no credential.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Version {
    /// The commit of a repository or the digest of an artifact, by which the origin still finds the files after a change.
    pub revision: Option<String>,
    /// A hash of the files' paths and validators.
    pub files: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Failure {
    pub reason: Reason,
    /// One line without credentials. The driver adds the advice that belongs to the reason.
    pub cause: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Reason {
    /// The origin refuses the credentials, or needs some.
    Denied,
    NotFound,
    RateLimited,
    /// The origin has not answered in time.
    TimedOut,
    /// The endpoint is wrong or missing.
    Endpoint,
    /// A request to an object store or to its token service has failed.
    Store,
    /// The patterns select no file, or one that cannot be mounted.
    Selection,
    /// The origin does not tell a file's length or version.
    Unversioned,
    /// The origin no longer has the version that the pod uses.
    Changed,
    /// The mount's process was killed.
    Killed,
    /// The cause says all that is known.
    #[default]
    #[serde(other)]
    Other,
}

impl Failure {
    pub fn new(reason: Reason, cause: impl Into<String>) -> Self {
        Self { reason, cause: cause.into() }
    }
}
