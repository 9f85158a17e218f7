//! Finds out whether a peer's mirror answers at an address.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// For the connection, and again for the response. The mirror sends that without contacting a registry.
const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_RESPONSE_BYTES: u64 = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listener {
    Mirror,
    /// The connection is refused, so clients go on to the registry at once.
    None,
    /// Another program, or no response. containerd waits for a silent mirror until the pull fails.
    Other,
}

pub fn probe(at: &str) -> Listener {
    match request(at) {
        Ok(response) if response.contains("Basic realm=\"d7y\"") => Listener::Mirror,
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Listener::None,
        Ok(_) | Err(_) => Listener::Other,
    }
}

fn request(at: &str) -> io::Result<String> {
    // A host without a port has HTTP's. A name that does not resolve fails as quickly as a closed port.
    let addresses = at.to_socket_addrs().or_else(|_| format!("{at}:80").to_socket_addrs());
    let mut connected = Err(io::ErrorKind::ConnectionRefused.into());
    for address in addresses.into_iter().flatten() {
        connected = connected.or_else(|_: io::Error| TcpStream::connect_timeout(&address, TIMEOUT));
    }
    let mut stream = connected?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET /v2/ HTTP/1.0\r\nHost: {at}\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_string(&mut response)?;
    Ok(response)
}
