//! The REST server's connections: how many, how long, and for how long they may say nothing.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::response::{IntoResponse, Response};
use d7y_chassis::Tasks;
use d7y_chassis::quotas::Quotas;
use d7y_identity::{Stream, Web};
use http::{Request, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use super::error::ApiError;

/// Connections at once; the rest wait in the backlog.
pub(super) const MAX_CONNECTIONS: usize = 512;
/// Of one address; further ones are closed at once, so that nobody keeps all others out alone.
pub(super) const MAX_CONNECTIONS_PER_ADDRESS: usize = 128;
/// A request's head; those of browsers with their cookies have some KiB.
const MAX_HEAD_BYTES: usize = 64 << 10;

/// How long a connection may take for what.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// The head of a request, from the end of the one before: a connection that is idle is closed then.
    pub head: Duration,
    /// A request with its body, until the answer begins.
    pub request: Duration,
    /// All of a connection. Clients open another one.
    pub connection: Duration,
    /// What is under way when that is over.
    pub last: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            head: Duration::from_secs(15),
            request: Duration::from_secs(30),
            connection: Duration::from_secs(300),
            last: Duration::from_secs(30),
        }
    }
}

/// Cancelled when a request's connection is to end: an answer that has no end of its own ends then.
#[derive(Debug, Clone, Default)]
pub(super) struct Ending(pub CancellationToken);

/// What is spoken with whom.
pub(crate) struct Endpoint {
    pub web: Arc<Web>,
    /// HTTP with other hosts, too.
    pub plaintext: bool,
}

impl Endpoint {
    /// Whether passwords and tokens have crossed a network in clear although they need not.
    fn refuses(&self, stream: &Stream, from: IpAddr) -> bool {
        let is_plain = matches!(stream, Stream::Plain(_)) && !from.to_canonical().is_loopback();
        is_plain && !self.plaintext && self.web.is_encrypted()
    }
}

/// Accepts until the daemon closes; connections end with the request that they are at.
pub(crate) async fn serve(
    listener: TcpListener,
    router: Router,
    endpoint: Endpoint,
    limits: Limits,
    tasks: Tasks,
) {
    let closing = tasks.shutdown().closing();
    let server = Arc::new(Server { router, endpoint, limits, tasks: tasks.clone() });
    closing.run_until_cancelled(server.accept(&listener)).await;
}

struct Server {
    router: Router,
    endpoint: Endpoint,
    limits: Limits,
    tasks: Tasks,
}

impl Server {
    async fn accept(self: &Arc<Self>, listener: &TcpListener) {
        let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        let places = Quotas::new(MAX_CONNECTIONS_PER_ADDRESS).of_all(MAX_CONNECTIONS);
        while let Ok(slot) = slots.clone().acquire_owned().await {
            let (stream, remote) = d7y_chassis::listen::accept(listener).await;
            let Some(place) = places.take(&remote.ip().into(), 1) else { continue };
            let server = self.clone();
            let guard = self.tasks.shutdown().drain_guard();
            self.tasks.detach("rest connection", async move {
                server.connection(stream, remote).await;
                drop((place, slot, guard));
            });
        }
    }

