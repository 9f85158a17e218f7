//! The manager's commands through a proxy that ends TLS, as an Ingress does.

use std::net::SocketAddr;
use std::path::Path;

use d7y_identity::{Identity, Web};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::preheat::{Site, post};
use crate::program::{command, run};

/// Returns the URL of a proxy that routes by `Host`, refuses HTTP/1.0 and sends chunks. With a `page` status, it answers in HTML itself.
async fn ingress(certificate: &Path, manager: SocketAddr, page: Option<u16>) -> String {
    let web = Web::open(&Identity::unencrypted("ingress"), certificate, certificate).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = format!("localhost:{}", listener.local_addr().unwrap().port());
    let url = format!("https://{host}");
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let Ok(stream) = web.accept(socket).await else { continue };
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let is_routed = head.contains(&format!(" HTTP/1.1\r\nHost: {host}\r\n"));
            let (status, body) = match if is_routed { page } else { Some(426) } {
                Some(status) => (status.to_string(), "<html><body>A page</body></html>".to_owned()),
                None => forward(manager, &head).await,
            };
            let chunks =
                [&body[..1], &body[1..], ""].map(|it| format!("{:x}\r\n{it}\r\n", it.len())).concat();
            let reply = format!("HTTP/1.1 {status} X\r\ntransfer-encoding: chunked\r\n\r\n{chunks}");
            stream.write_all(reply.as_bytes()).await.unwrap();
            let _ = stream.shutdown().await;
        }
    });
    url
}

/// Returns the manager's status and body.
async fn forward(manager: SocketAddr, head: &str) -> (String, String) {
    let (mut stream, mut reply) = (TcpStream::connect(manager).await.unwrap(), String::new());
    stream.write_all(head.replacen("HTTP/1.1", "HTTP/1.0", 1).as_bytes()).await.unwrap();
    stream.read_to_string(&mut reply).await.unwrap();
    (reply.split(' ').nth(1).unwrap().to_owned(), reply.split_once("\r\n\r\n").unwrap().1.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_pass_an_ingress_and_explain_its_own_pages() {
    let site = Site::start().await;
    let made = post(site.rest, "personal-access-tokens", r#"{"name":"ingress","scopes":["jobs"]}"#).await;
    let token = made["token"].as_str().unwrap();
    let certificate = site.directory.path().join("ingress.pem");
    let signed = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(&certificate, signed.cert.pem() + &signed.signing_key.serialize_pem()).unwrap();
    for (page, token, code, words) in [
        (None, token, 0, "[]"),
        (None, "wrong", 5, "d7y: "),
        (Some(502), token, 1, "status 502, but not as a manager does"),
        (Some(404), token, 1, "status 404, but not as a manager does"),
        (Some(200), token, 1, "status 200, but not as a manager does"),
    ] {
        let url = ingress(&certificate, site.rest, page).await;
        let mut command = command(["job", "ls", "-o", "json", "--manager", url.as_str()]);
        // The certificate is one of the system's, so no CA is named.
        command.env_clear().env("SSL_CERT_FILE", &certificate).env("D7Y_TOKEN", token);
        let ended = run(&mut command, "");
        ended.check(code, &[words]);
        assert!(!ended.stderr.contains("<html>"), "{ended:?}");
    }
}
