//! An HTTP/1.1 server that says what a test has it say, byte for byte, and notes what it was asked.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use d7y_types::{LayerRef, Sha256Digest};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

pub const TAG: &str = "\"one\"";
pub const MODIFIED: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
/// Nothing listens there, and no test can be given this port.
pub const NOBODY: &str = "127.0.0.1:1";

pub type Script = fn(&Asked) -> Reply;

pub struct Server {
    pub host: String,
    asked: watch::Sender<Vec<Asked>>,
    _tasks: JoinSet<()>,
}

#[derive(Debug, Clone)]
pub struct Asked {
    /// Among the requests to this server, from 0.
    pub number: usize,
    pub method: String,
    pub target: String,
    /// With their names in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

pub struct Reply {
    status: u16,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    sent_bytes: usize,
    after_requests: usize,
    stays_open: bool,
}

impl Server {
    pub fn start(script: impl Fn(&Asked) -> Reply + Send + Sync + 'static) -> Self {
        let (asked, script) = (watch::Sender::default(), Arc::new(script));
        let log = asked.clone();
        let (address, tasks) = listen(move |stream| answer(stream, script.clone(), log.clone()));
        Self { host: address.to_string(), asked, _tasks: tasks }
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.host)
    }

    /// A blob of this server as a registry.
    pub fn blob(&self, bytes: usize) -> LayerRef {
        let digest = Sha256Digest([1; 32]);
        LayerRef {
            registry: self.host.clone(),
            repository: "app".into(),
            digest,
            diff_id: digest,
            size: bytes as u64,
            compression: d7y_types::Compression::None,
            format: d7y_types::Format::Tar,
        }
    }

    pub fn asked(&self) -> Vec<Asked> {
        self.asked.borrow().clone()
    }

    /// This header of each request; `-` where there was none.
    pub fn seen(&self, name: &str) -> Vec<String> {
        self.asked().iter().map(|asked| asked.header(name).unwrap_or("-").to_owned()).collect()
    }
}

impl Asked {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    /// RFC 9110, section 14.1.2: the last byte is included, and may lie behind the end.
    pub fn range(&self, bytes: usize) -> Option<Range<usize>> {
        let (first, last) = self.header("range")?.strip_prefix("bytes=").unwrap().split_once('-').unwrap();
        let end = if last.is_empty() { bytes } else { bytes.min(last.parse::<usize>().unwrap() + 1) };
        Some(first.parse().unwrap()..end)
    }
}

impl Reply {
    pub fn new(status: u16, body: impl Into<Bytes>) -> Self {
        let body: Bytes = body.into();
        let headers = vec![("content-length", body.len().to_string())];
        Self { status, headers, body, sent_bytes: usize::MAX, after_requests: 0, stays_open: false }
    }

    pub fn status(status: u16) -> Self {
        Self::new(status, "")
    }

    pub fn redirect(status: u16, to: &str) -> Self {
        Self::status(status).with("location", to)
    }

    /// As an origin answers that keeps to RFC 9110, section 14.
    pub fn file(asked: &Asked, file: &Bytes) -> Self {
        match asked.range(file.len()) {
            None => Self::whole(file),
            Some(range) if !range.is_empty() => Self::part(file, range),
            Some(_) => Self::new(416, "no such range")
                .named()
                .with("content-range", format!("bytes */{}", file.len())),
        }
    }

    pub fn whole(file: &Bytes) -> Self {
        Self::new(200, file.clone()).named()
    }

    pub fn part(file: &Bytes, range: Range<usize>) -> Self {
        let said = format!("bytes {}-{}/{}", range.start, range.end - 1, file.len());
        Self::new(206, file.slice(range)).named().with("content-range", said)
    }

    fn named(self) -> Self {
        self.with("etag", TAG).with("last-modified", MODIFIED)
    }

    pub fn with_status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    pub fn with(self, name: &'static str, value: impl Into<String>) -> Self {
        let mut this = self.without(name);
        this.headers.push((name, value.into()));
        this
    }

