//! The S3 gateway between a client and stores that sign and check with a Signature Version 4 of their own.

use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::scripted::{Endpoint, Message, Scripted};

const CLIENTS_SECRET: &str = "the-secret-of-the-clients";
const STORES_SECRET: &str = "the-secret-of-the-store";
const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

/// RFC 2104, for keys of up to 64 bytes.
fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    let padded = |pad: u8| (0..64).map(|at| key.get(at).unwrap_or(&0) ^ pad).collect::<Vec<_>>();
    let inner = Sha256::new().chain_update(padded(0x36)).chain_update(text).finalize();
    Sha256::new().chain_update(padded(0x5c)).chain_update(inner).finalize().to_vec()
}

/// S3 API reference, "Signature Calculations", for a request whose query is canonical as it stands.
fn signature(request: &Message, names: &str, secret: &str, (time, region): (&str, &str)) -> String {
    let query = request.target().split_once('?').unwrap_or_default().1;
    let query = query.split("&X-Amz-Signature=").next().unwrap();
    let headers: Vec<_> =
        names.split(';').map(|name| format!("{name}:{}\n", request.header(name).unwrap())).collect();
    let payload = request.header("x-amz-content-sha256").unwrap_or(UNSIGNED);
    let canonical = [request.method(), request.path(), query, &headers.concat(), names, payload].join("\n");
    let scope = [&time[..8], region, "s3", "aws4_request"];
    let key = scope.iter().fold(format!("AWS4{secret}").into_bytes(), |key, part| hmac(&key, part));
    let digest = hex::encode(Sha256::digest(canonical));
    hex::encode(hmac(&key, &format!("AWS4-HMAC-SHA256\n{time}\n{}\n{digest}", scope.join("/"))))
}

/// `20130524T000000Z`.
fn now() -> String {
    let now = rcgen::date_time_ymd(1970, 1, 1) + SystemTime::UNIX_EPOCH.elapsed().unwrap();
    let (month, day, (hour, minute, second)) = (u8::from(now.month()), now.day(), now.to_hms());
    format!("{}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z", now.year())
}

/// A request of [`Endpoint::ask`] with the signature of this key over all its headers, which are in lower case.
pub fn signed(id: &str, request: &str) -> String {
    let ((head, body), time) = (request.split_once("\n\n").unwrap_or((request, "")), now());
    let mut head = format!("{head}\nhost: gateway\nx-amz-date: {time}");
    if !head.contains("x-amz-content-sha256") {
        head += &format!("\nx-amz-content-sha256: {}", hex::encode(Sha256::digest(body)));
    }
    let mut names: Vec<_> = head.lines().skip(1).map(|line| line.split_once(':').unwrap().0).collect();
    names.sort_unstable();
    let (names, request) =
        (names.join(";"), Message { head: head.replacen('\n', " HTTP/1.1\n", 1), body: Vec::new() });
    let signature = signature(&request, &names, CLIENTS_SECRET, (&time, "any"));
    let credential = format!("{id}/{}/any/s3/aws4_request", &time[..8]);
    format!(
        "{head}\nauthorization: AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={names}, Signature={signature}\n\n{body}"
    )
}

/// True for a request with the store's own signature, in a header or in its URL, over all that S3 wants signed.
fn is_of_gateway(request: &Message) -> bool {
    let claim = request.header("authorization").unwrap_or(request.target());
    let field = |name: &str| claim.split_once(name).and_then(|(_, rest)| rest.split([',', '&']).next());
    let time = request.header("x-amz-date").or(field("X-Amz-Date="));
    let (Some(names), Some(time)) = (field("SignedHeaders="), time) else { return false };
    let sent = request.head.lines().skip(1).map(|line| line.split(':').next().unwrap().to_lowercase());
    let mut wanting = sent.filter(|name| name == "host" || name.starts_with("x-amz-"));
    let credential = format!("gateway/{}/eu-west-1/s3/aws4_request", &time[..8]);
    wanting.all(|name| names.split(';').any(|signed| signed == name))
        && field("Credential=").is_some_and(|said| said.replace("%2F", "/") == credential)
        && field("Signature=") == Some(&*signature(request, names, STORES_SECRET, (time, "eu-west-1")))
}

