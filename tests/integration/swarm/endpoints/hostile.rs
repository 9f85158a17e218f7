//! Bytes that no ordinary client sends, and an origin that is played by hand.

use d7y_origin::RegistryConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::site::Site;
use crate::SOON;
use crate::rig::Peer;

pub async fn send(proxy: &Peer, request: &str) -> TcpStream {
    let mut client = TcpStream::connect(proxy.running.proxy.unwrap()).await.unwrap();
    // It may have been refused before it has all been sent.
    let _ = client.write_all(request.replace('\n', "\r\n").as_bytes()).await;
    client
}

/// A proxy that may reach a listener, behind which the test plays the origin.
async fn before_listener() -> (Site, Peer, TcpListener, std::net::SocketAddr) {
    let (site, listener) = (Site::start().await, TcpListener::bind("127.0.0.1:0").await.unwrap());
    let at = listener.local_addr().unwrap();
    let known = vec![RegistryConfig::new(at.to_string())];
    let node = site.peer("node", &[], |config| config.origin.registries = known).await;
    (site, node, listener, at)
}

/// Up to this text or to the end, in lower case.
pub async fn hear(from: &mut TcpStream, end: &str) -> String {
    let mut heard = String::new();
    while !heard.ends_with(end) {
        match tokio::time::timeout(SOON, from.read_u8())
            .await
            .unwrap_or_else(|_| panic!("silence after {heard:?}"))
        {
            Ok(b'\r') => {}
            Ok(byte) => heard.push(byte.to_ascii_lowercase().into()),
            Err(_) => break,
        }
    }
    heard
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_malformed_or_leads_to_this_machine_is_refused() {
    let (site, node) = Site::with_node(|config| config.proxy.connect_ports = vec![443]).await;
    let (origin, own) = (site.http, node.running.observability[0].port());
    let post = |headers: &str| format!("POST http://{origin}/ HTTP/1.1\n{headers}");
    let mut table = vec![
        (post("Content-Length: 1\nContent-Length: 2"), 400),
        (post("Content-Length: +1"), 400),
        (post("Content-Length: 99999999999999999999"), 400),
        (post("Content-Length: -1"), 400),
        (post("Content-Length: 0x1"), 400),
        (post("Content-Length: 1, 2"), 400),
        (post("Content-Length : 1"), 400),
        (post("A: a\rContent-Length: 1"), 400),
        (post("A: a\0"), 400),
        (post(&"A: a\n".repeat(1000)), 431),
        (post("Transfer-Encoding: chunked, identity"), 400),
        (post("Transfer-Encoding: \"chunked\""), 400),
        (post("Transfer-Encoding:\x0bchunked"), 400),
        (post("Transfer-Encoding: chunked").replace("HTTP/1.1", "HTTP/1.0"), 400),
        (format!("GET http://{origin}/a b HTTP/1.1"), 400),
        (format!("GET http://{origin}\\@files.example/ HTTP/1.1"), 400),
        (format!("CONNECT me:secret@{origin} HTTP/1.1"), 400),
        (format!("CONNECT http://{origin}/ HTTP/1.1"), 400),
        (post("Transfer-Encoding: xchunked"), 400),
        (post("Transfer-Encoding : chunked"), 400),
        (post("Transfer-Encoding:\n chunked"), 400),
        (post("Transfer-Encoding: gzip, chunked"), 400),
        (post("Transfer-Encoding: chunked\nTransfer-Encoding: chunked"), 400),
        (post(&format!("A: {}", "a".repeat(1 << 20))), 431),
        (format!("GET http://me:secret@{origin}/ HTTP/1.1"), 400),
        (format!("GET ftp://{origin}/ HTTP/1.1"), 400),
        (format!("TRACE http://{origin}/ HTTP/1.1"), 405),
        ("GET http:// HTTP/1.1".into(), 400),
        ("CONNECT files.example HTTP/1.1".into(), 400),
        (format!("CONNECT {origin} HTTP/1.1"), 403),
    ];
    for host in ["127.0.0.1", "localhost", "0x7f.1", "2130706433", "0", "[::1]", "[::ffff:127.0.0.1]"] {
        table.push((format!("GET http://{host}:{own}/metrics HTTP/1.1\nX-Dragonfly-Use-P2P: true"), 403));
        table.push((format!("CONNECT {host}:443 HTTP/1.1"), 403));
    }
    let everywhere = TcpListener::bind("0.0.0.0:0").await.unwrap();
    let port = everywhere.local_addr().unwrap().port();
    let addresses =
        nix::ifaddrs::getifaddrs().unwrap().filter_map(|it| Some(it.address?.as_sockaddr_in()?.ip()));
    // The first one only: other tests' links come and go.
    table.extend(
        addresses
            .filter(|ip| !ip.is_loopback())
            .take(1)
            .map(|ip| (format!("GET http://{ip}:{port}/ HTTP/1.1"), 403)),
    );
    for (request, status) in table {
        let answer = hear(&mut send(&node, &format!("{request}\n\n")).await, "\n").await;
        assert!(answer.starts_with(&format!("http/1.1 {status}")), "{request:.120}: {answer}");
    }
    assert_eq!(site.asked("").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_pass_while_they_last_and_bodies_end_where_they_ended() {
    let (_site, node, listener, at) = before_listener().await;
    let begin = async |rest: &str| {
        let client = send(&node, &format!("GET http://{at}/a HTTP/1.1\n{rest}")).await;
        let mut origin = tokio::time::timeout(SOON, listener.accept()).await.unwrap().unwrap().0;
        (hear(&mut origin, "\n\n").await, client, origin)
    };

    let (head, mut client, mut origin) = begin("Connection: Upgrade\nUpgrade: websocket\n\n").await;
    assert!(head.contains("upgrade: websocket") && head.contains("connection: upgrade"), "{head}");
    origin
        .write_all(b"HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nping")
        .await
        .unwrap();
    assert!(hear(&mut client, "\n\nping").await.contains("upgrade: websocket"));
    client.write_all(b"pong").await.unwrap();
    assert_eq!(hear(&mut origin, "pong").await, "pong");

    let (head, mut client, mut origin) =
        begin("Host: other.example\nConnection: a\nA: hop\nUpgrade: h2c\n\n").await;
    assert!(
        head.contains(&format!("host: {at}")) && !head.contains("hop") && !head.contains("h2c"),
        "{head}"
    );
    origin.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n7\r\ndata: 1\r\n").await.unwrap();
    assert!(hear(&mut client, "data: 1\n").await.ends_with("data: 1\n"));
    drop(origin);
    assert_eq!(hear(&mut client, "0\n\n").await, "", "what broke off is not called whole");

    let (head, _client, mut origin) =
        begin("Content-Length: 1\nTransfer-Encoding: chunked\n\n3\nabc\n0\n\n").await;
    assert!(!head.contains("content-length") && head.contains("chunked"), "{head}");
    assert_eq!(hear(&mut origin, "\n\n").await, "3\nabc\n0\n\n");

    let via = head.lines().find(|line| line.starts_with("via:")).unwrap();
    assert!(
        hear(&mut send(&node, &format!("GET http://{at}/ HTTP/1.1\n{via}\n\n")).await, "\n")
            .await
            .contains("508")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_head_opens_neither_another_url_nor_what_somebody_else_was_logged_in_for() {
    let site = Site::start().await;
    site.serve("blocked.bin", "secret".into());
    let [_seed, one, _] = site.swarm(|config| config.proxy.block = vec!["blocked".into()]).await;
    site.sh(
        None,
        "mkdir www/{login,turns}; ln www/blocked.bin www/login/a.bin; ln www/blocked.bin www/turns/a.bin",
    )
    .await;
    site.sh(None, "d7y get --peer one.yaml -H 'Authorization: mine' $HTTP/login/a.bin").await;
    assert_eq!(site.curl(&one, "$HTTP/login/a.bin").await, "401 d7y; fwd=bypass; detail=failed");
    assert_eq!(site.curl(&one, "-L $HTTP/turns/a.bin").await, "403");
    assert_eq!(site.asked("blocked").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_of_ten_bytes_that_never_ends_pushes_nothing_out() {
    let (_site, node, listener, at) = before_listener().await;
    let _client = send(&node, &format!("GET http://{at}/a.bin HTTP/1.1\n\n")).await;
    let answer = async |length: &str| {
        let mut origin = tokio::time::timeout(SOON, listener.accept()).await.unwrap().unwrap().0;
        hear(&mut origin, "\n\n").await;
        let head = format!("HTTP/1.1 200 OK\r\nETag: \"1\"\r\nConnection: close\r\n{length}\r\n");
        origin.write_all(head.as_bytes()).await.map(|()| origin).unwrap()
    };
    answer("Content-Length: 10\r\n").await;
    let mut endless = tokio::io::repeat(7).take(64 << 20);
    assert!(tokio::io::copy(&mut endless, &mut answer("").await).await.is_err(), "all of it was taken");
}