    pub fn without(mut self, name: &str) -> Self {
        self.headers.retain(|(found, _)| *found != name);
        self
    }

    pub fn unnamed(self) -> Self {
        self.without("etag").without("last-modified")
    }

    pub fn chunked(self) -> Self {
        self.without("content-length").with("transfer-encoding", "chunked")
    }

    /// The connection is closed after so many bytes of the body.
    pub fn cut(self, sent_bytes: usize) -> Self {
        Self { sent_bytes, ..self }
    }

    /// Nothing comes after so many bytes of the body.
    pub fn stalled(self, sent_bytes: usize) -> Self {
        Self { sent_bytes, stays_open: true, ..self }
    }

    /// It is held back until the server has had so many requests.
    pub fn after(self, after_requests: usize) -> Self {
        Self { after_requests, ..self }
    }

    /// The bytes to send, in two parts, so that a large body is not copied.
    fn encode(&self, method: &str) -> (Vec<u8>, Bytes) {
        let mut out = format!("HTTP/1.1 {} Scripted\r\nconnection: close\r\n", self.status).into_bytes();
        for (name, value) in &self.headers {
            out.extend(format!("{name}: {value}\r\n").bytes());
        }
        out.extend(b"\r\n");
        let sent = self.body.slice(..self.body.len().min(self.sent_bytes));
        if method == "HEAD" {
            return (out, Bytes::new());
        }
        if !self.headers.iter().any(|(name, _)| *name == "transfer-encoding") {
            return (out, sent);
        }
        let last = (self.sent_bytes == usize::MAX).then_some(&[][..]);
        for chunk in sent.chunks(7001).chain(last) {
            out.extend_from_slice(&[format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
        }
        (out, Bytes::new())
    }
}

/// Serves each connection to a free port of loopback, until the tasks are dropped.
pub fn listen<F>(serve: impl Fn(TcpStream) -> F + Send + 'static) -> (SocketAddr, JoinSet<()>)
where
    F: Future<Output = ()> + Send + 'static,
{
    let socket = TcpSocket::new_v4().unwrap();
    let listener = socket.bind(([127, 0, 0, 1], 0).into()).and_then(|()| socket.listen(1024)).unwrap();
    let (address, mut tasks) = (listener.local_addr().unwrap(), JoinSet::new());
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            connections.spawn(serve(stream));
        }
    });
    (address, tasks)
}

async fn answer(stream: TcpStream, script: Arc<impl Fn(&Asked) -> Reply>, log: watch::Sender<Vec<Asked>>) {
    let mut stream = BufReader::new(stream);
    let Some(mut asked) = request(&mut stream).await else { return };
    log.send_modify(|log| {
        asked.number = log.len();
        log.push(asked.clone());
    });
    let reply = script(&asked);
    log.subscribe().wait_for(|log| log.len() >= reply.after_requests).await.unwrap();
    // A client may leave in the middle.
    let (head, mut body) = reply.encode(&asked.method);
    let _ = stream.write_all(&[&head[..], &body.split_to(body.len().min(1 << 17))].concat()).await;
    let _ = stream.write_all(&body).await;
    if reply.stays_open {
        std::future::pending::<()>().await;
    }
}

async fn request(stream: &mut BufReader<TcpStream>) -> Option<Asked> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).await.ok().filter(|bytes| *bytes > 0)?;
    }
    let mut words = head.split(' ').map(str::to_owned);
    let fields = head.lines().skip(1).filter_map(|line| line.split_once(": "));
    let headers = fields.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned())).collect();
    let mut asked =
        Asked { number: 0, method: words.next()?, target: words.next()?, headers, body: Vec::new() };
    asked.body = vec![0; asked.header("content-length").map_or(0, |bytes| bytes.parse().unwrap())];
    stream.read_exact(&mut asked.body).await.ok()?;
    Some(asked)
}
