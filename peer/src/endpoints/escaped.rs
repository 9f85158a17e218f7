//! Percent-encodes the characters in a request's URL that curl sends as they are typed and hyper refuses, such as `<`.
//!
//! hyper answers such a request with an empty 400 before a service sees it, so [`escaping`] wraps the connection. `Scanner`
//! follows HTTP/1.1 just far enough to find each request line. Where that is uncertain, it changes no more bytes of the connection.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The bytes of a line that are examined. A `Content-Length` header needs fewer.
const LINE_BYTES: usize = 64;

struct EscapedUrls<S> {
    stream: S,
    scanner: Scanner,
    /// Scanned bytes that the server has not read yet.
    pending: Bytes,
}

#[derive(Default)]
struct Scanner {
    part: RequestPart,
    /// The beginning of the current line, in lower case.
    line: Vec<u8>,
    /// The bytes of the current request's body that have not arrived yet.
    body_bytes: u64,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum RequestPart {
    #[default]
    Method,
    Path,
    Query,
    Headers,
    Body,
    /// After a chunked body, or a request for a tunnel or another protocol.
    Unknown,
}

/// The same connection, with the URLs of its requests escaped.
pub fn escaping<S: AsyncRead + AsyncWrite>(client: S) -> impl AsyncRead + AsyncWrite + Unpin {
    let (requests, responses) = tokio::io::split(client);
    tokio::io::join(EscapedUrls::new(requests), responses)
}

impl<S> EscapedUrls<S> {
    fn new(stream: S) -> Self {
        Self { stream, scanner: Scanner::default(), pending: Bytes::new() }
    }
}

impl Scanner {
    /// Returns the bytes that replace these, or `None` if they stay.
    fn scan(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let (mut escaped, mut copied, mut at) = (Vec::new(), 0, 0);
        while at < bytes.len() {
            match (self.part, bytes[at]) {
                (RequestPart::Unknown, _) => break,
                (RequestPart::Body, _) => {
                    let skipped = self.body_bytes.min((bytes.len() - at) as u64);
                    self.body_bytes -= skipped;
                    self.part = if self.body_bytes == 0 { RequestPart::Method } else { RequestPart::Body };
                    at += skipped as usize;
                    continue;
                }
                (RequestPart::Path, byte @ (b'<' | b'>' | b'`'))
                | (RequestPart::Query, byte @ (b'<' | b'>' | b'"')) => {
                    escaped.extend_from_slice(&bytes[copied..at]);
                    escaped.extend_from_slice(format!("%{byte:02X}").as_bytes());
                    copied = at + 1;
                }
                (_, b'\n') => self.end_line(),
                (RequestPart::Method, b' ') if self.line == b"connect" => self.part = RequestPart::Unknown,
                (RequestPart::Method, b' ') => self.part = RequestPart::Path,
                (RequestPart::Path, b'?') => self.part = RequestPart::Query,
                (_, byte) if self.line.len() < LINE_BYTES => self.line.push(byte.to_ascii_lowercase()),
                _ => {}
            }
            at += 1;
        }
        (copied > 0).then(|| [escaped.as_slice(), &bytes[copied..]].concat())
    }

    fn end_line(&mut self) {
        let line = self.line.as_slice();
        self.part = match (self.part, line.strip_prefix(b"content-length:")) {
            // Empty lines may precede a request.
            (RequestPart::Method, _) => RequestPart::Method,
            (RequestPart::Path | RequestPart::Query, _) => RequestPart::Headers,
            (_, Some(length)) => {
                match str::from_utf8(length).ok().and_then(|length| length.trim().parse().ok()) {
                    Some(length) if line.len() < LINE_BYTES => {
                        self.body_bytes = length;
                        RequestPart::Headers
                    }
                    _ => RequestPart::Unknown,
                }
            }
            _ if line.starts_with(b"transfer-encoding:") || line.starts_with(b"upgrade:") => {
                RequestPart::Unknown
            }
            _ if matches!(line, b"" | b"\r") => RequestPart::Body,
            _ => RequestPart::Headers,
        };
        self.line.clear();
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for EscapedUrls<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.pending.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            let Some(escaped) = this.scanner.scan(&buffer.filled()[start..]) else {
                return Poll::Ready(Ok(()));
            };
            buffer.set_filled(start);
            this.pending = escaped.into();
        }
        let fits = this.pending.len().min(buffer.remaining());
        buffer.put_slice(&this.pending.split_to(fits));
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    /// In the table, `@` is a `<` that gets encoded, and `|` is a line end.
    #[tokio::test]
    async fn only_urls_change_however_the_bytes_arrive() {
        for text in [
            "GET /@?a=@ HTTP/1.1|Referer: /a <||GET /@ HTTP/1.1|||GET /@ HTTP/1.1\n\nGET /@",
            "PUT /@ HTTP/1.1|Content-Length: 6||A /< \nGET /@ HTTP/1.1|X-Content-Length: 9||GET /@",
            "PUT /@ HTTP/1.1|Transfer-Encoding: chunked||5|A /< |0||GET /<",
            &format!("PUT /@ HTTP/1.1|Content-Length: {:0>60}||GET /<", 6),
            "GET /@ HTTP/1.1|UPGRADE: websocket||GET /<",
            "CONNECT a:1 HTTP/1.1||GET /<",
        ] {
            let [sent, expected] =
                ["<", "%3C"].map(|spelling| text.replace('@', spelling).replace('|', "\r\n"));
            for step in [1, 2, 7, 1000] {
                let (mut stream, mut buffer, mut read) =
                    (EscapedUrls::new(sent.as_bytes()), vec![0; step], Vec::new());
                while let count @ 1.. = stream.read(&mut buffer).await.unwrap() {
                    read.extend_from_slice(&buffer[..count]);
                }
                assert_eq!(String::from_utf8(read).unwrap(), expected, "in steps of {step}");
            }
        }
    }
}
