//! This node's peer, as commands find it.

use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use d7y_chassis::config::{self, DaemonArgs};
use d7y_peer_client::{ClientError, LocalClient};
use d7y_proto::local::Reason;
use rustix::fs::{Access, access};
use rustix::io::Errno;

pub const USUAL: &str = "/etc/d7y/peer.yaml";
const GROUP_REMEDY: &str =
    "for `d7y get`, ask root to set local.group in the peer's configuration and to add you to that group";
/// A peer that is being restarted is back by then.
const RESTARTED: Duration = Duration::from_secs(1);
/// Beginnings and ends of connections during one call: a restart of the peer makes two.
const MAX_LINK_CHANGES: usize = 20;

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
    pub fn config(&self) -> anyhow::Result<d7y_peer::Config> {
        if is_forbidden(&self.peer, Access::READ_OK) {
            anyhow::bail!("cannot read {}: permission denied; use sudo", self.peer.display());
        }
        Ok(self.with_socket(load(self.file())?))
    }

    /// As [`Self::config`]. A user who cannot read the usual file gets the settings that the peer publishes for downloads.
    pub fn config_for_downloads(&self) -> anyhow::Result<d7y_peer::Config> {
        if !is_forbidden(&self.peer, Access::READ_OK) {
            return self.config();
        }
        let public = d7y_peer::Config::default().local.public_file();
        let public = Some(public).filter(|public| self.peer == Path::new(USUAL) && public.exists());
        let public = public.with_context(|| {
            format!("cannot read {}: permission denied; use sudo, or {GROUP_REMEDY}", self.peer.display())
        })?;
        Ok(self.with_socket(load(Some(public))?))
    }

    fn with_socket(&self, mut config: d7y_peer::Config) -> d7y_peer::Config {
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

pub fn config_of(text: Option<&str>) -> anyhow::Result<d7y_peer::Config> {
    let Some(text) = text else { return load(None) };
    let file = rustix::fs::memfd_create("peer.yaml", rustix::fs::MemfdFlags::CLOEXEC)?;
    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    std::fs::write(&path, text)?;
    load(Some(path))
}

fn load(file: Option<PathBuf>) -> anyhow::Result<d7y_peer::Config> {
    Ok(config::load(d7y_peer::DAEMON.name, &DaemonArgs { config: file, ..DaemonArgs::default() })?.config)
}

/// A client of the peer at this socket, or the sentence that there is none.
pub async fn connect(socket: &Path) -> Result<LocalClient, String> {
    answers(socket).await.map(|()| LocalClient::new(socket))
}

/// Waits for a peer that restarts. After one wait in vain, the process does not wait again until the peer has answered.
pub async fn answers(socket: &Path) -> Result<(), String> {
    static IS_DOWN: AtomicBool = AtomicBool::new(false);
    let deadline = Instant::now() + RESTARTED;
    while let Err(error) = tokio::net::UnixStream::connect(socket).await {
        if error.kind() == ErrorKind::PermissionDenied {
            return Err(format!(
                "permission denied for the peer's socket {}: use sudo, or {GROUP_REMEDY}",
                socket.display()
            ));
        }
        if Instant::now() >= deadline {
            IS_DOWN.store(true, Ordering::Relaxed);
        }
        // Where there is no socket there was no peer a moment ago either.
        if error.kind() == ErrorKind::NotFound || IS_DOWN.load(Ordering::Relaxed) {
            return Err(format!("no peer answers at {} ({error})", socket.display()));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    IS_DOWN.store(false, Ordering::Relaxed);
    Ok(())
}

/// A call that passes a descriptor. Whatever forwards a socket drops that, which ends the connection, and the call would be made anew for ever.
pub async fn unless_forwarded<T>(
    client: &LocalClient,
    call: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let mut link = client.link();
    let flapping = async {
        for _ in 0..MAX_LINK_CHANGES {
            link.changed().await.map_err(|_| ClientError::Stopped)?;
        }
        let message = "the connection to the peer keeps closing; through a forwarded socket, only `d7y get \
         --transfer-from-peer` and `d7y task export` can transfer files";
        Err(ClientError::Refused { reason: Reason::Unavailable, message: message.into() })
    };
    tokio::select! {
        answer = call => answer,
        flapped = flapping => flapped,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn dead_socket_costs_one_wait_until_the_peer_answers_again() {
        let directory = tempfile::tempdir().unwrap();
        let [dead, live] = ["dead", "live"].map(|name| directory.path().join(name));
        drop(UnixListener::bind(&dead).unwrap());
        let _peer = UnixListener::bind(&live).unwrap();
        assert!(answers(&dead).await.is_err());
        assert!(matches!(answers(&dead).now_or_never(), Some(Err(_))));
        answers(&live).await.unwrap();
        assert_eq!(answers(&dead).now_or_never(), None);
    }
}