    async fn connection(&self, socket: TcpStream, remote: SocketAddr) {
        let greeting = tokio::time::timeout(self.limits.head, self.endpoint.web.accept(socket));
        let stream = match self.tasks.shutdown().closing().run_until_cancelled(greeting).await {
            Some(Ok(Ok(stream))) => stream,
            Some(Ok(Err(error))) => {
                return tracing::debug!(%remote, "failed to accept a connection to the REST API: {error}");
            }
            Some(Err(_)) | None => return,
        };
        let refused = self.endpoint.refuses(&stream, remote.ip());
        let ending = &Ending::default();
        let service = service_fn(|mut request: Request<Incoming>| async move {
            request.extensions_mut().insert(ending.clone());
            Ok::<_, Infallible>(if refused { speak_https() } else { self.answer(request, remote).await })
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(self.limits.head)
            .max_buf_size(MAX_HEAD_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        let mut connection = std::pin::pin!(connection);
        let (closing, stopping) = (self.tasks.shutdown().closing(), self.tasks.shutdown().stopping());
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            _ = closing.run_until_cancelled(tokio::time::sleep(self.limits.connection)) => {
                ending.0.cancel();
                connection.as_mut().graceful_shutdown();
                let last = tokio::time::timeout(self.limits.last, connection);
                let Some(Ok(ended)) = stopping.run_until_cancelled(last).await else { return };
                ended
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%remote, "a connection to the REST API ended early: {error}");
        }
    }

    async fn answer(&self, request: Request<Incoming>, remote: SocketAddr) -> Response {
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(ConnectInfo(remote));
        match tokio::time::timeout(self.limits.request, self.router.clone().oneshot(request)).await {
            Ok(Ok(answer)) => answer,
            Err(_) => {
                let problem = "the request timed out and may still take effect; check its result before you send it again";
                ApiError::new(StatusCode::REQUEST_TIMEOUT, problem).into_response()
            }
        }
    }
}

fn speak_https() -> Response {
    let problem = "this port requires HTTPS (https://...), and your request was sent unencrypted. Behind a proxy that \
     terminates TLS, set rest.plaintext: true";
    ApiError::new(StatusCode::BAD_REQUEST, problem).into_response()
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Instant;

    use axum::routing::{get, post};
    use d7y_chassis::{OnEnd, Shutdown};
    use d7y_identity::{ClusterConfig, ClusterSecret, Component, Identity};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Longer than anything here takes; a test that waits this long has failed.
    const SOON: Duration = Duration::from_secs(60);

    fn endpoint(identity: &Identity) -> Endpoint {
        let web = Web::open(identity, Path::new(""), Path::new("")).unwrap();
        Endpoint { web: Arc::new(web), plaintext: false }
    }

    #[tokio::test]
    async fn passwords_cross_no_network_in_clear() {
        let directory = tempfile::tempdir().unwrap();
        let config =
            ClusterConfig { secret_file: directory.path().join("secret"), ..ClusterConfig::default() };
        std::fs::write(&config.secret_file, ClusterSecret::generate().expose()).unwrap();
        let [here, elsewhere] = ["::ffff:127.0.0.1", "10.0.0.7"].map(|address| address.parse().unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let plain = Stream::Plain(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        let member = Identity::open(&config, "test", &[Component::Manager], elsewhere).unwrap();
        let mut endpoint = endpoint(&member);
        assert!(endpoint.refuses(&plain, elsewhere) && !endpoint.refuses(&plain, here));
        endpoint.plaintext = true;
        assert!(!endpoint.refuses(&plain, elsewhere), "a proxy speaks TLS");
        let without = super::tests::endpoint(&Identity::unencrypted("test"));
        assert!(!without.refuses(&plain, elsewhere), "nothing else can be spoken");
    }

    async fn server(limits: Limits) -> (SocketAddr, Tasks) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, tasks) = (listener.local_addr().unwrap(), Tasks::new(Shutdown::default()));
        let router = Router::new()
            .route("/", get(|| async { "ok" }))
            .route(
                "/long",
                get(|axum::Extension(Ending(ending)): axum::Extension<Ending>| async move {
                    ending.cancelled().await;
                    "told"
                }),
            )
            .route("/never", get(std::future::pending::<()>))
            .route("/body", post(|body: String| async move { body }));
        let endpoint = endpoint(&Identity::unencrypted("test"));
        let serving = serve(listener, router, endpoint, limits, tasks.clone());
        tasks.spawn("rest server", OnEnd::Fatal, async move {
            serving.await;
            Ok::<_, Infallible>(())
        });
        (address, tasks)
    }

    /// What comes until the server closes, and after how long it did.
    async fn until_closed(stream: &mut TcpStream) -> (String, Duration) {
        let (began, mut answer) = (Instant::now(), Vec::new());
        let read = tokio::time::timeout(SOON, stream.read_to_end(&mut answer)).await;
        read.expect("the server closes").ok();
        (String::from_utf8_lossy(&answer).into_owned(), began.elapsed())
    }

    /// Each of them would hold its connection for ever.
    #[tokio::test]
    async fn whoever_stops_speaking_is_let_go() {
        let short = Duration::from_millis(200);
        let limits = Limits { head: short, request: short, ..Limits::default() };
        let (address, _tasks) = server(limits).await;
        let table = [
            ("", ""),
            ("GET / HT", ""),
            ("GET / HTTP/1.1\r\nhost: d7y\r\nx: ", ""),
            ("GET / HTTP/1.1\r\nhost: d7y\r\n\r\n", "200 OK"),
            ("GET / HTTP/1.1\r\nhost: d7y\r\n\r\nGET / HT", "200 OK"),
            ("POST /body HTTP/1.1\r\nhost: d7y\r\ncontent-length: 9\r\n\r\nhalf", "408 Request Timeout"),
            ("GET /never HTTP/1.1\r\nhost: d7y\r\nconnection: close\r\n\r\n", "408 Request Timeout"),
        ];
        for (said, expected) in table {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(said.as_bytes()).await.unwrap();
            let (answer, _) = until_closed(&mut stream).await;
            assert!(answer.contains(expected), "{said:?}: {answer:?}");
        }
    }

    #[tokio::test]
    async fn a_connection_ends_with_its_time_however_busy() {
        let limits = Limits { connection: Duration::from_millis(200), ..Limits::default() };
        let (address, _tasks) = server(limits).await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        let deadline = Instant::now() + SOON;
        let mut piece = [0; 1024];
        while stream.write_all(b"GET / HTTP/1.1\r\nhost: d7y\r\n\r\n").await.is_ok() {
            if matches!(stream.read(&mut piece).await, Ok(0) | Err(_)) {
                return;
            }
            assert!(Instant::now() < deadline, "the connection is still served");
        }
    }

    #[tokio::test]
    async fn an_answer_without_an_end_is_told_of_its_connections() {
        let limits = Limits { connection: Duration::from_secs(1), ..Limits::default() };
        let (address, _tasks) = server(limits).await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(b"GET /long HTTP/1.1\r\nhost: d7y\r\n\r\n").await.unwrap();
        assert!(until_closed(&mut stream).await.0.ends_with("told"));
    }

    #[tokio::test]
    async fn one_address_does_not_take_all_connections() {
        let (address, tasks) = server(Limits::default()).await;
        let mut held = Vec::new();
        for _ in 0..MAX_CONNECTIONS_PER_ADDRESS {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET / HTTP/1.1\r\nhost: d7y\r\n\r\n").await.unwrap();
            assert_ne!(stream.read(&mut [0; 1024]).await.unwrap(), 0);
            held.push(stream);
        }
        let mut beyond = TcpStream::connect(address).await.unwrap();
        assert_eq!(until_closed(&mut beyond).await.0, "");
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        let mut other = socket.connect(address).await.unwrap();
        other.write_all(b"GET / HTTP/1.1\r\nhost: d7y\r\nconnection: close\r\n\r\n").await.unwrap();
        assert!(until_closed(&mut other).await.0.contains("200 OK"));
        tasks.shutdown().begin("stopped by the test");
        let ended = until_closed(&mut held[0]).await.1;
        assert!(ended < SOON, "idle connections end when the daemon closes");
    }

    #[tokio::test]
    async fn heads_are_bounded() {
        let (address, _tasks) = server(Limits::default()).await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        let head = format!("GET / HTTP/1.1\r\nhost: d7y\r\nx: {}", "y".repeat(2 * MAX_HEAD_BYTES));
        let _ = stream.write_all(head.as_bytes()).await;
        let (answer, _) = until_closed(&mut stream).await;
        assert!(!answer.contains("200 OK"), "{answer}");
    }
}
