//! Gives this host its place in the cluster: a new secret, a key of its own, or a secret that the user has copied.

use std::fmt;
use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use d7y_identity::{ClusterFile, IdentityError, JoinError};

use super::paths::{INDEX_KEY, SECRET};
use super::plan::Plan;
use super::request::{Request, Role};
use super::systemd;
use crate::cluster;

/// A manager that does not answer in this time is taken to be down, and the host keeps its key.
const MANAGER_DEADLINE: Duration = Duration::from_secs(5);

/// A rollback keeps its result, because a token may be good for one use only.
pub enum Step {
    Create,
    Join { manager: String, token: String, name: Option<String> },
}

impl Step {
    pub fn needed(request: &Request<'_>, plan: &Plan, root: &Path) -> Result<Option<Self>> {
        let has_secret = root.join(SECRET).exists();
        if request.is_first_host() {
            return Ok((!has_secret).then_some(Self::Create));
        }
        let first = request.first_host().unwrap_or("FIRST-HOST");
        let secret =
            fs::read_to_string(root.join(SECRET)).ok().and_then(|text| ClusterFile::parse(&text).ok());
        let names_a_key = secret.is_some_and(|file| !file.index_keys.is_empty());
        let joining = request.manager.clone().zip(request.args.token.clone());
        let needs_key = request.has(Role::Seed) && request.first_host().is_some() && names_a_key;
        ensure!(
            !needs_key || root.join(INDEX_KEY).exists(),
            "a seed needs the cluster's signing key: scp -p {first}:/{INDEX_KEY} /{INDEX_KEY}"
        );
        match joining {
            Some((manager, token)) if !has_secret || is_rejected(&plan.peer, &manager)? => {
                Ok(Some(Self::Join { manager, token, name: request.args.name.clone() }))
            }
            _ if has_secret || request.args.dry_run || plan.peer.standalone => Ok(None),
            _ if request.manager.is_some() => bail!(
                "a join token is required; run `d7y cluster join-token` on {first} and pass the token with --token"
            ),
            _ => bail!("the cluster's secret is missing; copy it with: scp -p {first}:/{SECRET} /{SECRET}"),
        }
    }

    pub fn take(&self) -> Result<()> {
        let file = Path::new("/").join(SECRET);
        match self {
            Self::Create => {
                systemd::run(&std::env::current_exe()?.to_string_lossy(), &["cluster", "init"]).map(drop)
            }
            Self::Join { manager, token, name } => cluster::join(manager, token, name.as_deref(), &file),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create => write!(f, "create /{SECRET} and /{INDEX_KEY}"),
            Self::Join { manager, .. } => write!(f, "join the cluster at {manager}"),
        }
    }
}

/// Manager and scheduler run as their own users and must enter the directory. The peer has no right to read files of other owners.
pub fn set_permissions() -> Result<()> {
    fs::create_dir_all("/etc/d7y")?;
    fs::set_permissions("/etc/d7y", Permissions::from_mode(0o755))?;
    for file in [SECRET, INDEX_KEY].map(|file| Path::new("/").join(file)).iter().filter(|file| file.is_file())
    {
        chown(file, Some(0), Some(0))?;
        fs::set_permissions(file, Permissions::from_mode(0o600))?;
    }
    Ok(())
}

/// Whether the manager has revoked this host, has lost its database, or belongs to another cluster.
fn is_rejected(peer: &d7y_peer::Config, manager: &str) -> Result<bool> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(async {
        let identity = match peer.identity(&peer.name().unwrap_or_default()) {
            Ok(identity) if identity.membership().is_some() => identity,
            other => return matches!(other, Err(IdentityError::OtherRole(_))),
        };
        match tokio::time::timeout(MANAGER_DEADLINE, identity.renew(manager)).await {
            Ok(Err(JoinError::Refused(_))) => true,
            Ok(Err(JoinError::Unreachable(_, error))) => error.kind() == ErrorKind::PermissionDenied,
            _ => false,
        }
    }))
}
