//! Pushes through the mirror, to a registry that says what it is told to.

use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::registry::{digest, refusal};
use super::scripted::{Endpoint, Message, Scripted};
use crate::SOON;
use crate::mirror::LOGIN;

/// Its default registry is another one, to which nothing is pushed.
async fn mirror(registry: &Scripted) -> Endpoint {
    Endpoint::open(json!({"mirror": {"defaultRegistry": "127.0.0.1:1", "pushTo": [registry.address]}})).await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_registry_is_written_to_unless_it_is_listed_and_none_with_the_nodes_login() {
    let (listed, other) = (
        Scripted::start(|_| Message::new("401\nWWW-Authenticate: Basic realm=\"r\"", "")),
        Scripted::start(|_| Message::new("201", "")),
    );
    let (at, etc) = (listed.address, tempfile::tempdir().unwrap());
    let auths = json!({"auths": {at.to_string(): {"auth": "bm9kZTpzZWNyZXQ="}}});
    std::fs::write(etc.path().join("config.json"), auths.to_string()).unwrap();
    std::fs::create_dir(etc.path().join("_default")).unwrap();
    std::fs::write(etc.path().join("_default/hosts.toml"), "[header]\nx-key = \"secret\"\n").unwrap();
    let endpoint = Endpoint::open_with(json!({"mirror": {"pushTo": [at]}}), |config| {
        config.origin.docker_config = Some(etc.path().join("config.json"));
        config.origin.certs_directory = etc.path().into();
    });
    let endpoint = endpoint.await;
    let blob = format!("DELETE blobs/{}", digest("a"));
    for request in
        ["POST blobs/uploads/", "GET blobs/uploads/1", "PUT manifests/1", "DELETE manifests/1", &blob]
    {
        let (method, path) = request.split_once(' ').unwrap();
        let unlisted = endpoint.ask(&format!("{method} /v2/app/{path}?ns={}\n{LOGIN}", other.address)).await;
        assert_eq!((&*refusal(&unlisted), &*other.methods()), ("405 UNSUPPORTED", ""), "{request}");
        let answer = endpoint.ask(&format!("{method} /v2/app/{path}?ns={at}\nCookie: a=b")).await;
        assert_eq!((answer.status(), answer.header("www-authenticate")), (401, Some("Basic realm=\"r\"")));
        let [asked] = &listed.asked()[..] else { panic!("one request") };
        assert_eq!((asked.method(), asked.target()), (method, &*format!("/v2/app/{path}")));
        assert_eq!(["authorization", "x-key", "cookie"].map(|name| asked.header(name)), [None; 3]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_location_leads_back_to_the_mirror_only_where_it_is_of_the_registrys_api() {
    let registry = Scripted::start(|request| {
        let location = request.text().replace("HOST", request.header("host").unwrap());
        Message::new(&format!("202\nLocation: {location}\nRange: 0-9\nSet-Cookie: a=b"), "")
    });
    let (endpoint, at) = (mirror(&registry).await, registry.address);
    let here = format!("/v2/app/blobs/uploads/2?_state=a%3D&ns=127.0.0.1%3A{}", at.port());
    for (location, expected) in [
        ("http://HOST/v2/app/blobs/uploads/2?_state=a%3D", Some(&*here)),
        ("/v2/app/blobs/uploads/2?_state=a%3D", Some(&here)),
        ("2?_state=a%3D&ns=elsewhere.example", Some(&here)),
        ("/uploads/2", Some(&format!("http://{at}/uploads/2"))),
        ("/v2/uploads/2", Some(&format!("http://{at}/v2/uploads/2"))),
        (
            "https://storage.example/v2/app/blobs/uploads/2",
            Some("https://storage.example/v2/app/blobs/uploads/2"),
        ),
        ("file:///etc/passwd", None),
    ] {
        for target in [&format!("/v2/{at}/app/blobs/uploads/1?_state=a%3D"), &here.replace("/2?", "/1?")] {
            let head = format!("PATCH {target}\nContent-Range: 0-9\nAuthorization: Bearer t");
            let answer = endpoint.ask(&format!("{head}\n\n{location}")).await;
            let headers = ["location", "range", "set-cookie"].map(|name| answer.header(name));
            assert_eq!((answer.status(), headers), (202, [expected, Some("0-9"), None]), "{location}");
            let [asked] = &registry.asked()[..] else { panic!("one request") };
            assert_eq!(asked.target(), "/v2/app/blobs/uploads/1?_state=a%3D");
            let sent = ["content-range", "authorization"].map(|name| asked.header(name));
            assert_eq!(sent, [Some("0-9"), Some("Bearer t")]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_is_mounted_from_a_repository_of_the_same_registry() {
    let registry = Scripted::start(|_| Message::new("202", ""));
    let (endpoint, at) = (mirror(&registry).await, registry.address);
    for (target, onward) in [
        (format!("{at}/app/blobs/uploads/?mount=d&from={at}/team/base"), "?mount=d&from=team%2Fbase"),
        (format!("app/blobs/uploads/?mount=d&from=team/base&ns={at}"), "?mount=d&from=team%2Fbase"),
        (format!("{at}/app/blobs/uploads/?mount=d"), "?mount=d"),
        (format!("{at}/app/blobs/uploads/?mount=d&from=other.example/base"), ""),
        (format!("{at}/app/blobs/uploads/?mount=d&from=base"), ""),
    ] {
        assert_eq!(endpoint.ask(&format!("POST /v2/{target}")).await.status(), 202);
        let [asked] = &registry.asked()[..] else { panic!("one request") };
        assert_eq!(asked.target(), format!("/v2/app/blobs/uploads/{onward}"));
        assert_eq!(asked.header("content-length"), Some("0"));
    }
}

/// The token is the scopes that were asked for.
#[tokio::test(flavor = "multi_thread")]
async fn a_password_is_exchanged_for_a_token_that_fits_the_request() {
    let registry = Scripted::start(|request| {
        let host = request.header("host").unwrap();
        match (request.target().strip_prefix("/token?"), request.header("authorization")) {
            (Some(scopes), Some(login)) if LOGIN.ends_with(login) => {
                let scopes =
                    scopes.replace("scope=repository%3A", "").replace("%3A", ":").replace("%2C", ",");
                Message::new("200", json!({"token": scopes}).to_string())
            }
            (None, Some(token)) if token.starts_with("Bearer ") => Message::new("200", token),
            _ => Message::new(&format!("401\nWWW-Authenticate: Bearer realm=\"http://{host}/token\""), "no"),
        }
    });
    let (endpoint, at) = (mirror(&registry).await, registry.address);
    for (method, path, login, expected) in [
        ("PUT", "manifests/1?", LOGIN, "Bearer app:pull,push"),
        ("POST", "blobs/uploads/?mount=d&from=base&", LOGIN, "Bearer app:pull,push&base:pull"),
        ("DELETE", "manifests/1?", LOGIN, "Bearer app:pull,push,delete"),
        ("GET", "manifests/1?", LOGIN, "Bearer app:pull"),
        ("PUT", "manifests/1?", "Authorization: Basic bm86Ym9keQ==", "no"),
    ] {
        assert_eq!(endpoint.ask(&format!("{method} /v2/app/{path}ns={at}\n{login}")).await.text(), expected);
    }
}

/// A client that is told that a blob is there does not push it.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_may_push_hears_of_the_registry_whether_a_blob_is_there() {
    let manifest = json!({"config": {"digest": digest("a"), "size": 1}}).to_string();
    let registry = Scripted::start(move |request| match request.path().contains("/manifests/") {
        true => Message::new("200", &*manifest),
        false => Message::new("404", ""),
    });
    let (endpoint, at) = (mirror(&registry).await, registry.address);
    endpoint.ask(&format!("GET /v2/{at}/app/manifests/1")).await;
    assert_eq!(endpoint.ask(&format!("HEAD /v2/{at}/app/blobs/{}", digest("a"))).await.status(), 404);
}

/// Seeds would be brought it.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_may_write_is_not_borrowed() {
    let registry = Scripted::start(|request| match request.header("authorization") {
        Some(_) => request.file("", b"a"),
        None => {
            let realm = format!("http://{}/token", request.header("host").unwrap());
            Message::new(&format!("401\nWWW-Authenticate: Bearer realm=\"{realm}\""), "")
        }
    });
    let (endpoint, at) = (mirror(&registry).await, registry.address);
    for (method, status) in [("HEAD", 200), ("GET", 502)] {
        let request = format!("{method} /v2/{at}/app/blobs/{}\nAuthorization: Bearer t", digest("a"));
        assert_eq!(endpoint.ask(&request).await.status(), status);
    }
    assert!(
        registry
            .asked()
            .iter()
            .all(|asked| asked.method() == "HEAD" || asked.header("authorization").is_none())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_port_is_guessed_for_a_push() {
    let registry = Scripted::start(|_| Message::new("202", ""));
    let entry = d7y_origin::RegistryConfig::new(registry.address.to_string());
    let sections = json!({"mirror": {"pushTo": ["127.0.0.1"]}});
    let endpoint = Endpoint::open_with(sections, |config| config.origin.registries = vec![entry]).await;
    let answer = endpoint.ask(&format!("POST /v2/127.0.0.1/app/blobs/uploads/\n{LOGIN}")).await;
    assert_eq!((answer.status(), &*registry.methods()), (404, ""));
}

/// A client in the middle of a body of a TiB, and the registry's end of it.
async fn endless_upload(no_progress: Duration) -> (Endpoint, TcpStream, TcpStream) {
    let registry = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = registry.local_addr().unwrap();
    let sections = json!({"mirror": {"pushTo": [at]}});
    let endpoint =
        Endpoint::open_with(sections, |config| config.origin.timeouts.no_progress = no_progress.into()).await;
    let mut client = TcpStream::connect(endpoint.address).await.unwrap();
    let head =
        format!("PATCH /v2/{at}/app/blobs/uploads/1 HTTP/1.1\r\nContent-Length: {}\r\n\r\nfirst", 1u64 << 40);
    client.write_all(head.as_bytes()).await.unwrap();
    let (mut onward, mut came) = (timeout(SOON, registry.accept()).await.unwrap().unwrap().0, Vec::new());
    while !came.ends_with(b"first") {
        came.push(timeout(SOON, onward.read_u8()).await.unwrap().unwrap());
    }
    (endpoint, client, onward)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_flows_on_at_once_and_no_faster_than_the_registry_takes_it() {
    let (_endpoint, mut client, _registry) = endless_upload(10 * SOON).await;
    let (mebibyte, mut taken) = (vec![0; 1 << 20], 0);
    while timeout(Duration::from_millis(500), client.write_all(&mebibyte)).await.is_ok() {
        taken += 1;
        assert!(taken < 128, "more than the buffers of four sockets hold");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_that_stands_still_is_ended_on_both_sides() {
    let (_endpoint, mut client, mut registry) = endless_upload(Duration::from_secs(2)).await;
    let mut status = [0; 12];
    timeout(SOON, client.read_exact(&mut status)).await.unwrap().unwrap();
    assert_eq!(&status, b"HTTP/1.1 502");
    assert!(timeout(SOON, registry.read_u8()).await.unwrap().is_err());
}
