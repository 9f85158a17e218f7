use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use std::time::Duration;

use rustix::net::sockopt::set_ipv6_v6only;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener};

/// Pause after accept failed, which is for want of descriptors or memory.
pub(crate) const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Connections that wait to be accepted; the kernel caps it at `net.core.somaxconn`. Beyond it the kernel drops connection
/// requests, and clients retry after pauses that grow to many seconds. Tokio's default of 128 is less than one burst of nodes or logins.
const BACKLOG: u32 = 4096;

/// A socket that could not be opened; the message names the key to change.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error("cannot listen on {address} (configuration key {key}): {}", advice(.source))]
    Tcp { address: SocketAddr, key: &'static str, source: io::Error },
    #[error("cannot listen on {} (configuration key {key}): {}", path.display(), advice(.source))]
    Unix { path: PathBuf, key: &'static str, source: io::Error },
    #[error(
        "cannot listen on {} (configuration key {key}): the daemon is already running on this socket; stop it or set another path",
        path.display()
    )]
    Alive { path: PathBuf, key: &'static str },
    #[error(
        "cannot listen on {} (configuration key {key}): the path exists and is not a socket; remove it or set another path",
        path.display()
    )]
    NotASocket { path: PathBuf, key: &'static str },
}

/// Opens a TCP listener. `key` is the configuration key that holds the address; port 0 takes a free one.
///
/// `[::]` accepts IPv4 too, also where the kernel has no IPv6. `0.0.0.0` means `[::]` on a host that has only IPv6.
pub async fn bind(address: SocketAddr, key: &'static str) -> Result<TcpListener, BindError> {
    let listening = bind_tcp(address).and_then(|socket| socket.listen(BACKLOG));
    listening.map_err(|source| BindError::Tcp { address, key, source })
}

/// Opens a non-blocking UDP socket. `[::]` sends and receives IPv4 too.
pub fn bind_udp(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
    if address.is_ipv6() {
        set_ipv6_v6only(&socket, false)?;
    }
    rustix::net::bind(&socket, &address)?;
    Ok(socket.into())
}

/// Returns the address to listen on for a daemon that tells others to connect to `advertised`: `0.0.0.0` becomes `[::]` if that is an
/// IPv6 address.
pub fn covering(listen: SocketAddr, advertised: Option<SocketAddr>) -> SocketAddr {
    match listen.ip() == Ipv4Addr::UNSPECIFIED && advertised.is_some_and(|to| canonical(to).is_ipv6()) {
        true => (Ipv6Addr::UNSPECIFIED, listen.port()).into(),
        false => listen,
    }
}

/// A socket on `[::]` shows an IPv4 client as `::ffff:192.0.2.1`. Limits, logs and comparisons need the IPv4 address.
pub fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

pub(crate) fn bind_tcp(mut address: SocketAddr) -> io::Result<TcpSocket> {
    if address.ip() == Ipv4Addr::UNSPECIFIED && has_only_ipv6() {
        address.set_ip(Ipv6Addr::UNSPECIFIED.into());
    } else if address.ip() == Ipv6Addr::UNSPECIFIED && lacks_ipv6() {
        address.set_ip(Ipv4Addr::UNSPECIFIED.into());
    }
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.is_ipv6() {
        // The default is the host's `net.ipv6.bindv6only`.
        set_ipv6_v6only(&socket, false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Returns true if the host has no IPv4 route, and an IPv6 address of global scope.
fn has_only_ipv6() -> bool {
    let table = |name| std::fs::read_to_string(format!("/proc/thread-self/net/{name}"));
    let is_global = |line: &str| line.split_whitespace().nth(3) == Some("00");
    // The first line of the routing table is its heading.
    table("route").is_ok_and(|routes| routes.lines().count() <= 1)
        && table("if_inet6").is_ok_and(|addresses| addresses.lines().any(is_global))
}

/// Returns true if the kernel was built or started without IPv6.
fn lacks_ipv6() -> bool {
    let socket = socket_with(AddressFamily::INET6, SocketType::STREAM, SocketFlags::CLOEXEC, None);
    matches!(socket, Err(rustix::io::Errno::AFNOSUPPORT))
}

/// The next connection; want of descriptors or memory is waited out.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    let mut has_warned = false;
    loop {
        match listener.accept().await {
            Ok((stream, from)) => return (stream, canonical(from)),
            Err(error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%error, "cannot accept a connection");
                }
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Opens a Unix socket that only its owner may use (mode 0600), creating the directory it lies in. A socket
/// file that a dead process left behind is replaced; one that answers is refused. Needs a tokio runtime.
pub fn bind_unix(path: &Path, key: &'static str) -> Result<UnixListener, BindError> {
    let failed = |source| BindError::Unix { path: path.to_owned(), key, source };
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory).map_err(failed)?;
    }
    let listener = match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            remove_stale(path, key)?;
            UnixListener::bind(path).map_err(failed)?
        }
        bound => bound.map_err(failed)?,
    };
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).map_err(failed)?;
    Ok(listener)
}

