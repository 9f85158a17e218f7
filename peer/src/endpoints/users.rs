//! The socket for users without root (`local.group`). It serves `d7y get` and nothing else.
//!
//! [`listen`] opens it for the group alone. The engine's `access::user` decides what such a user may download.

use std::fs::{self, DirBuilder, Permissions};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use d7y_chassis::config::{ConfigError, Fault};
use d7y_chassis::durable::{self, Readers};
use d7y_chassis::listen::bind_unix;
use d7y_peer_client::{Answer, Handler};
use d7y_peer_engine::access::user::Requester;
use d7y_proto::local::{Reason, Request, request};
use nix::unistd::Group;
use rustix::fs::XattrFlags;
use serde_json::json;
use tokio::net::UnixListener;

use crate::config::Config;
use crate::endpoints::answers::failed;
use crate::endpoints::get;
use crate::services::Services;

pub struct UserService(pub Arc<Services>);

impl Handler for UserService {
    const ADMITS_OTHER_USERS: bool = true;

    async fn handle(&self, request: Request, _: Option<OwnedFd>) -> Answer {
        let answered = match request.kind {
            Some(request::Kind::GetFile(wanted)) if wanted.task.is_empty() => {
                get::get(&self.0, wanted, Requester::User).await
            }
            Some(request::Kind::ReadFile(read)) if read.is_saved => {
                get::read(&self.0, read, Requester::User).await
            }
            _ => Err(failed(
                Reason::Unauthorized,
                "permission denied: without root the peer serves only `d7y get`; use sudo",
            )),
        };
        answered.unwrap_or_else(Answer::from)
    }
}

/// The id of `local.group`, if one is set.
pub fn group(config: &Config) -> Result<Option<u32>, ConfigError> {
    let name = &config.local.group;
    if name.is_empty() {
        return Ok(None);
    }
    let id = name.parse().ok().or_else(|| Some(Group::from_name(name).ok()??.gid.as_raw()));
    let problem = || format!("there is no group {name:?}; create it with `groupadd --system {name}`");
    id.map(Some).ok_or_else(|| ConfigError::Faults(vec![Fault::new("local.group", problem())]))
}

/// Opens the socket if a group is set, and publishes the settings for its users.
pub fn listen(config: &Config) -> anyhow::Result<Option<UnixListener>> {
    let Some(group) = group(config)? else { return Ok(None) };
    let socket = &config.local.user_socket;
    // Whatever the umask is. A directory that exists is left as it is.
    if let Some(directory) = socket.parent().filter(|directory| DirBuilder::new().create(directory).is_ok()) {
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    let listener = bind_unix(socket, "local.userSocket")?;
    allow_group(socket, group).with_context(|| {
        format!(
            "cannot give local.group access to {}; put local.userSocket on a file system with ACLs",
            socket.display()
        )
    })?;
    publish(config).with_context(|| format!("cannot write {}", config.local.public_file().display()))?;
    Ok(Some(listener))
}

/// Sets an ACL, because `chown` needs a capability that the peer's unit drops.
fn allow_group(socket: &Path, group: u32) -> std::io::Result<()> {
    // The layout of linux/posix_acl_xattr.h: a version, then tag, permissions and id of each entry.
    const VERSION: u32 = 2;
    const NO_ID: u32 = u32::MAX;
    const READ_WRITE: u16 = 6;
    let [owner, owning_group, named_group, mask, others] = [0x01_u16, 0x04, 0x08, 0x10, 0x20];
    let mut acl = VERSION.to_le_bytes().to_vec();
    for (tag, permissions, id) in [
        (owner, READ_WRITE, NO_ID),
        (owning_group, 0, NO_ID),
        (named_group, READ_WRITE, group),
        (mask, READ_WRITE, NO_ID),
        (others, 0, NO_ID),
    ] {
        acl.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
    }
    Ok(rustix::fs::setxattr(socket, "system.posix_acl_access", &acl, XattrFlags::empty())?)
}

/// None of these keys can hold a secret.
fn publish(config: &Config) -> std::io::Result<()> {
    let Config { local, hub, origin, store, .. } = config;
    let public = json!({
        "local": local,
        "store": {"directory": store.directory, "limit": store.limit},
        "hub": {"endpoint": hub.endpoint, "modelscopeEndpoint": hub.modelscope_endpoint},
        "origin": {"registries": origin.registries, "proxy": origin.proxy, "timeouts": origin.timeouts, "retry": origin.retry},
    });
    durable::replace(&local.public_file(), format!("{public:#}\n").as_bytes(), Readers::All)?;
    fs::set_permissions(local.public_file(), Permissions::from_mode(0o644))
}
