//! The round-trip time to another peer's port.

use std::time::Duration;

use nix::sys::socket::getsockopt;
use nix::{getsockopt_impl, libc, sockopt_impl};
use tokio::net::TcpStream;

/// Queueing only adds to a round trip, so the shortest of a few is close to the path's own.
const SAMPLES: usize = 4;
const SAMPLE_GAP: Duration = Duration::from_millis(10);
/// Below the first retransmission of a SYN, after which the kernel takes no sample.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);
/// The position of `tcpi_rtt`, in microseconds, among the 32-bit words of Linux's `struct tcp_info`.
const RTT_WORD: usize = 17;

sockopt_impl!(TcpInfo, GetOnly, libc::IPPROTO_TCP, libc::TCP_INFO, [u32; RTT_WORD + 1]);

/// The shortest of a few TCP handshakes with `address`, or `None` if it does not answer.
///
/// The kernel times them, so a busy process at either end adds nothing.
pub async fn round_trip(address: &str) -> Option<Duration> {
    let mut shortest = handshake(address).await?;
    for _ in 1..SAMPLES {
        tokio::time::sleep(SAMPLE_GAP).await;
        shortest = handshake(address).await.map_or(shortest, |sample| sample.min(shortest));
    }
    Some(shortest)
}

async fn handshake(address: &str) -> Option<Duration> {
    let socket = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.ok()?.ok()?;
    let micros = getsockopt(&socket, TcpInfo).ok()?[RTT_WORD];
    (micros > 0).then(|| Duration::from_micros(micros.into()))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn a_listener_is_measured_without_accepting_and_a_closed_port_is_not() -> std::io::Result<()> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, 1], 0).into())?;
        let address = socket.local_addr()?.to_string();
        assert_eq!(round_trip(&address).await, None);
        let _listener = socket.listen(16)?;
        assert!(round_trip(&address).await.is_some());
        Ok(())
    }
}
