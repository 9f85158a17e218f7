//! The server's side of an HTTP/1.1 connection, for requests without a body.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::os::fd::AsFd;
use std::time::Duration;

use http::StatusCode;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

pub struct Connection(BufReader<TcpStream>);

pub struct Request {
    pub method: String,
    pub path: String,
    pub query: String,
    /// The value of the `Range` header.
    pub range: Option<String>,
}

impl Connection {
    pub fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true).map(|()| Self(BufReader::new(stream)))
    }

    /// Returns `None` when the client has closed the connection.
    pub fn next_request(&mut self) -> Option<Request> {
        let mut lines = (&mut self.0).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let first = lines.next()?;
        let range =
            lines.filter_map(|line| Some(line.to_lowercase().strip_prefix("range:")?.trim().to_owned()));
        let range = range.last();
        let mut words = first.split(' ');
        let (method, target) = (words.next()?.to_owned(), words.next()?);
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        Some(Request { method, path: path.to_owned(), query: query.to_owned(), range })
    }

    /// Each of the `headers` ends with CRLF.
    pub fn send_head(&self, status: u16, headers: &str, length: u64) -> io::Result<()> {
        let status = StatusCode::from_u16(status).map_err(io::Error::other)?;
        self.send(format!("HTTP/1.1 {status}\r\n{headers}Content-Length: {length}\r\n\r\n").as_bytes())
    }

    pub fn send(&self, bytes: &[u8]) -> io::Result<()> {
        self.0.get_ref().write_all(bytes)
    }

    /// Fails as soon as the client closes the connection, so that an abandoned request does not count as open.
    pub fn pause(&self, time: Duration) -> io::Result<()> {
        let mut socket = [PollFd::new(self.0.get_ref().as_fd(), PollFlags::POLLIN)];
        match poll(&mut socket, PollTimeout::try_from(time).unwrap_or(PollTimeout::MAX)) {
            Ok(0) | Err(nix::Error::EINTR) => Ok(()),
            _ => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}

impl Request {
    /// The one range that it asks for, of a blob of this size. An empty one cannot be satisfied (RFC 9110, section 14.1.2).
    pub fn range_of(&self, size: u64) -> Option<Range<u64>> {
        match self.range.as_ref()?.strip_prefix("bytes=")?.split_once('-')? {
            ("", length) => Some(size.saturating_sub(length.parse().ok()?)..size),
            (first, "") => Some(first.parse().ok()?..size),
            (first, last) => Some(first.parse().ok()?..size.min(last.parse::<u64>().ok()?.saturating_add(1))),
        }
    }
}