fn remove_stale(path: &Path, key: &'static str) -> Result<(), BindError> {
    let failed = |source| BindError::Unix { path: path.to_owned(), key, source };
    if !std::fs::symlink_metadata(path).map_err(failed)?.file_type().is_socket() {
        return Err(BindError::NotASocket { path: path.to_owned(), key });
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            std::fs::remove_file(path).map_err(failed)
        }
        Err(source) => Err(failed(source)),
        Ok(_) => Err(BindError::Alive { path: path.to_owned(), key }),
    }
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "the address is in use; stop the process that uses it or set another address"
        }
        io::ErrorKind::AddrNotAvailable => {
            "this host has no such address; set one of its addresses, or 0.0.0.0 or [::]"
        }
        io::ErrorKind::PermissionDenied => "not permitted; run as root, or set another address or path",
        io::ErrorKind::ReadOnlyFilesystem => "its file system is read-only; set another path",
        io::ErrorKind::NotADirectory => "a part of the path is not a directory; set another path",
        io::ErrorKind::InvalidInput => "the path is too long for a socket (107 bytes); set a shorter one",
        _ => "the operating system reported an error",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_taken_port_names_address_key_and_remedy() {
        let first = bind("127.0.0.1:0".parse().unwrap(), "server.listen").await.unwrap();
        let address = first.local_addr().unwrap();
        let message = bind(address, "server.listen").await.unwrap_err().to_string();
        for part in [address.to_string().as_str(), "server.listen", "address is in use", "set another"] {
            assert!(message.contains(part), "{message:?} lacks {part:?}");
        }
    }

    #[tokio::test]
    async fn ipv6_wildcard_shows_ipv4_clients_as_ipv4() {
        let listener = bind("[::]:0".parse().unwrap(), "server.listen").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
        assert_eq!(accept(&listener).await.1, client.local_addr().unwrap());
    }

    #[test]
    fn ipv4_wildcard_covers_an_advertised_ipv6_address() {
        for (listen, advertised, expected) in [
            ("0.0.0.0:1", "[2001:db8::1]:2", "[::]:1"),
            ("0.0.0.0:1", "192.0.2.1:2", "0.0.0.0:1"),
            ("0.0.0.0:1", "[::ffff:192.0.2.1]:2", "0.0.0.0:1"),
            ("0.0.0.0:1", "node.example:2", "0.0.0.0:1"),
            ("192.0.2.1:1", "[2001:db8::1]:2", "192.0.2.1:1"),
        ] {
            assert_eq!(covering(listen.parse().unwrap(), advertised.parse().ok()).to_string(), expected);
        }
    }

    #[tokio::test]
    async fn a_burst_of_connections_waits_in_the_backlog() {
        let listener = bind("127.0.0.1:0".parse().unwrap(), "server.listen").await.unwrap();
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        // Nothing is accepted, so a connection beyond the backlog would never be established.
        for number in 0..allowed.trim().parse::<u32>().unwrap().min(1000) {
            let connecting = TcpStream::connect(listener.local_addr().unwrap());
            let connected = tokio::time::timeout(Duration::from_secs(20), connecting).await;
            connected.unwrap_or_else(|_| panic!("the backlog holds only {number} connections")).unwrap();
        }
    }

    #[tokio::test]
    async fn unix_sockets_replace_the_dead_and_respect_the_living() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("run/d7y.sock");
        let living = bind_unix(&path, "socket").unwrap();
        assert!(matches!(bind_unix(&path, "socket"), Err(BindError::Alive { .. })));
        drop(living);
        assert!(path.exists(), "the dead socket's file is still there");
        let replaced = bind_unix(&path, "socket").unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        drop(replaced);
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "precious").unwrap();
        assert!(matches!(bind_unix(&path, "socket"), Err(BindError::NotASocket { .. })));
        assert_eq!(std::fs::read(&path).unwrap(), b"precious");
    }
}