fn store(script: impl Fn(&Message) -> Message + Send + Sync + 'static) -> Scripted {
    Scripted::start(
        move |request| if is_of_gateway(request) { script(request) } else { Message::new("403", "forged") },
    )
}

/// The section `s3`, with the keys `all` and `some`; each store with its keys of `s3.stores`.
pub fn section(stores: &[(&Scripted, Value)]) -> Value {
    let key = |id, buckets| json!({"accessKeyId": id, "secretAccessKey": CLIENTS_SECRET, "access": "write", "buckets": buckets});
    let stores = stores.iter().map(|(store, keys)| {
        let mut all = json!({
            "buckets": ["*"], "endpoint": format!("http://{}", store.address), "region": "eu-west-1",
            "accessKeyId": "gateway", "secretAccessKey": STORES_SECRET,
        });
        all.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        all
    });
    json!({"keys": [key("all", json!(["*"])), key("some", json!(["first", "unnamed"]))], "stores": stores.collect::<Vec<_>>()})
}

async fn gateway(stores: &[(&Scripted, Value)]) -> Endpoint {
    Endpoint::open(json!({"s3": section(stores)})).await
}

/// The texts of the elements of this name, separated by spaces.
fn elements(answer: &Message, name: &str) -> String {
    let text = answer.text();
    text.split(&format!("<{name}>"))
        .skip(1)
        .map(|rest| rest.split('<').next().unwrap())
        .collect::<Vec<_>>()
        .join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_goes_on_with_the_stores_signature_and_the_headers_of_s3_alone() {
    let store = store(|_| Message::new("200\nETag: \"1\"", ""));
    let endpoint = gateway(&[(&store, json!({}))]).await;
    let kept = ["content-type: a/b", "cache-control: no-cache", "if-none-match: *", "x-amz-meta-a: b"];
    let dropped = [
        "cookie: a=b",
        "x-amz-security-token: a",
        "x-minio-force-delete: true",
        "x-http-method-override: DELETE",
    ];
    let headers = [kept, dropped].concat().join("\n");
    let answer =
        endpoint.ask(&signed("all", &format!("PUT /b/%C3%BC%20%2B?x-id=PutObject\n{headers}\n\nbody"))).await;
    assert_eq!((answer.status(), answer.header("etag")), (200, Some("\"1\"")), "{}", answer.text());
    let [put] = &store.asked()[..] else { panic!("one call") };
    assert_eq!((put.target(), put.text()), ("/b/%C3%BC%20%2B", "body".into()));
    assert_eq!(put.header("host"), Some(&*store.address.to_string()));
    let came = |line| put.head.contains(line);
    assert_eq!((kept.map(came), dropped.map(came)), ([true; 4], [false; 4]), "{}", put.head);
}

#[tokio::test(flavor = "multi_thread")]
async fn accept_encoding_reaches_the_store_unsigned() {
    let store = store(|request| match (request.path(), request.header("accept-encoding")) {
        ("/b/refused", Some("gzip")) => Message::new("403\nContent-Encoding: gzip", "a token"),
        (_, Some("gzip")) => request.file("ETag: \"1\"\nContent-Encoding: gzip", b"stored"),
        _ => Message::new("200", "decoded"),
    });
    let endpoint = gateway(&[(&store, json!({}))]).await;
    assert_eq!(endpoint.ask(&signed("all", "GET /b/a\naccept-encoding: gzip")).await.text(), "stored");
    assert!(store.asked().iter().all(|it| !it.header("authorization").unwrap().contains("accept-encoding")));
    // A compressed refusal cannot be searched for the gateway's credentials.
    let refused = endpoint.ask(&signed("all", "GET /b/refused\naccept-encoding: gzip")).await;
    assert_eq!(elements(&refused, "Code"), "AccessDenied");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_bucket_is_in_the_store_that_names_it() {
    let (naming, other) = (store(|_| Message::new("200", "")), store(|_| Message::new("200", "")));
    let endpoint =
        gateway(&[(&other, json!({})), (&naming, json!({"buckets": ["first", "second", "tables"]}))]).await;
    // The code of the refusal, and what each store is asked.
    for (request, expected) in [
        ("PUT /first/a", ["", "PUT", ""]),
        ("PUT /third/a", ["", "", "PUT"]),
        ("PUT /tables/a", ["", "PUT", ""]),
        ("PUT /minio/admin/v3/add-user", ["NoSuchBucket", "", ""]),
        ("GET /admin/user", ["NoSuchBucket", "", ""]),
        ("PUT /first/a\nx-amz-copy-source: second/a", ["", "PUT", ""]),
        ("PUT /first/a\nx-amz-copy-source: third/a", ["NotImplemented", "", ""]),
        ("PUT /third/a\nx-amz-copy-source: minio/a", ["NoSuchBucket", "", ""]),
    ] {
        let code = elements(&endpoint.ask(&signed("all", request)).await, "Code");
        assert_eq!([code, naming.methods(), other.methods()], expected, "{request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_told_of_no_bucket_that_it_does_not_open() {
    let store = store(|_| Message::new("200", "<Name>every</Name>"));
    for (buckets, of_all, of_some) in
        [(json!(["*"]), "every", "first unnamed"), (json!(["first", "second"]), "first second", "first")]
    {
        let endpoint = gateway(&[(&store, json!({"buckets": buckets}))]).await;
        let listed = async |id| elements(&endpoint.ask(&signed(id, "GET /")).await, "Name");
        assert_eq!([listed("all").await, listed("some").await], [of_all, of_some], "{buckets}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_swarm_answers_only_what_depends_on_nothing_but_the_object() {
    let store = store(|request| match request.path() {
        "/b/gone" => Message::new("404", "theirs"),
        "/b/empty" => Message::new("200\nETag: \"0\"", ""),
        "/b/untagged" => Message::new("200", "theirs"),
        "/b/packed" => Message::new("200\nETag: \"1\"\nContent-Encoding: gzip", "theirs"),
        _ if request.target().contains("X-Amz-Signature") => request.file("ETag: \"1\"", b"shared"),
        _ => Message::new("200\nETag: \"1\"", "theirs"),
    });
    let endpoint = gateway(&[(&store, json!({}))]).await;
    for (request, outcome, body) in [
        ("GET /b/a", "200 stored", "shared"),
        ("GET /b/ranged\nrange: bytes=-3", "206 stored", "red"),
        ("GET /b/matched\nif-match: \"1\"\nx-amz-checksum-mode: ENABLED", "200 stored", "shared"),
        ("GET /b/a\nx-amz-server-side-encryption-customer-key: a", "200 private", "theirs"),
        ("GET /b/a\nx-amz-expected-bucket-owner: 1", "200 private", "theirs"),
        ("GET /b/a\nif-match: \"0\"", "200 conditional", "theirs"),
        ("GET /b/a\nif-unmodified-since: Thu, 01 Jan 2015 00:00:00 GMT", "200 conditional", "theirs"),
        ("GET /b/a\nrange: bytes=6-", "200 ranges", "theirs"),
        ("GET /b/a\nrange: bytes=0-1,3-4", "200 ranges", "theirs"),
        ("GET /b/a?partNumber=1", "200 method", "theirs"),
        ("GET /b/a?tagging=", "200 method", "theirs"),
        ("GET /b/gone", "404 status", "theirs"),
        ("GET /b/empty", "200 no-length", ""),
        ("GET /b/untagged", "200 no-version", "theirs"),
        ("GET /b/packed", "200 varies", "theirs"),
    ] {
        let answer = endpoint.ask(&signed("all", request)).await;
        assert_eq!([answer.outcome(), answer.text()], [outcome, body], "{request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_to_another_region_succeeds_when_the_client_repeats_it() {
    let store = Scripted::start(|request| match is_of_gateway(request) {
        true => Message::new("200", ""),
        false => Message::new("400\nx-amz-bucket-region: eu-west-1", ""),
    });
    let endpoint = gateway(&[(&store, json!({"region": "us-east-1"}))]).await;
    for expected in [503, 200] {
        assert_eq!(endpoint.ask(&signed("all", "PUT /b/a//%2B%25\n\nbody")).await.status(), expected);
    }
    let last = store.asked().pop().unwrap();
    assert_eq!((last.target(), last.text()), ("/b/a//%2B%25", "body".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_version_is_an_object_of_its_own() {
    let store = store(|request| {
        let version = request.target().split_once("versionId=").map_or("newest", |(_, id)| &id[..6]);
        request.file(&format!("ETag: \"{version}\""), version.as_bytes())
    });
    let endpoint = gateway(&[(&store, json!({"revalidateAfter": "1h"}))]).await;
    for (query, expected) in
        [("", "newest"), ("?versionId=second", "second"), ("?versionId=oldest", "oldest"), ("", "newest")]
    {
        let answer = endpoint.ask(&signed("all", &format!("GET /b/a{query}"))).await;
        assert_eq!(answer.text(), expected);
        assert!(!answer.head.contains("bypass"), "{}", answer.head);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_knows_of_a_newer_object_ends_the_head_that_was_kept() {
    let tag = Arc::new(Mutex::new("\"old\""));
    let current = tag.clone();
    let store = store(move |_| {
        Message::new(&format!("200\nETag: {}\nDate: Thu, 01 Jan 2015 00:00:00 GMT", current.lock()), "a")
    });
    let endpoint = gateway(&[(&store, json!({"revalidateAfter": "1h"}))]).await;
    let first = endpoint.ask(&signed("all", "HEAD /b/a")).await;
    assert!(!first.head.contains("2015"), "clients set their clocks by it: {}", first.head);
    assert_eq!(store.methods(), "HEAD");
    *tag.lock() = "\"new\"";
    for (request, expected, asked) in [
        ("HEAD /b/a", "\"old\"", ""),
        ("GET /b/a\nif-match: \"new\"", "\"new\"", "GET"),
        ("HEAD /b/a", "\"new\"", "HEAD"),
        ("HEAD /b/a", "\"new\"", ""),
    ] {
        let answer = endpoint.ask(&signed("all", request)).await;
        assert_eq!((answer.header("etag"), &*store.methods()), (Some(expected), asked), "{request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_is_refused_never_reaches_the_store_whole() {
    let store = store(|_| Message::new("200", ""));
    let endpoint = gateway(&[(&store, json!({}))]).await;
    let of_other = format!("x-amz-content-sha256: {}", "0".repeat(64));
    let deletion = |bytes| format!("<Delete><Object><Key>{}</Key></Object></Delete>", "k".repeat(bytes));
    for (request, code, asked) in [
        (format!("PUT /b/a\n{of_other}\n\na"), "XAmzContentSHA256Mismatch", ""),
        (format!("PUT /b/a\n{of_other}\n\n{}", "a".repeat(200_000)), "XAmzContentSHA256Mismatch", ""),
        (format!("POST /b?delete=\n{of_other}\n\n{}", deletion(1)), "XAmzContentSHA256Mismatch", ""),
        // The keys in it could not be read here.
        (format!("POST /b?delete=\ncontent-encoding: gzip\n\n{}", deletion(1)), "InvalidArgument", ""),
        (
            format!("POST /b?delete=\nx-amz-content-sha256: {UNSIGNED}\n\n{}", deletion(2 << 20)),
            "InvalidArgument",
            "",
        ),
        (format!("POST /b?delete=\n\n{}", deletion(200_000)), "", "POST"),
    ] {
        let answer = endpoint.ask(&signed("all", &request)).await;
        assert_eq!([elements(&answer, "Code"), store.methods()], [code, asked], "{request:.120}");
    }
}
