//! Registries that only a proxy reaches: the proxy knows the name, this machine does not.

use std::sync::Arc;

use d7y_origin::testing::FakeRegistry;
use d7y_origin::{Origin, OriginConfig, RegistryConfig, Scheme};
use d7y_types::LayerRef;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::scripted::listen;
use crate::tls::{make_certificate, terminate};
use crate::{assert_reads, config, content, everything, read};

/// An HTTP proxy that leads to `target` whatever name is asked for, and the first lines of what it was asked.
fn proxy(target: String) -> (String, Arc<Mutex<Vec<String>>>, JoinSet<()>) {
    let asked: Arc<Mutex<Vec<String>>> = Arc::default();
    let seen = asked.clone();
    let (address, tasks) = listen(move |client| pass_on(client, target.clone(), seen.clone()));
    (address.to_string(), asked, tasks)
}

async fn pass_on(mut client: TcpStream, target: String, seen: Arc<Mutex<Vec<String>>>) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if client.read_buf(&mut head).await.unwrap_or(0) == 0 {
            return;
        }
    }
    let head = String::from_utf8(head).unwrap();
    let (line, rest) = head.split_once("\r\n").unwrap();
    seen.lock().push(line.to_owned());
    if target.is_empty() {
        client.write_all(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n").await.unwrap();
        return;
    }
    let mut server = TcpStream::connect(target).await.unwrap();
    if line.starts_with("CONNECT ") {
        client.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n").await.unwrap();
    } else {
        let path = line.split("registry.test:5000").nth(1).expect("the request is in absolute form");
        server.write_all(format!("GET {path}\r\n{rest}").as_bytes()).await.unwrap();
    }
    let _ = copy_bidirectional(&mut client, &mut server).await;
}

fn through(proxy: &str, entry: RegistryConfig) -> Origin {
    let proxy = Some(format!("http://{proxy}"));
    Origin::new(OriginConfig { proxy, registries: vec![entry], ..config() }).unwrap()
}

const NAME: &str = "registry.test:5000";

#[tokio::test]
async fn https_through_a_tunnel_and_http_in_absolute_form() {
    let dir = TempDir::new().unwrap();
    make_certificate(dir.path());
    let registry = FakeRegistry::start().await;
    let blob = content(100_000);
    let layer = LayerRef { registry: NAME.to_owned(), ..registry.add_blob("app", blob.clone()) };
    let (encrypted, _tls) = terminate(dir.path(), &registry);
    for (scheme, target, asked) in [
        (Scheme::Https, encrypted.to_string(), "CONNECT registry.test:5000 HTTP/1.1"),
        (Scheme::Http, registry.host(), "GET http://registry.test:5000/v2/app/blobs/"),
    ] {
        let (address, seen, _tasks) = proxy(target);
        let ca_file = Some(dir.path().join("cert.pem"));
        let entry = RegistryConfig { scheme: Some(scheme), ca_file, ..RegistryConfig::new(NAME) };
        assert_reads(&through(&address, entry.clone()), &layer, &blob).await;
        assert!(seen.lock().iter().all(|line| line.starts_with(asked)), "{:?}", seen.lock());
        assert!(!seen.lock().is_empty());
        let places = through(&address, entry).diagnosis().places(NAME).await.unwrap();
        let file = dir.path().join("cert.pem");
        let way = format!(
            "proxy {address}, CAs of the system and of {}, credentials: none (/nonexistent/config.json is not there)",
            file.display()
        );
        assert_eq!(places[0].way.to_string(), way);
    }
}

#[tokio::test]
async fn a_proxy_that_refuses_is_named() {
    let registry = FakeRegistry::start().await;
    let layer = LayerRef { registry: NAME.to_owned(), ..registry.add_blob("app", content(10)) };
    let (address, _seen, _tasks) = proxy(String::new());
    let (_, outcome) = read(&through(&address, RegistryConfig::new(NAME)), &layer, 0).await;
    let text = everything(&outcome.unwrap_err());
    assert!(text.contains(&address) && text.contains("407"), "{text}");
}
