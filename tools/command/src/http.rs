//! One small request to a daemon's port.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
pub use d7y_chassis::http_client::Request;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(5);
/// Longer than the manager takes for a request: who gives a change up does not know whether it is made.
const PATIENCE_OF_A_CHANGE: Duration = Duration::from_secs(35);
/// Larger answers are cut: a daemon's status is some kilobytes.
const MAX_ANSWER_BYTES: usize = 8 << 20;

pub struct Answer {
    pub status: u16,
    pub body: String,
    /// The header `X-Incomplete`, in which the manager says why a list may be wrong or lack rows.
    pub incomplete: Option<String>,
}

pub async fn get(address: SocketAddr, path: &str) -> Result<Answer> {
    send(address, &Request::get(path)).await
}

pub async fn send(address: SocketAddr, request: &Request<'_>) -> Result<Answer> {
    send_over(async { Ok(TcpStream::connect(address).await?) }, &address.to_string(), request).await
}

/// The same by a connection of the caller's, to a host of that name.
pub async fn send_over<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    connecting: impl Future<Output = Result<S>>,
    host: &str,
    request: &Request<'_>,
) -> Result<Answer> {
    let exchange = async {
        let stream = connecting.await?;
        let (mut response, mut body) = (request.send(stream, host).await?, Vec::new());
        while body.len() < MAX_ANSWER_BYTES && response.read_part(&mut body).await? {}
        anyhow::Ok(Answer {
            status: response.status(),
            body: String::from_utf8_lossy(&body).into_owned(),
            incomplete: response.header("x-incomplete").map(str::to_owned),
        })
    };
    let patience = if request.method == "GET" { PATIENCE } else { PATIENCE_OF_A_CHANGE };
    timeout(patience, exchange).await.with_context(|| format!("no answer within {patience:?}"))?
}

/// A wildcard is an address to listen on, not to ask.
pub fn reachable(address: SocketAddr) -> SocketAddr {
    match address.ip().is_unspecified() {
        true => SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), address.port()),
        false => address,
    }
}
