//! Requests of other programs, and those of the crate object_store.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_origin::{
    FileAccess, Forwarder, Origin, OriginConfig, SignedUrl, StoreTransport, StreamedBody, Timeouts,
};
use d7y_types::{ByteRange, FileRef, FileVersion};
use futures_util::StreamExt;
use http::{HeaderMap, Method, Request};
use http_body_util::{BodyExt, Full};
use object_store::ClientOptions;
use object_store::client::{HttpConnector, HttpError, HttpErrorKind, HttpResponse};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::files::{BYTES, FILE, file, naming, version};
use crate::scripted::{NOBODY, Reply, Script, Server};
use crate::{config, everything, kind, origin};

const PART: ByteRange = ByteRange { offset: 50_000, length: 1000 };

fn forwarder() -> Forwarder {
    origin().forwarder().unwrap()
}

async fn get(forwarder: &Forwarder, url: &str) -> String {
    kind(&forwarder.ask(Method::GET, url, HeaderMap::new()).await.map(drop))
}

/// The first byte and the end of what came; nothing where it ended with an error. Fails where bytes are not at their place.
async fn read(forwarder: &Forwarder, file: &FileRef, range: ByteRange) -> Option<(usize, usize)> {
    let url = SignedUrl::new(file.url.clone(), None);
    let mut parts = forwarder.direct(file.clone(), FileAccess::default(), url).unwrap().range(range);
    let mut came = None;
    while let Some(part) = parts.next().await {
        let (at, bytes) = part.map(|(at, bytes)| (at as usize, bytes)).ok()?;
        let (first, end) = came.unwrap_or((at, at));
        assert!(at == end && FILE[at..].starts_with(&bytes), "other bytes at {at}");
        came = Some((first, at + bytes.len()));
    }
    Some(came.unwrap())
}

#[tokio::test]
async fn a_request_is_sent_once_as_it_is_and_its_answer_is_the_callers() {
    let forwarder = forwarder();
    for status in [201, 307, 401, 503] {
        let server = Server::start(move |_| Reply::new(status, "said").with("location", "/elsewhere"));
        let body: StreamedBody =
            Full::new(Bytes::from("sent")).map_err(|never| match never {}).boxed_unsync();
        let request = Request::put(server.url("/a%2Fb/../c?x=%20")).header("x-own", "1");
        // An origin without TLS has no HTTP/2.
        let answer =
            forwarder.send(request.version(http::Version::HTTP_2).body(body).unwrap()).await.unwrap();
        assert_eq!(
            (answer.status().as_u16(), answer.headers()["location"].as_bytes()),
            (status, &b"/elsewhere"[..])
        );
        assert_eq!(answer.into_body().collect().await.unwrap().to_bytes(), "said");
        let [asked] = &server.asked()[..] else { panic!("{:?}", server.asked()) };
        assert_eq!(
            (&*asked.method, &*asked.target, &*asked.body),
            ("PUT", "/a%2Fb/../c?x=%20", &b"sent"[..])
        );
        let mut names: Vec<_> = asked.headers.iter().map(|(name, _)| name.as_str()).collect();
        names.sort_unstable();
        assert_eq!(names, ["content-length", "host", "x-own"]);
    }
}

#[tokio::test]
async fn a_guarded_forwarder_reaches_this_machine_only_where_that_is_named() {
    let (named, other) = (Server::start(file), Server::start(file));
    let guarded = naming(&named).guarded_forwarder().unwrap();
    let port = other.host.split_once(':').unwrap().1;
    for (host, expected) in [
        (named.host.clone(), "ok"),
        (other.host.clone(), "address"),
        (format!("localhost:{port}"), "address"),
        (format!("0.0.0.0:{port}"), "address"),
        (format!("[::ffff:127.0.0.1]:{port}"), "address"),
    ] {
        assert_eq!(get(&guarded, &format!("http://{host}/")).await, expected, "{host}");
        let tunnel = guarded.tunnel(format!("https://{host}").parse().unwrap()).await;
        assert_eq!(kind(&tunnel.map(drop)), expected, "a tunnel to {host}");
    }
    assert!(other.asked().is_empty());
}

