//! The proxy before origins that say what they are told to, and the choice among the doors of one address.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;
use tokio::net::{TcpListener, TcpSocket};

use super::s3;
use super::scripted::{Endpoint, Message, Scripted};

const MODIFIED: &str = "Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT";

async fn proxy() -> Endpoint {
    Endpoint::open(json!({"proxy": {}})).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_form_of_a_request_says_which_endpoint_is_meant() {
    let named = |name: &'static str| Scripted::start(move |_| Message::new("200", name));
    let (registry, site, hub, store) =
        (named("registry's"), named("site's"), named("hub's"), named("store's"));
    let all = json!({
        "mirror": {"defaultRegistry": registry.address}, "proxy": {}, "hub": {"endpoint": format!("http://{}", hub.address)},
        "s3": s3::section(&[(&store, json!({}))]),
    });
    let requests = [
        format!("GET http://{}/v2/a/tags/list\nAuthorization: AWS a:b", site.address),
        "GET /v2/a/tags/list".into(),
        s3::signed("all", "PUT /v2/a/tags/list"),
        "GET /b/a?AWSAccessKeyId=nobody".into(),
        "GET /v2-models/a".into(),
    ];
    for (open, expected) in [
        ("mirror proxy hub s3", ["site's", "registry's", "store's", "InvalidAccessKeyId", "hub's"]),
        ("mirror s3", ["no proxy", "registry's", "store's", "InvalidAccessKeyId", "AccessDenied"]),
        ("mirror", ["no proxy", "registry's", "UNSUPPORTED", "NAME_UNKNOWN", "NAME_UNKNOWN"]),
        ("proxy", ["site's", "this is a proxy", "this is a proxy", "this is a proxy", "this is a proxy"]),
    ] {
        let endpoint = Endpoint::open(open.split(' ').map(|name| (name, all[name].clone())).collect()).await;
        for (request, expected) in requests.iter().zip(expected) {
            let answer = endpoint.ask(request).await;
            assert!(answer.text().contains(expected), "{request:.40} at {open}: {}", answer.text());
        }
    }
}

/// RFC 9110, section 7.6.1.
#[tokio::test(flavor = "multi_thread")]
async fn what_is_about_one_connection_ends_there_in_both_directions() {
    let said = "200\nConnection: X-Hop\nX-Hop: a\nKeep-Alive: timeout=5\nProxy-Authenticate: Basic\nUpgrade: h2c\nX-End: a";
    let origin = Scripted::start(move |_| Message::new(said, ""));
    let hops = "Proxy-Authorization: Basic YTpi\nProxy-Connection: keep-alive\nKeep-Alive: 5\nX-Dragonfly-Priority: 6";
    let request =
        format!("GET http://{}/a\n{hops}\nTE: gzip, trailers\nVia: 1.1 first\nX-End: a", origin.address);
    let answer = proxy().await.ask(&request).await;
    let asked = origin.asked().remove(0);
    let names = [
        "proxy-authorization",
        "proxy-connection",
        "keep-alive",
        "x-dragonfly-priority",
        "te",
        "via",
        "x-end",
    ];
    let expected = [None, None, None, None, Some("trailers"), Some("1.1 first"), Some("a")];
    assert_eq!(names.map(|name| asked.header(name)), expected, "{}", asked.head);
    let names = ["x-hop", "keep-alive", "proxy-authenticate", "upgrade", "x-end"];
    assert_eq!(names.map(|name| answer.header(name)), [None, None, None, None, Some("a")], "{}", answer.head);
}

/// RFC 9112, section 6.3.
#[tokio::test(flavor = "multi_thread")]
async fn an_answer_whose_end_is_in_doubt_is_not_passed_on_so() {
    let origin = Scripted::start(|request| {
        let framing = match request.path() {
            "/both" => "Content-Length: 1\nTransfer-Encoding: chunked",
            "/coded" => "Transfer-Encoding: gzip, chunked",
            _ => "Content-Length: 1\nContent-Length: 2",
        };
        Message::new(&format!("200\n{framing}"), "3\r\nabc\r\n0\r\n\r\n")
    });
    let endpoint = proxy().await;
    let get = async |path| endpoint.ask(&format!("GET http://{}{path}", origin.address)).await;
    let both = get("/both").await;
    assert!(both.header("content-length").is_none() && both.text().contains("abc"), "{}", both.head);
    assert_eq!([get("/coded").await.status(), get("/twice").await.status()], [502; 2]);
}

/// Another port is another server (RFC 9110, section 11.5).
#[tokio::test(flavor = "multi_thread")]
async fn a_login_goes_only_to_the_host_and_port_that_the_client_has_named() {
    let origin = Scripted::start(|_| Message::new("200", ""));
    let endpoint =
        Endpoint::open(json!({"proxy": {"rules": [{"regex": "/moved", "redirect": origin.address}]}})).await;
    let own = origin.address.to_string();
    for (host, expected) in
        [(&*own, [Some("mine"), Some("a=b")]), ("127.0.0.1:1", [None; 2]), ("127.0.0.1", [None; 2])]
    {
        endpoint
            .ask(&format!("GET http://{host}/moved\nHost: {host}\nAuthorization: mine\nCookie: a=b"))
            .await;
        let asked = origin.asked().remove(0);
        assert_eq!([asked.header("authorization"), asked.header("cookie")], expected, "{host}");
        assert_eq!(asked.header("host"), Some(&*own));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn urls_are_passed_on_as_curl_sends_them() {
    let (origin, endpoint) = (Scripted::start(|_| Message::new("200", "")), proxy().await);
    for (sent, expected) in [(r#"/a?q={"k":1}|<>"#, "/a?q={%22k%22:1}|%3C%3E"), ("/<`>/./", "/%3C%60%3E/./")]
    {
        let answer = endpoint.ask(&format!("POST http://{}{sent}\n\nGET /< ", origin.address)).await;
        let asked = origin.asked().remove(0);
        assert_eq!((answer.status(), asked.target(), &*asked.text()), (200, expected, "GET /< "));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_origin_that_gives_no_answer_is_named_in_a_header_too() {
    // Bound, so that nobody else takes the port, and not listening.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let closed = socket.local_addr().unwrap();
    let endpoint = Endpoint::open(json!({"proxy": {"connectPorts": [closed.port()]}})).await;
    for request in ["GET http://AT/page", "GET http://AT/a.bin?secret", "HEAD http://AT/a.bin", "CONNECT AT"]
    {
        let answer = endpoint.ask(&request.replace("AT", &closed.to_string())).await;
        let said = answer.header("x-error-message").unwrap_or_default();
        assert!(answer.status() == 502 && said.contains(&closed.to_string()), "{request}: {}", answer.head);
        assert!(!said.contains("secret"), "{said}");
    }
    assert_eq!(endpoint.peer.metric("d7y_peer_proxied_requests_total{way=\"failed\"}").await, 4.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hub_that_stays_silent_is_a_gateway_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let sections = json!({"hub": {"endpoint": format!("http://{}", silent.local_addr().unwrap())}});
    let endpoint = Endpoint::open_with(sections, |config| {
        config.origin.timeouts.response = Some(Duration::from_millis(100).into())
    })
    .await;
    assert_eq!(endpoint.ask("GET /org/model/resolve/main/a").await.status(), 504);
}

/// RFC 6585, section 4.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_too_many_is_told_when_to_come_again_and_strangers_use_up_nothing() {
    let origin = Scripted::start(|_| Message::new("200", ""));
    let endpoint = Endpoint::open(json!({"proxy": {"requestsPerSecond": 1, "login": "a:b"}})).await;
    let get = async |login| {
        endpoint.ask(&format!("GET http://{}/\nProxy-Authorization: Basic {login}", origin.address)).await
    };
    assert_eq!(
        [get("YTpj").await.status(), get("YTpj").await.status(), get("YTpi").await.status()],
        [407, 407, 200]
    );
    let answers = futures_util::future::join_all(["YTpi"; 40].map(get)).await;
    let refused: Vec<_> = answers.iter().filter(|answer| answer.status() == 429).collect();
    assert!(!refused.is_empty() && refused.iter().all(|answer| answer.header("retry-after") == Some("1")));
    assert_eq!(origin.asked().len(), 41 - refused.len());
}

/// A word with enough spaces behind it that a date can identify it.
fn large(word: &str) -> Vec<u8> {
    [word.as_bytes(), &vec![b' '; 1 << 20]].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_shared_where_its_origin_names_a_version_to_anybody() {
    let origin = Scripted::start(|request| match (request.method(), request.path()) {
        ("HEAD", path @ ("/400.bin" | "/403.bin" | "/405.bin" | "/501.bin")) => Message::new(&path[1..4], ""),
        (_, "/small-dated.bin") => request.file(MODIFIED, b"file"),
        (_, "/dated.bin") => request.file(MODIFIED, &large("file")),
        (_, "/weak.bin") => request.file("ETag: W/\"1\"", b"file"),
        (_, "/weak-dated.bin") => request.file(&format!("ETag: W/\"1\"\n{MODIFIED}"), &large("file")),
        (_, "/changed.bin") => Message::new("203\nETag: \"1\"", "file"),
        (_, "/long.bin") => request.file(&format!("ETag: \"1\"\nX-Long: {}", "a".repeat(9000)), b"file"),
        _ => request.file("ETag: \"1\"", b"file"),
    });
    let endpoint = proxy().await;
    for (name, expected) in [
        ("400", "200 stored"),
        ("403", "200 stored"),
        ("405", "200 status"),
        ("501", "200 status"),
        ("dated", "200 stored"),
        ("small-dated", "200 no-version"),
        ("weak-dated", "200 stored"),
        ("weak", "200 no-version"),
        ("changed", "203 status"),
        ("long", "200 status"),
    ] {
        let answer = endpoint.ask(&format!("GET http://{}/{name}.bin", origin.address)).await;
        assert_eq!([&*answer.outcome(), answer.text().trim_end()], [expected, "file"], "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_was_first_requested_when_just_written_is_shared_later() {
    let second = Arc::new(Mutex::new(0));
    let clock = second.clone();
    let origin = Scripted::start(move |request| {
        let date = format!("Date: Thu, 01 Jan 2015 00:00:0{} GMT", *clock.lock());
        request.file(&format!("{MODIFIED}\n{date}\nCache-Control: max-age=3600"), &large("file"))
    });
    let endpoint = proxy().await;
    for (now, expected) in [(0, "200 no-version"), (2, "200 stored")] {
        *second.lock() = now;
        let answer = endpoint.ask(&format!("GET http://{}/new.bin", origin.address)).await;
        assert_eq!([&*answer.outcome(), answer.text().trim_end()], [expected, "file"], "at {now} s");
    }
}

/// The origin sends no `Vary`, as many do that take a key in a header of their own.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_own_headers_gets_a_shared_file_only_if_it_is_shown_the_same_etag() {
    let origin = Scripted::start(|request| match (request.path(), request.header("x-api-key")) {
        ("/keyed.bin", None) => request.file("ETag: \"page\"", b"page"),
        ("/dated.bin", None) => request.file(MODIFIED, &large("page")),
        ("/dated.bin", Some(_)) => request.file(MODIFIED, &large("file")),
        _ => request.file("ETag: \"1\"", b"file"),
    });
    let endpoint = proxy().await;
    for (name, expected, with_key) in [
        ("open", "200 stored", "HEAD"),
        ("keyed", "200 varies", "HEAD GET"),
        ("dated", "200 varies", "HEAD GET"),
    ] {
        let answer =
            endpoint.ask(&format!("GET http://{}/{name}.bin\nX-Api-Key: mine", origin.address)).await;
        assert_eq!([&*answer.outcome(), answer.text().trim_end()], [expected, "file"], "{name}");
        let asked = origin.asked();
        let keyed = asked.iter().filter(|asked| asked.header("x-api-key").is_some());
        assert_eq!(keyed.map(Message::method).collect::<Vec<_>>().join(" "), with_key, "{name}");
    }
}

/// The head was that of one byte, and has been on its way for a while (RFC 9111, section 4.2.3).
#[tokio::test(flavor = "multi_thread")]
async fn a_shared_file_has_the_origins_headers_but_for_those_of_one_message() {
    let said = "ETag: \"1\"\nContent-Type: a/b\nContent-Disposition: attachment\nAge: 100\nContent-MD5: a\nContent-Digest: b";
    let origin = Scripted::start(move |request| request.file(said, b"file"));
    let answer = proxy().await.ask(&format!("GET http://{}/a.bin?v=1", origin.address)).await;
    assert_eq!([answer.outcome(), answer.text()], ["200 stored", "file"]);
    let names =
        ["etag", "content-type", "content-disposition", "content-range", "content-md5", "content-digest"];
    assert_eq!(
        names.map(|name| answer.header(name)),
        [Some("\"1\""), Some("a/b"), Some("attachment"), None, None, None]
    );
    assert!(answer.header("age").unwrap().parse::<u64>().unwrap() >= 100, "{}", answer.head);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fresh_head_stands_for_its_own_url_and_never_for_a_signature() {
    let is_open = Arc::new(Mutex::new(true));
    let now_open = is_open.clone();
    let origin = Scripted::start(move |request| match *now_open.lock() {
        true => request.file("ETag: \"1\"\nCache-Control: max-age=3600\nVary: X-Tenant", b"file"),
        false => Message::new("403", ""),
    });
    let endpoint = proxy().await;
    let get = async |rest: &str| {
        endpoint.ask(&format!("GET http://{}/a.bin?{rest}", origin.address)).await.status()
    };
    for query in ["v=1", "v=2", "Expires=1&Signature=a"] {
        assert_eq!(get(query).await, 200);
    }
    *is_open.lock() = false;
    for (rest, expected) in [
        ("v=1", 200),
        ("v=3", 403),
        ("Expires=1&Signature=a", 403),
        ("v=1\nX-Tenant: a", 403),
        ("v=1\nCookie: a=b", 403),
        ("v=1", 200),
        ("v=1\nPragma: no-cache", 403),
        ("v=1", 403),
        ("v=2", 200),
    ] {
        assert_eq!(get(rest).await, expected, "{rest}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_is_named_by_url_tag_and_application_and_not_by_what_is_filtered() {
    let (origin, endpoint) = (Scripted::start(|request| request.file("ETag: \"1\"", b"file")), proxy().await);
    let task = async |rest: &str| {
        let request = format!("GET http://{}/a.bin?{rest}\nX-Dragonfly-Filter: token", origin.address);
        endpoint.ask(&request).await.header("x-dragonfly-task-id").unwrap().to_owned()
    };
    let first = task("v=1&token=a").await;
    for (rest, is_same) in [
        ("v=1&token=b", true),
        ("v=2&token=a", false),
        ("v=1&token=a\nX-Dragonfly-Tag: a", false),
        ("v=1&token=a\nX-Dragonfly-Application: a", false),
    ] {
        assert_eq!(task(rest).await == first, is_same, "{rest}");
    }
}
