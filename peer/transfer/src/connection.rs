//! Socket options and the exchange of hellos, for both ends of a connection.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nix::sys::socket::setsockopt;
use nix::{libc, setsockopt_impl, sockopt_impl};
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::codec::{
    Header, Kind, MAX_REQUEST_BYTES, PROTOCOL_VERSION, TICKETS, WireError, frame, read_frame,
};

/// The unsent bytes that a server's socket holds, and that a demand has to wait behind. Bytes in flight do not count, so the
/// kernel can grow the send buffer to fill any link.
const UNSENT_BYTES: u32 = 128 << 10;
/// A host that vanished without a word is noticed after this long and [`PROBES`] probes.
const PROBE_AFTER: Duration = Duration::from_secs(10);
const PROBE_EVERY: Duration = Duration::from_secs(5);
const PROBES: u32 = 3;
/// Requests are small and servers read them at once: one that is not acknowledged for this long never will be.
const UNACKNOWLEDGED_MS: u32 = 20_000;
/// A client's receive window may grow to this at once. Linux can otherwise keep it at 100 KB for seconds, if the round trip becomes much
/// longer after the handshake. That happens when a seed's read of the origin fills the queue of its link.
const FIRST_WINDOW_BYTES: usize = 2 << 20;

/// Chunks go out as they are ready, and silence is told from death.
pub(crate) fn prepare(socket: &TcpStream) -> std::io::Result<()> {
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, PROBE_AFTER)?;
    sockopt::set_tcp_keepintvl(socket, PROBE_EVERY)?;
    sockopt::set_tcp_keepcnt(socket, PROBES)?;
    Ok(())
}

/// A connection whose first request has not come: then it is known what it is for.
pub(crate) struct Undecided(OwnedFd);

impl Undecided {
    pub fn new(socket: &TcpStream) -> std::io::Result<Self> {
        prepare(socket)?;
        Ok(Self(socket.as_fd().try_clone_to_owned()?))
    }

    /// Limits the unsent bytes, so that an urgent read does not queue behind them. A connection that opens a task needs all of its
    /// data, so it keeps the kernel's default buffer.
    pub fn for_readers(self) -> std::io::Result<()> {
        socket2::SockRef::from(&self.0).set_tcp_notsent_lowat(UNSENT_BYTES)
    }
}

pub(crate) fn prepare_client(socket: &TcpStream) -> std::io::Result<()> {
    prepare(socket)?;
    // A low-water mark makes the kernel grow the buffer. Unlike SO_RCVBUF, it needs no privilege and leaves autotuning on.
    if setsockopt(socket, ReceiveLowWater, &FIRST_WINDOW_BYTES).is_ok() {
        setsockopt(socket, ReceiveLowWater, &1)?;
    }
    Ok(sockopt::set_tcp_user_timeout(socket, UNACKNOWLEDGED_MS)?)
}

sockopt_impl!(ReceiveLowWater, SetOnly, libc::SOL_SOCKET, libc::SO_RCVLOWAT, usize);

pub(crate) async fn send_hello(
    output: &mut (impl AsyncWrite + Unpin),
    me: &str,
    asks_for_tickets: bool,
    connection_number: u32,
) -> Result<(), WireError> {
    let stream = (connection_number << 1) | if asks_for_tickets { TICKETS } else { 0 };
    let header = Header::new(Kind::Hello, stream, PROTOCOL_VERSION, me.len());
    send(output, &frame(header, me.as_bytes())).await
}

/// All of it is on its way when this returns.
pub(crate) async fn send(output: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<(), WireError> {
    output.write_all(bytes).await?;
    Ok(output.flush().await?)
}

/// The other side's word on itself.
pub(crate) struct Hello {
    peer_id: Bytes,
    version: u32,
    pub asks_for_tickets: bool,
    /// The server's number for the connection, if others may join it.
    pub connection_number: Option<u32>,
}

pub(crate) async fn read_hello(input: &mut (impl AsyncRead + Unpin)) -> Result<Hello, WireError> {
    let (header, peer_id) = read_frame(input, MAX_REQUEST_BYTES).await?;
    match header.kind {
        Kind::Hello => Ok(Hello::new(header, peer_id)),
        _ => Err(WireError::Protocol("the first message is not a handshake")),
    }
}

impl Hello {
    pub fn new(header: Header, peer_id: Bytes) -> Self {
        let connection_number = Some(header.stream >> 1).filter(|number| *number > 0);
        let asks_for_tickets = header.stream & TICKETS != 0;
        Self { peer_id, version: header.number, asks_for_tickets, connection_number }
    }

    /// The peer's id.
    pub fn name(&self) -> Arc<str> {
        String::from_utf8_lossy(&self.peer_id).into()
    }

    pub fn check_name(&self, certified: Option<&str>) -> Result<(), WireError> {
        match certified.is_none_or(|name| name.as_bytes() == self.peer_id) {
            true => Ok(()),
            false => Err(WireError::Protocol("a peer id that is not the one in the certificate")),
        }
    }

    pub fn check_version(&self) -> Result<(), WireError> {
        if self.version == PROTOCOL_VERSION { Ok(()) } else { Err(WireError::Version(self.version)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_has_a_large_window_and_still_reads_single_bytes() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        prepare_client(&client).unwrap();
        assert!(sockopt::socket_recv_buffer_size(&client).unwrap() >= FIRST_WINDOW_BYTES);
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_u8(7).await.unwrap();
        assert_eq!(tokio::io::AsyncReadExt::read_u8(&mut client).await.unwrap(), 7);
    }
}
