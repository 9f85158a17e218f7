//! The snapshotter's two Unix sockets: taken from `d7y-snapshotter.socket` when systemd passes them, and bound otherwise.
//!
//! With the socket unit, containerd and the kubelet wait for a snapshotter that is starting. Without it containerd forgets the
//! lazy images and the kubelet exits.

use std::os::fd::OwnedFd;
use std::os::unix::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};
use d7y_chassis::listen;
use tokio::net::UnixListener;

use crate::config::Config;

/// Descriptors from systemd, each with its name.
pub type Inherited = Vec<(String, OwnedFd)>;

pub struct Sockets {
    pub snapshots: UnixListener,
    /// None if `containerd.socket` is not set.
    pub images: Option<UnixListener>,
}

impl Sockets {
    /// Removes the listeners that it uses from `inherited`, which also holds the FUSE descriptor.
    pub fn open(config: &Config, inherited: &mut Inherited) -> Result<Self> {
        let snapshots = open(&config.socket, "socket", inherited)?;
        let images = config.containerd.socket.as_ref();
        let images = images.map(|_| open(&config.image_service(), "imageService", inherited)).transpose()?;
        Ok(Self { snapshots, images })
    }
}

fn open(path: &Path, key: &'static str, inherited: &mut Inherited) -> Result<UnixListener> {
    let listens_there =
        |descriptor: &OwnedFd| address(descriptor).is_some_and(|address| address.as_pathname() == Some(path));
    let Some(position) = inherited.iter().position(|(_, descriptor)| listens_there(descriptor)) else {
        return Ok(listen::bind_unix(path, key)?);
    };
    let listener = std::os::unix::net::UnixListener::from(inherited.remove(position).1);
    let listener = listener.set_nonblocking(true).and_then(|()| UnixListener::from_std(listener));
    listener.with_context(|| format!("cannot use the socket {} that systemd passed", path.display()))
}

/// None for a descriptor that is not a Unix socket.
fn address(descriptor: &OwnedFd) -> Option<SocketAddr> {
    std::os::unix::net::UnixListener::from(descriptor.try_clone().ok()?).local_addr().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_inherited_socket_keeps_its_waiting_clients() {
        let directory = tempfile::tempdir().unwrap();
        let config = Config { socket: directory.path().join("snapshotter.sock"), ..Config::default() };
        let passed = std::os::unix::net::UnixListener::bind(&config.socket).unwrap();
        let _early = std::os::unix::net::UnixStream::connect(&config.socket).unwrap();
        let other = std::fs::File::open("/dev/null").unwrap();
        let mut inherited = vec![("fuse".to_owned(), other.into()), ("socket".to_owned(), passed.into())];
        let sockets = Sockets::open(&config, &mut inherited).unwrap();
        sockets.snapshots.accept().await.unwrap();
        assert!(sockets.images.is_some() && config.image_service().exists());
        assert_eq!(inherited.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), ["fuse"]);
    }
}
