//! An origin that answers by a function and keeps what it was asked, and a client that sends what it is given. In heads, lines end with `\n`.

use std::net::SocketAddr;
use std::sync::Arc;

use d7y_peer::Config;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

use crate::SOON;
use crate::rig::{Cluster, Peer, any, loopback_origin};

/// A request or an answer.
#[derive(Clone)]
pub struct Message {
    pub head: String,
    pub body: Vec<u8>,
}

impl Message {
    /// An answer; `head` begins with its status.
    pub fn new(head: &str, body: impl Into<Vec<u8>>) -> Self {
        let (status, headers) = head.split_at(3);
        Self { head: format!("HTTP/1.1 {status} Scripted{headers}"), body: body.into() }
    }

    /// The answer to this request for a file: all of it, or the range `FIRST-[LAST]`.
    pub fn file(&self, headers: &str, file: &[u8]) -> Self {
        let range = self.header("range").and_then(|range| range.strip_prefix("bytes=")?.split_once('-'));
        let Some((Ok(first), last)) = range.map(|(first, last)| (first.parse::<usize>(), last)) else {
            return Self::new(&format!("200\n{headers}"), file);
        };
        let last = last.parse().unwrap_or(usize::MAX).min(file.len() - 1);
        Self::new(
            &format!("206\nContent-Range: bytes {first}-{last}/{}\n{headers}", file.len()),
            &file[first..=last],
        )
    }

    pub fn method(&self) -> &str {
        self.head.split(' ').next().unwrap()
    }

    pub fn target(&self) -> &str {
        self.head.split(' ').nth(1).unwrap()
    }

    pub fn path(&self) -> &str {
        self.target().split('?').next().unwrap()
    }

    pub fn status(&self) -> u16 {
        self.target().parse().unwrap()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().skip(1).filter_map(|line| line.split_once(':'));
        headers.find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }

    /// The status, and the last word of `Cache-Status` where there is one: `200 hit`, `200 stored`, `404 status`.
    pub fn outcome(&self) -> String {
        let way = self.header("cache-status").and_then(|status| status.rsplit([' ', '=']).next());
        format!("{} {}", self.status(), way.unwrap_or_default()).trim_end().to_owned()
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("{}\n{}", self.head, self.text()))
    }

    /// Its head, and nothing where the connection ends before.
    async fn begin(from: &mut BufReader<TcpStream>) -> Option<Self> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            from.read_line(&mut head).await.ok().filter(|bytes| *bytes > 0)?;
        }
        Some(Self { head: head.trim_end().replace('\r', ""), body: Vec::new() })
    }

    async fn send(&self, to: &mut BufReader<TcpStream>) {
        let head = format!("{}\nConnection: close\n\n", self.head.trim_end()).replace('\n', "\r\n");
        // The other side need not want all of it.
        let _ = to.write_all(&[head.as_bytes(), &self.body].concat()).await;
    }
}

/// The status of an answer that is never sent.
pub const SILENT: &str = "000";

pub struct Scripted {
    pub address: SocketAddr,
    asked: Arc<Mutex<Vec<Message>>>,
    _serving: JoinSet<()>,
}

impl Scripted {
    /// `Content-Length` is added to an answer that says nothing of its framing.
    pub fn start(script: impl Fn(&Message) -> Message + Send + Sync + 'static) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        let listener = socket.bind(any()).and_then(|()| socket.listen(1024)).unwrap();
        let (address, asked) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let (script, log, mut serving) = (Arc::new(script), asked.clone(), JoinSet::new());
        serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let (script, log) = (script.clone(), log.clone());
                connections.spawn(serve(BufReader::new(stream), move |request| {
                    log.lock().push(request.clone());
                    script(request)
                }));
            }
        });
        Self { address, asked, _serving: serving }
    }

    /// The whole requests since the last call.
    pub fn asked(&self) -> Vec<Message> {
        std::mem::take(&mut self.asked.lock())
    }

    /// Their methods, separated by spaces.
    pub fn methods(&self) -> String {
        self.asked().iter().map(Message::method).collect::<Vec<_>>().join(" ")
    }
}

async fn serve(mut stream: BufReader<TcpStream>, script: impl Fn(&Message) -> Message) -> Option<()> {
    let mut request = Message::begin(&mut stream).await?;
    request.body = vec![0; request.header("content-length").map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut request.body).await.ok()?;
    let mut answer = script(&request);
    if answer.target() == SILENT {
        return std::future::pending().await;
    }
    if answer.header("content-length").or(answer.header("transfer-encoding")).is_none() {
        answer.head = format!("{}\nContent-Length: {}", answer.head.trim_end(), answer.body.len());
    }
    if request.method() == "HEAD" {
        answer.body.clear();
    }
    answer.send(&mut stream).await;
    Some(())
}

/// A node that reaches origins on loopback, with one address for its doors.
pub struct Endpoint {
    pub address: SocketAddr,
    pub peer: Peer,
    _cluster: Cluster,
}

impl Endpoint {
    /// `sections` are those of `mirror`, `proxy`, `hub` and `s3` that are open, as in peer.yaml but without `listen`.
    pub async fn open(sections: Value) -> Self {
        Self::open_with(sections, |_| {}).await
    }

    pub async fn open_with(mut sections: Value, change: impl FnOnce(&mut Config)) -> Self {
        sections
            .as_object_mut()
            .unwrap()
            .values_mut()
            .for_each(|endpoint| endpoint["listen"] = "127.0.0.1:0".into());
        let Config { mirror, proxy, hub, s3, .. } = serde_json::from_value(sections).unwrap();
        let set = |config: &mut Config| {
            (config.mirror, config.proxy, config.hub, config.s3) = (mirror, proxy, hub, s3);
            config.origin = loopback_origin();
            change(config);
        };
        let cluster = Cluster::new();
        let peer = cluster.start_with("node", &[], set).await;
        let open = [peer.running.mirror, peer.running.proxy, peer.running.hub, peer.running.s3];
        Self { address: open.into_iter().flatten().next().unwrap(), peer, _cluster: cluster }
    }

    pub async fn ask(&self, request: &str) -> Message {
        ask(self.address, request).await
    }
}

/// `request` is `METHOD TARGET`, lines of headers, and perhaps an empty line and a body. The answer's body is as it came.
pub async fn ask(address: SocketAddr, request: &str) -> Message {
    let (head, body) = request.split_once("\n\n").unwrap_or((request, ""));
    let (line, headers) = head.split_once('\n').unwrap_or((head, ""));
    let length = if body.is_empty() { String::new() } else { format!("Content-Length: {}\n", body.len()) };
    let request = Message { head: format!("{line} HTTP/1.1\n{length}{headers}"), body: body.into() };
    let asking = async {
        let mut stream = BufReader::new(TcpStream::connect(address).await.unwrap());
        request.send(&mut stream).await;
        let mut answer = Message::begin(&mut stream).await.expect("an answer");
        stream.read_to_end(&mut answer.body).await.unwrap();
        answer
    };
    tokio::time::timeout(5 * SOON, asking).await.unwrap_or_else(|_| panic!("silence after {line:.100}"))
}
