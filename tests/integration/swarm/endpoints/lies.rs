//! Clients and origins that lie about the end of a message, never end it, or hold a connection and say nothing.

use std::time::{Duration, Instant};

use d7y_chassis::HumanDuration;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::hostile::{hear, send};
use super::registry::digest;
use super::scripted::{Endpoint, Message, Scripted};
use super::site::Site;
use crate::SOON;

/// More than all buffers on the way hold, those of the kernel included.
const ENDLESS_BYTES: u64 = 64 << 20;

async fn accept(listener: &TcpListener) -> (TcpStream, String) {
    let mut origin = tokio::time::timeout(SOON, listener.accept()).await.unwrap().unwrap().0;
    let head = hear(&mut origin, "\n\n").await;
    (origin, head)
}

/// True when the other side stops taking this byte, again and again.
async fn is_cut_off(stream: &mut TcpStream, byte: u8) -> bool {
    let mut endless = tokio::io::repeat(byte).take(ENDLESS_BYTES);
    tokio::time::timeout(SOON, tokio::io::copy(&mut endless, stream)).await.unwrap().is_err()
}

/// RFC 9112, section 7.1.
#[tokio::test(flavor = "multi_thread")]
async fn a_chunk_that_lies_ends_no_body_and_begins_no_request_in_either_direction() {
    let (listener, endpoint) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), Endpoint::open(json!({"proxy": {}})).await);
    let at = listener.local_addr().unwrap();
    let chunked = "Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n";
    for lie in [
        "2\r\nabc\r\n",
        "3\r\nab\r\n",
        "-2\r\nab\r\n",
        "0x2\r\nab\r\n",
        "10000000000000002\r\nab\r\n",
        "2\nab\r\n",
        "2\r\nab\n",
        "2;a\nab\r\n",
        "\r\n",
    ] {
        let rest = format!("{lie}0\r\n\r\nGET http://{at}/smuggled HTTP/1.1\r\n\r\n");
        let mut client =
            send(&endpoint.peer, &format!("POST http://{at}/ HTTP/1.1\n{}", chunked.replace('\r', ""))).await;
        let (mut origin, head) = accept(&listener).await;
        assert!(head.starts_with("post / "), "before {lie:?}: {head}");
        hear(&mut origin, "ok\n").await;
        client.write_all(rest.as_bytes()).await.unwrap();
        let (heard, answer) = (hear(&mut origin, "0\n\n").await, hear(&mut client, "smuggled").await);
        assert!(!heard.ends_with("0\n\n"), "{lie:?}: {heard}");
        assert!(answer.starts_with("http/1.1 400") && answer.contains("d7y: "), "{lie:?}: {answer}");

        let mut client = send(&endpoint.peer, &format!("GET http://{at}/ HTTP/1.1\n\n")).await;
        let (mut origin, head) = accept(&listener).await;
        assert!(head.starts_with("get / "), "after {lie:?}: {head}");
        origin.write_all(format!("HTTP/1.1 200 OK\r\n{chunked}").as_bytes()).await.unwrap();
        hear(&mut client, "\nok\n").await;
        origin.write_all(rest.as_bytes()).await.unwrap();
        let heard = hear(&mut client, "0\n\n").await;
        assert!(!heard.ends_with("0\n\n"), "{lie:?}: {heard}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_an_origin_never_ends_is_not_collected() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let once = |config: &mut d7y_peer::Config| config.origin.retry.attempts = std::num::NonZeroU32::MIN;
    let endpoint = Endpoint::open_with(json!({"proxy": {}, "mirror": {"defaultRegistry": at}}), once).await;
    let page = format!("http://{at}/");
    for (target, begun, expected) in [
        (&*page, "A: ", "502"),
        (&page, "Transfer-Encoding: chunked\r\n\r\n1;", "200"),
        (&page, "Transfer-Encoding: chunked\r\n\r\n0\r\nA: ", "200"),
        ("/v2/app/manifests/1", "A: ", "502"),
        ("/v2/app/manifests/1", "\r\n", "502"),
        ("/v2/app/tags/list", "\r\n", "502"),
    ] {
        let mut client = send(&endpoint.peer, &format!("GET {target} HTTP/1.1\n\n")).await;
        let (mut origin, _) = accept(&listener).await;
        origin.write_all(format!("HTTP/1.1 200 OK\r\n{begun}").as_bytes()).await.unwrap();
        assert!(is_cut_off(&mut origin, b'a').await, "{target} with {begun:?}");
        // An answer that breaks off may take its head with it.
        let answer = hear(&mut client, "\n").await;
        assert!(answer.contains(expected) || (expected == "200" && answer.is_empty()), "{target}: {answer}");
    }
    let mut client = send(&endpoint.peer, &format!("GET {page} HTTP/1.1\nA: ")).await;
    assert!(is_cut_off(&mut client, b'a').await, "a client's header");
}

/// RFC 9110, section 17.15.
#[tokio::test(flavor = "multi_thread")]
async fn no_list_of_ranges_gets_more_than_the_blob_from_the_mirror() {
    let registry = Scripted::start(|request| request.file("", b"0123456789"));
    let endpoint = Endpoint::open(json!({"mirror": {"defaultRegistry": registry.address}})).await;
    for (ranges, status, body) in [
        ("0-,".repeat(10_000) + "0-", 200, "0123456789"),
        ("0-5,3-8".into(), 200, "0123456789"),
        ("9-9,8-8,7-7".into(), 200, "0123456789"),
        (format!("8-{}", "9".repeat(100)), 206, "89"),
        ("8-2".into(), 416, ""),
        (format!("{}-", u64::MAX), 416, ""),
    ] {
        let answer =
            endpoint.ask(&format!("GET /v2/app/blobs/{}\nRange: bytes={ranges}", digest("0123456789"))).await;
        assert_eq!((answer.status(), &*answer.text()), (status, body), "{ranges:.20}");
    }
    assert_eq!(registry.methods().matches("GET").count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_tunnel_leads_to_a_peers_own_port_even_where_that_is_listed() {
    let site = Site::start().await;
    let other = site.peer("other", &[], |_| {}).await;
    let ports = [other.running.observability[0].port(), other.running.proxy.unwrap().port()];
    let node = site.peer("node", &[], |config| {
        config.proxy.connect_ports = ports.into();
        config.origin.registries.clear();
    });
    let node = node.await;
    for (host, port) in
        ["127.0.0.1", "localhost", "0.0.0.0"].into_iter().flat_map(|host| ports.map(|port| (host, port)))
    {
        let answer =
            hear(&mut send(&node, &format!("CONNECT {host}:{port} HTTP/1.1\n\n")).await, "\n\n").await;
        assert!(answer.starts_with("http/1.1 403") && answer.contains("is this machine"), "{host}: {answer}");
    }
}

const IDLE: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread")]
async fn a_tunnel_lasts_while_bytes_pass_either_way_and_ends_when_none_do() {
    let check = async |request: &str, switch: &str, sender: usize| {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let idle = HumanDuration::from(IDLE);
        let endpoint =
            Endpoint::open(json!({"proxy": {"connectPorts": [at.port()], "tunnelIdle": idle}})).await;
        let mut client = send(&endpoint.peer, &request.replace("AT", &at.to_string())).await;
        let mut origin = listener.accept().await.unwrap().0;
        if !switch.is_empty() {
            hear(&mut origin, "\n\n").await;
            origin.write_all(switch.as_bytes()).await.unwrap();
        }
        hear(&mut client, "\n\n").await;
        let (mut ends, began) = ([client, origin], Instant::now());
        // The end that does not send has even closed its half.
        ends[1 - sender].shutdown().await.unwrap();
        while began.elapsed() < IDLE * 3 / 2 {
            ends[sender].write_all(b"a").await.unwrap();
            assert_eq!(hear(&mut ends[1 - sender], "a").await, "a", "{request}");
            tokio::time::sleep(IDLE / 20).await;
        }
        assert_eq!(hear(&mut ends[1 - sender], "a").await, "", "{request}");
    };
    let (connect, upgrade) =
        ("CONNECT AT HTTP/1.1\n\n", "GET http://AT/ HTTP/1.1\nConnection: Upgrade\nUpgrade: a\n\n");
    let switch = "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: a\r\n\r\n";
    tokio::join!(check(connect, "", 0), check(connect, "", 1), check(upgrade, switch, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_decrypted_connection_of_http2_that_says_nothing_ends_too() {
    let decrypting = |config: &mut d7y_peer::Config| {
        (config.proxy.decrypt, config.proxy.tunnel_idle) = (vec!["127.0.0.1".into()], IDLE.into());
    };
    let (site, node) = Site::with_node(decrypting).await;
    let silent = "timeout 60 openssl s_client -ign_eof -alpn h2 -proxy ${http_proxy#*//} -connect ${HTTPS#*//} >said || [ $? = 1 ]";
    assert_eq!(site.sh(Some(&node), &format!("{silent}; grep -a ^ALPN said")).await, "ALPN protocol: h2");
}

/// As Dragonfly's mirror takes it from clients that send no `ns`.
#[tokio::test(flavor = "multi_thread")]
async fn a_login_for_the_registry_that_a_header_names_does_not_go_to_the_default_one() {
    let answering = |name: &'static str| Scripted::start(move |_| Message::new("200", name));
    let (default, named) = (answering("default"), answering("named"));
    let endpoint = Endpoint::open(json!({"mirror": {"defaultRegistry": default.address}})).await;
    let ask = async |query: &str, registry: &str| {
        endpoint
            .ask(&format!(
                "GET /v2/app/tags/list{query}\nAuthorization: Bearer a\nX-Dragonfly-Registry: {registry}"
            ))
            .await
    };
    let at = named.address;
    for registry in [format!("http://{at}"), format!("https://{at}/"), at.to_string()] {
        assert_eq!(ask("", &registry).await.text(), "named", "{registry}");
    }
    assert_eq!(ask(&format!("?ns={at}"), "https://index.docker.io").await.text(), "named");
    assert_eq!(ask("", &format!("http://{at}/api")).await.status(), 404);
    assert_eq!(default.methods(), "");
}

/// The origin may have done it, and somebody may have put a new thing there since.
#[tokio::test]
async fn of_requests_that_get_no_answer_only_those_that_change_nothing_are_sent_again() {
    let origin = Scripted::start(|_| Message::new("no HTTP", ""));
    let forwarder = d7y_origin::Origin::new(crate::rig::loopback_origin()).unwrap().forwarder().unwrap();
    for (method, is_repeated) in [("GET", true), ("DELETE", false), ("PUT", false), ("POST", false)] {
        let request = http::Request::builder().method(method).uri(format!("http://{}/a", origin.address));
        let request = request.version(http::Version::HTTP_2).body(d7y_origin::StreamedBody::default());
        forwarder.send(request.unwrap()).await.unwrap_err();
        assert_eq!(origin.methods() != method, is_repeated, "{method}");
    }
}
