//! Finds out whether a peer's mirror answers at an address.

use std::io;
use std::net::ToSocketAddrs;
use std::time::Duration;

use d7y_chassis::http_client::Request;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// For the connection, and again for the response. The mirror sends that without contacting a registry.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listener {
    Mirror,
    /// The connection is refused, so clients go on to the registry at once.
    None,
    /// Another program, or no response. containerd waits for a silent mirror until the pull fails.
    Other,
}

/// Blocks.
pub fn probe(at: &str) -> Listener {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(is_mirror(at))) {
        Ok(true) => Listener::Mirror,
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Listener::None,
        Ok(false) | Err(_) => Listener::Other,
    }
}

async fn is_mirror(at: &str) -> io::Result<bool> {
    // A host without a port has HTTP's. A name that does not resolve fails as quickly as a closed port.
    let addresses = at.to_socket_addrs().or_else(|_| format!("{at}:80").to_socket_addrs());
    let addresses: Vec<_> = addresses.map_err(|_| io::ErrorKind::ConnectionRefused)?.collect();
    let stream = timeout(TIMEOUT, TcpStream::connect(addresses.as_slice())).await??;
    let response = timeout(TIMEOUT, Request::get("/v2/").send(stream, at)).await??;
    Ok(response.header("www-authenticate") == Some("Basic realm=\"d7y\""))
}
