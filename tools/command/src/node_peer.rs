//! Finds the configuration and the socket of this node's peer.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use anyhow::Context;
use d7y_chassis::config::{self, DaemonArgs};
use d7y_sources::node_peer::GROUP_REMEDY;
pub use d7y_sources::node_peer::{answers, connect, message, unless_forwarded};
use rustix::fs::{Access, access};
use rustix::io::Errno;

pub const USUAL: &str = "/etc/d7y/peer.yaml";

#[derive(clap::Args, Debug, Clone)]
pub struct NodePeer {
    /// The peer's configuration file, from which its socket path is read
    #[arg(long, global = true, value_name = "PATH", default_value = USUAL)]
    peer: PathBuf,
    /// In place of the one that the file names.
    #[arg(skip)]
    pub socket: Option<PathBuf>,
}

impl NodePeer {
    /// Defaults where the usual file is not there.
    pub fn config(&self) -> anyhow::Result<d7y_peer_config::Config> {
        if is_forbidden(&self.peer, Access::READ_OK) {
            anyhow::bail!("cannot read {}: permission denied; use sudo", self.peer.display());
        }
        Ok(self.with_socket(load(self.file())?))
    }

    /// As [`Self::config`]. A user who cannot read the usual file gets the settings that the peer publishes for downloads.
    pub fn config_for_downloads(&self) -> anyhow::Result<d7y_peer_config::Config> {
        if !is_forbidden(&self.peer, Access::READ_OK) {
            return self.config();
        }
        let public = d7y_peer_config::Config::default().local.public_file();
        let public = Some(public).filter(|public| self.peer == Path::new(USUAL) && public.exists());
        let public = public.with_context(|| {
            format!("cannot read {}: permission denied; use sudo, or {GROUP_REMEDY}", self.peer.display())
        })?;
        Ok(self.with_socket(load(Some(public))?))
    }

    fn with_socket(&self, mut config: d7y_peer_config::Config) -> d7y_peer_config::Config {
        let local = &mut config.local;
        if let Some(socket) = &self.socket {
            local.socket.clone_from(socket);
        } else if !local.group.is_empty() && is_forbidden(&local.socket, Access::WRITE_OK) {
            local.socket.clone_from(&local.user_socket);
        }
        config
    }

    /// For [`config_of`], later.
    pub fn text(&self) -> std::io::Result<Option<String>> {
        self.file().map(std::fs::read_to_string).transpose()
    }

    fn file(&self) -> Option<PathBuf> {
        Some(self.peer.clone()).filter(|file| file != Path::new(USUAL) || file.exists())
    }
}

fn is_forbidden(path: &Path, wanted: Access) -> bool {
    access(path, wanted) == Err(Errno::ACCESS)
}

pub fn config_of(text: Option<&str>) -> anyhow::Result<d7y_peer_config::Config> {
    let Some(text) = text else { return load(None) };
    let file = rustix::fs::memfd_create("peer.yaml", rustix::fs::MemfdFlags::CLOEXEC)?;
    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    std::fs::write(&path, text)?;
    load(Some(path))
}

fn load(file: Option<PathBuf>) -> anyhow::Result<d7y_peer_config::Config> {
    Ok(config::load(d7y_peer_config::DAEMON.name, &DaemonArgs { config: file, ..DaemonArgs::default() })?
        .config)
}
