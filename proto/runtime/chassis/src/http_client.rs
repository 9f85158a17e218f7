//! One HTTP/1.1 request on a connection that the caller has opened. The caller also sets the deadline.

use std::error::Error;
use std::io;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::task::AbortOnDropHandle;

/// The limit for a response's head. Proxies add some kilobytes of cookies at most.
const MAX_HEAD_BYTES: usize = 64 << 10;

#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub method: &'a str,
    pub path: &'a str,
    /// Names and values. They replace the default headers.
    pub headers: &'a [(&'a str, &'a str)],
    /// A body in JSON.
    pub json: Option<&'a str>,
}

/// A response whose body is read part by part. Dropping it closes the connection.
pub struct Response {
    inner: http::Response<Incoming>,
    _connection: AbortOnDropHandle<hyper::Result<()>>,
}

impl<'a> Request<'a> {
    pub const fn get(path: &'a str) -> Self {
        Self { method: "GET", path, headers: &[], json: None }
    }

    /// Returns when the response's head has arrived. `host` is the value of the header `Host`.
    pub async fn send<S>(&self, stream: S, host: &str) -> io::Result<Response>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let request = self.build(host).map_err(|error| {
            io::Error::other(format!("the request's address or token has an invalid character ({error})"))
        })?;
        let options = http1::Builder::new().title_case_headers(true).max_buf_size(MAX_HEAD_BYTES).clone();
        let handshake = options.handshake::<_, String>(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.map_err(explained)?;
        let connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let inner = sender.send_request(request).await.map_err(explained)?;
        Ok(Response { inner, _connection: connection })
    }

    fn build(&self, host: &str) -> http::Result<http::Request<String>> {
        let body = self.json.unwrap_or_default();
        let length = body.len().to_string();
        let mut defaults = vec![("Host", host), ("Connection", "close"), ("User-Agent", "d7y")];
        // Some load balancers refuse a POST without a length, even if it has no body.
        defaults.extend((self.method != "GET").then_some(("Content-Length", length.as_str())));
        defaults.extend(self.json.map(|_| ("Content-Type", "application/json")));
        defaults.retain(|(name, _)| !self.headers.iter().any(|(own, _)| own.eq_ignore_ascii_case(name)));
        let mut request = http::Request::builder().method(self.method).uri(self.path);
        for (name, value) in defaults.into_iter().chain(self.headers.iter().copied()) {
            request = request.header(name, value.as_bytes());
        }
        request.body(body.to_owned())
    }
}

impl Response {
    pub fn status(&self) -> u16 {
        self.inner.status().as_u16()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.inner.headers().get(name)?.to_str().ok()
    }

    /// Appends the next part of the body to `bytes`. Returns false at the body's end.
    pub async fn read_part(&mut self, bytes: &mut Vec<u8>) -> io::Result<bool> {
        let Some(frame) = self.inner.body_mut().frame().await else { return Ok(false) };
        bytes.extend_from_slice(&frame.map_err(explained)?.into_data().unwrap_or_default());
        Ok(true)
    }
}

/// hyper's own message leaves out the cause.
fn explained(error: hyper::Error) -> io::Error {
    let problem = if error.is_parse() { "not HTTP" } else { "incomplete" };
    io::Error::other(format!("its response is {problem} ({})", error.source().unwrap_or(&error)))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const GET: Request<'static> = Request::get("/a?b");

    /// Returns the bytes that the server has received, and the status and body that the client has read.
    async fn exchange(request: &Request<'_>, reply: &str) -> (String, io::Result<String>) {
        let (client, mut server) = tokio::io::duplex(4 * MAX_HEAD_BYTES);
        let serving = async {
            let mut received = vec![0];
            if server.read_exact(&mut received).await.is_ok() {
                server.write_all(reply.as_bytes()).await.unwrap();
                server.shutdown().await.unwrap();
                server.read_to_end(&mut received).await.unwrap();
            }
            String::from_utf8(received).unwrap()
        };
        let asking = async {
            let (mut response, mut body) = (request.send(client, "d7y.example").await?, Vec::new());
            while response.read_part(&mut body).await? {}
            Ok::<_, io::Error>(format!("{} {}", response.status(), String::from_utf8(body).unwrap()))
        };
        tokio::join!(serving, asking)
    }

    #[tokio::test]
    async fn requests_name_their_host_length_and_type() {
        let patch = Request { method: "PATCH", headers: &[("Content-Type", "a/b")], json: Some("[]"), ..GET };
        for (request, rest) in [
            (GET, "\r\n"),
            (Request { method: "POST", ..GET }, "Content-Length: 0\r\n\r\n"),
            (
                Request { method: "POST", json: Some("{}"), ..GET },
                "Content-Length: 2\r\nContent-Type: application/json\r\n\r\n{}",
            ),
            (patch, "Content-Length: 2\r\nContent-Type: a/b\r\n\r\n[]"),
        ] {
            let head = "/a?b HTTP/1.1\r\nHost: d7y.example\r\nConnection: close\r\nUser-Agent: d7y\r\n";
            let (received, _) = exchange(&request, "HTTP/1.1 204 No Content\r\n\r\n").await;
            assert_eq!(received, format!("{} {head}{rest}", request.method));
        }
    }

    #[tokio::test]
    async fn a_body_is_whole_or_an_error() {
        let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n";
        for (reply, expected) in [
            ("HTTP/1.1 404 Not Found\r\nContent-Length: 2\r\n\r\nab".to_owned(), "404 ab"),
            ("HTTP/1.0 200 OK\r\n\r\nab".to_owned(), "200 ab"),
            (format!("{chunked}0\r\n\r\n"), "200 ab"),
            (chunked.to_owned(), "its response is incomplete"),
            ("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab".to_owned(), "its response is incomplete"),
            (String::new(), "its response is incomplete"),
            ("SSH-2.0\r\n".to_owned(), "its response is not HTTP"),
            (format!("HTTP/1.1 200 OK\r\nA: {}", "a".repeat(2 * MAX_HEAD_BYTES)), "its response is not HTTP"),
        ] {
            let found = exchange(&GET, &reply).await.1.unwrap_or_else(|error| error.to_string());
            assert!(found.starts_with(expected), "{reply:.80}: {found}");
        }
    }

    #[tokio::test]
    async fn a_token_with_a_line_break_is_neither_sent_nor_shown() {
        let request = Request { headers: &[("Authorization", "Bearer secret\r\nA: b")], ..GET };
        let (received, result) = exchange(&request, "").await;
        let error = result.unwrap_err().to_string();
        assert!(error.contains("invalid character") && !error.contains("secret"), "{error}");
        assert!(!received.contains("secret"));
    }
}