#[tokio::test]
async fn a_tunnel_carries_the_callers_bytes_and_no_others() {
    let server = Server::start(|it| Reply::new(200, it.target.clone()));
    let mut tunnel = forwarder().tunnel(format!("https://{}", server.host).parse().unwrap()).await.unwrap();
    tunnel.write_all(b"GET /own HTTP/1.1\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    tunnel.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("\r\n\r\n/own"), "{answer}");
}

#[tokio::test]
async fn the_login_of_a_proxy_goes_to_that_proxy_alone() {
    let (proxy, direct) = (Server::start(|_| Reply::status(200)), Server::start(file));
    let variable = |name: &str| {
        ["HTTP_PROXY", "HTTPS_PROXY"].contains(&name).then(|| format!("http://me:secret@{}", proxy.host))
    };
    let forwarder = Origin::in_environment(config(), &variable).unwrap().forwarder().unwrap();
    assert_eq!(get(&forwarder, "http://files.test/a").await, "ok");
    forwarder.tunnel("https://files.test".parse().unwrap()).await.unwrap();
    assert_eq!(get(&forwarder, &direct.url("/a")).await, "ok");
    let lines: Vec<_> = proxy.asked().iter().map(|it| format!("{} {}", it.method, it.target)).collect();
    assert_eq!(lines, ["GET http://files.test/a", "CONNECT files.test:443"]);
    assert_eq!(proxy.seen("proxy-authorization"), ["Basic bWU6c2VjcmV0"; 2]);
    assert_eq!(direct.seen("proxy-authorization"), ["-"]);
}

#[tokio::test]
async fn a_range_comes_with_its_place_and_ends_well_only_when_it_is_whole() {
    type Came = Option<(usize, usize)>;
    let table: [(&str, Script, Came); 8] = [
        ("as asked", file, Some((50_000, 51_000))),
        ("ranges are ignored", |_| Reply::whole(&FILE), Some((0, BYTES))),
        ("a later part", |_| Reply::part(&FILE, 50_001..51_000), None),
        ("a shorter part", |_| Reply::part(&FILE, 50_000..50_999), None),
        ("cut", |it| file(it).cut(999), None),
        ("another version", |it| file(it).with("etag", "\"two\""), None),
        ("no version", |it| file(it).unnamed(), None),
        ("an error under its name", |_| Reply::whole(&FILE).with_status(500), None),
    ];
    let forwarder = forwarder();
    for (what, script, expected) in table {
        let server = Server::start(script);
        let file = FileRef::new(server.url("/file"), version(Some(BYTES)));
        assert_eq!(read(&forwarder, &file, PART).await, expected, "{what}");
        assert_eq!(
            ["range", "accept-encoding"].map(|name| server.seen(name).concat()),
            ["bytes=50000-50999", "identity"]
        );
    }
}

#[tokio::test]
async fn a_file_without_a_name_is_known_by_its_length() {
    let table: [(&str, Script, bool); 3] = [
        ("its length", |it| file(it).unnamed(), true),
        ("another", |_| Reply::whole(&FILE.repeat(2).into()), false),
        ("none", |it| file(it).chunked(), false),
    ];
    let (forwarder, unnamed) =
        (forwarder(), FileVersion { bytes: Some(BYTES as u64), ..FileVersion::default() });
    for (what, script, is_taken) in table {
        let server = Server::start(script);
        let file = FileRef::new(server.url("/file"), unnamed.clone());
        let came = read(&forwarder, &file, ByteRange::new(0, BYTES as u64)).await;
        assert_eq!(
            (came, server.seen("range").concat()),
            (is_taken.then_some((0, BYTES)), "-".into()),
            "{what}"
        );
    }
}

#[tokio::test]
async fn silence_ends_with_an_error() {
    let with = |timeouts| Origin::new(OriginConfig { timeouts, ..config() }).unwrap().forwarder().unwrap();
    let short = Duration::from_millis(50);
    let no_head = Server::start(|it| file(it).after(usize::MAX));
    let quick_retries = with(Timeouts { response: Some(short.into()), ..Timeouts::default() });
    assert_eq!(get(&quick_retries, &no_head.url("/file")).await, "timeout Response");
    let no_body = Server::start(|it| file(it).stalled(10));
    let (quick_retries, file) = (
        with(Timeouts { idle: Some(short.into()), ..Timeouts::default() }),
        FileRef::new(no_body.url("/"), version(Some(BYTES))),
    );
    assert_eq!(
        tokio::time::timeout(Duration::from_secs(20), read(&quick_retries, &file, PART)).await,
        Ok(None)
    );
}

#[tokio::test]
async fn errors_show_no_signature() {
    for url in [format!("http://{NOBODY}/a?signature=secret"), "http://no host/a?signature=secret".to_owned()]
    {
        let said = everything(&forwarder().ask(Method::GET, &url, HeaderMap::new()).await.unwrap_err());
        assert!(!said.contains("secret"), "{said}");
    }
}

async fn ask_store(url: &str) -> Result<HttpResponse, HttpError> {
    let client = StoreTransport(Arc::new(forwarder())).connect(&ClientOptions::new()).unwrap();
    let request = Request::post(url).header("authorization", "signed").body("asked".to_owned().into());
    client.execute(request.unwrap()).await
}

#[tokio::test]
async fn a_store_is_asked_as_its_client_signed_and_its_refusal_is_an_answer() {
    let server = Server::start(|_| Reply::new(403, "<Error/>").with("x-amz-request-id", "7").chunked());
    let answer = ask_store(&server.url("/bucket?list-type=2")).await.unwrap();
    assert_eq!((answer.status().as_u16(), answer.headers()["x-amz-request-id"].as_bytes()), (403, &b"7"[..]));
    assert_eq!(answer.into_body().bytes().await.unwrap(), "<Error/>");
    let asked = &server.asked()[0];
    assert_eq!((&*asked.target, asked.header("authorization")), ("/bucket?list-type=2", Some("signed")));
    assert_eq!(asked.body, b"asked");
}

/// object_store decides by the kind whether it asks again.
#[tokio::test]
async fn a_page_of_a_store_that_is_cut_or_endless_is_no_page() {
    let table: [Script; 2] = [|it| file(it).cut(100), |_| Reply::new(200, vec![0; (32 << 20) + 1])];
    for script in table {
        let server = Server::start(script);
        assert_eq!(
            ask_store(&server.url("/")).await.err().map(|it| it.kind()),
            Some(HttpErrorKind::Interrupted)
        );
    }
    let error = ask_store(&format!("http://{NOBODY}/")).await.unwrap_err();
    assert!(error.kind() == HttpErrorKind::Connect && error.to_string().contains("refused"), "{error}");
}
