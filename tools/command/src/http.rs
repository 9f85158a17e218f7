//! One small request to a daemon's port.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
pub use d7y_chassis::http_client::Request;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than the manager takes for a request: who gives a change up does not know whether it is made.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(35);
/// A larger response is an error. A job has a row for each layer on each peer, so it can have tens of megabytes.
const MAX_ANSWER_BYTES: usize = 64 << 20;

pub struct Answer {
    pub status: u16,
    pub body: String,
    /// The header `X-Incomplete`, in which the manager says why a list may be wrong or lack rows.
    pub incomplete: Option<String>,
}

pub async fn get(address: SocketAddr, path: &str) -> Result<Answer> {
    let connecting = async { Ok(TcpStream::connect(address).await?) };
    send_over(connecting, &address.to_string(), &Request::get(path)).await
}

/// Sends a request by a connection of the caller's, to a host of that name.
pub async fn send_over<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    connecting: impl Future<Output = Result<S>>,
    host: &str,
    request: &Request<'_>,
) -> Result<Answer> {
    let exchange = async {
        let stream = connecting.await?;
        let (mut response, mut body) = (request.send(stream, host).await?, Vec::new());
        while response.read_part(&mut body).await? {
            ensure!(
                body.len() <= MAX_ANSWER_BYTES,
                "its response is larger than {} MiB",
                MAX_ANSWER_BYTES >> 20
            );
        }
        anyhow::Ok(Answer {
            status: response.status(),
            body: String::from_utf8_lossy(&body).into_owned(),
            incomplete: response.header("x-incomplete").map(str::to_owned),
        })
    };
    let time_limit = if request.method == "GET" { TIMEOUT } else { CHANGE_TIMEOUT };
    timeout(time_limit, exchange).await.with_context(|| format!("no answer within {time_limit:?}"))?
}

/// A wildcard is an address to listen on, not to ask.
pub fn reachable(address: SocketAddr) -> SocketAddr {
    match address.ip().is_unspecified() {
        true => SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), address.port()),
        false => address,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// The length of the body that the client returns for one of this length.
    async fn received(bytes: usize) -> Result<usize> {
        let (client, mut server) = tokio::io::duplex(1 << 20);
        tokio::spawn(async move {
            server.read_exact(&mut [0]).await?;
            server
                .write_all(format!("HTTP/1.1 200 OK\r\nContent-Length: {bytes}\r\n\r\n").as_bytes())
                .await?;
            server.write_all(&vec![b' '; bytes]).await
        });
        let request = Request { method: "POST", ..Request::get("/") };
        Ok(send_over(async { Ok(client) }, "d7y.example", &request).await?.body.len())
    }

    #[tokio::test]
    async fn large_response_is_whole_or_an_error() {
        assert_eq!(received(MAX_ANSWER_BYTES).await.unwrap(), MAX_ANSWER_BYTES);
        let error = received(MAX_ANSWER_BYTES + 1).await.unwrap_err();
        assert_eq!(error.to_string(), "its response is larger than 64 MiB");
    }
}
