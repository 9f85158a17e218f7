//! One small request to a daemon's port.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(5);
/// Longer than the manager takes for a request: who gives a change up does not know whether it is made.
const PATIENCE_OF_A_CHANGE: Duration = Duration::from_secs(35);
/// Larger answers are cut: a daemon's status is some kilobytes.
const MAX_ANSWER_BYTES: u64 = 8 << 20;

pub struct Answer {
    pub status: u16,
    pub body: String,
}

/// What is asked of a daemon.
pub struct Request<'a> {
    pub method: &'a str,
    pub path: &'a str,
    /// Names and values.
    pub headers: &'a [(&'a str, &'a str)],
    /// A body in JSON.
    pub json: Option<&'a str>,
}

pub async fn get(address: SocketAddr, path: &str) -> Result<Answer> {
    send(address, &Request { method: "GET", path, headers: &[], json: None }).await
}

pub async fn send(address: SocketAddr, request: &Request<'_>) -> Result<Answer> {
    send_over(async { Ok(TcpStream::connect(address).await?) }, &address.to_string(), request).await
}

/// The same by a connection of the caller's, to a host of that name.
pub async fn send_over<S: AsyncRead + AsyncWrite + Unpin>(
    connecting: impl Future<Output = Result<S>>,
    host: &str,
    request: &Request<'_>,
) -> Result<Answer> {
    let exchange = async {
        let mut stream = connecting.await?;
        stream.write_all(text(host, request).as_bytes()).await?;
        stream.flush().await?;
        let mut answer = Vec::new();
        stream.take(MAX_ANSWER_BYTES).read_to_end(&mut answer).await?;
        anyhow::Ok(answer)
    };
    let patience = if request.method == "GET" { PATIENCE } else { PATIENCE_OF_A_CHANGE };
    let answer =
        timeout(patience, exchange).await.with_context(|| format!("no answer within {patience:?}"))??;
    parse(&String::from_utf8_lossy(&answer)).context("the response is not HTTP")
}

/// HTTP/1.0: the answer's body ends with the connection, no chunks.
fn text(host: &str, request: &Request<'_>) -> String {
    let Request { method, path, headers, json } = request;
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let body = json.unwrap_or_default();
    let content = match json {
        Some(body) => format!("Content-Type: application/json\r\nContent-Length: {}\r\n", body.len()),
        None => String::new(),
    };
    format!("{method} {path} HTTP/1.0\r\nHost: {host}\r\n{headers}{content}\r\n{body}")
}

fn parse(answer: &str) -> Option<Answer> {
    let (head, body) = answer.split_once("\r\n\r\n")?;
    let status = head.strip_prefix("HTTP/1.")?.split(' ').nth(1)?.parse().ok()?;
    Some(Answer { status, body: body.to_owned() })
}

/// A wildcard is an address to listen on, not to ask.
pub fn reachable(address: SocketAddr) -> SocketAddr {
    match address.ip().is_unspecified() {
        true => SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), address.port()),
        false => address,
    }
}
