//! The signatures are the examples of the S3 API reference, "Authenticating Requests".

mod bodies;
mod requests;
mod signatures;

use std::time::Duration;

use d7y_chassis::config::Secret;

use super::signature::{Signer, parse_time};
use super::upload::Chain;
use super::*;
use crate::config::S3Access;

const ID: &str = "AKIAIOSFODNN7EXAMPLE";
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const TIME: &str = "20130524T000000Z";

const IN_HEADERS: &str = "GET /test.txt
host: examplebucket.s3.amazonaws.com
range: bytes=0-9
x-amz-content-sha256: e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855
x-amz-date: 20130524T000000Z
authorization: AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,\
SignedHeaders=host;range;x-amz-content-sha256;x-amz-date,Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41";

const IN_QUERY: &str = "GET /test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2F\
aws4_request&X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host&\
X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404
host: examplebucket.s3.amazonaws.com";

fn call(text: &str) -> Result<Call, S3Error> {
    let (method, target) = text.lines().next().unwrap().split_once(' ').unwrap();
    let headers = text.lines().skip(1).map(|line| line.split_once(": ").unwrap());
    let headers =
        headers.map(|(name, value)| (name.parse().unwrap(), value.as_bytes().try_into().unwrap())).collect();
    Call::parse(method.parse().unwrap(), &target.parse().unwrap(), headers)
}

fn key(access: S3Access) -> S3Key {
    S3Key {
        access_key_id: ID.into(),
        secret_access_key: Secret::new(SECRET),
        access,
        buckets: vec!["mine".into()],
    }
}

#[test]
fn a_signature_opens_its_own_request_for_its_own_time() {
    let check = |text: &str, later: u64| {
        let (mut call, now) = (call(text).unwrap(), parse_time(TIME).unwrap() + Duration::from_secs(later));
        let path = call.resource.path();
        authentication::authenticate(&mut call, &path, &[key(S3Access::Read)], now).err().map(|error| error.0)
    };
    assert_eq!([check(IN_HEADERS, 900), check(IN_HEADERS, 901)], [None, Some(Code::RequestTimeTooSkewed)]);
    assert_eq!([check(IN_QUERY, 86_400), check(IN_QUERY, 86_401)], [None, Some(Code::AccessDenied)]);
    for (from, to, expected) in [
        ("GET", "PUT", Code::SignatureDoesNotMatch),
        ("test.txt", "other", Code::SignatureDoesNotMatch),
        ("examplebucket", "other", Code::SignatureDoesNotMatch),
        ("T000000Z", "T001501Z", Code::RequestTimeTooSkewed),
        (ID, "other", Code::InvalidAccessKeyId),
        ("=host", "=host;host", Code::AuthorizationHeaderMalformed),
        ("\nhost", "\nx-amz-copy-source: a/b\nhost", Code::AccessDenied),
    ] {
        assert_eq!(
            [IN_HEADERS, IN_QUERY].map(|text| check(&text.replace(from, to), 0)),
            [Some(expected); 2],
            "{to}"
        );
    }
    assert_eq!(check(&IN_QUERY.replace('?', "?acl&"), 0), Some(Code::SignatureDoesNotMatch));
    assert_eq!(check("GET /mine/a", 0), Some(Code::AccessDenied));
}

#[test]
fn each_call_needs_its_access_and_none_leads_out_of_the_bucket() {
    use S3Access::{Admin, Read, Write};
    for (text, least) in [
        ("GET /", Some(Read)),
        ("GET /mine?list-type=2&prefix=../", Some(Read)),
        ("HEAD /mine/a..b//%252e%252e", Some(Read)),
        ("PUT /mine/a?partNumber=1&uploadId=x\nx-amz-copy-source: /mine/b?versionId=1", Some(Write)),
        ("POST /mine?delete", Some(Write)),
        ("PUT /mine/\nx-amz-acl: private", Some(Write)),
        ("PUT /mine/a\nx-amz-acl: private\nx-amz-acl: public-read", Some(Admin)),
        ("PUT /mine/a\nx-amz-grant-read: id=x", Some(Admin)),
        ("PUT /mine/a?acl", Some(Admin)),
        ("PUT /mine?policy", Some(Admin)),
        ("GET /mine?session", Some(Admin)),
        ("POST /mine", Some(Admin)),
        ("DELETE /mine/", Some(Admin)),
        ("DELETE /mine//", None),
        ("POST /?Action=AssumeRole", None),
        ("GET /?Action=AssumeRole", None),
        ("GET /other/a", None),
        ("GET /mine/a?versionId=x%2F..%2Fb", None),
        ("DELETE /mine/a?uploadId=x/../b", None),
        ("TRACE /mine/a", None),
        ("GET //other/a", None),
        ("GET /mine/../other/a", None),
        ("GET /mine%2F%2e%2E%5Cother/a", None),
        ("GET /mine/%ff", None),
        (&format!("GET /mine/{}", "k".repeat(1025)), None),
        ("PUT /mine/a\nx-amz-copy-source: other/b", None),
        ("PUT /mine/a\nx-amz-copy-source: mine/%2e%2e/other/b", None),
        ("PUT /mine/a\nx-amz-copy-source: arn:aws:s3:us-east-1:1:accesspoint/p/object/b", None),
    ] {
        let opens = |access: &S3Access| {
            call(text).and_then(|mut call| rights::check(&mut call, &key(*access))).is_ok()
        };
        assert_eq!([Read, Write, Admin].into_iter().find(opens), least, "{text}");
    }
}

/// All that the store is sent, and the error that ends it.
async fn sent(headers: &str, seed: &str, body: &str) -> (String, Option<Code>) {
    let chain =
        Chain { signer: Signer::new(SECRET, parse_time(TIME).unwrap(), "us-east-1"), previous: seed.into() };
    let mut headers = call(&format!("PUT /mine/a\nx-amz-content-sha256: {headers}")).unwrap().headers;
    let (mut parts, mut all) = (
        Upload::new(io::Cursor::new(body.to_owned()), &mut headers, Some(chain)).unwrap().parts(),
        String::new(),
    );
    loop {
        match parts.try_next().await {
            Ok(Some(part)) => all += str::from_utf8(&part).unwrap(),
            ended => return (all, ended.err().map(|error| of_upload(&error).unwrap().0)),
        }
    }
}

fn chunks(signatures: [&str; 3]) -> String {
    let chunk =
        |(bytes, signature)| format!("{bytes:x};chunk-signature={signature}\r\n{}\r\n", "a".repeat(bytes));
    [65_536, 1024, 0].into_iter().zip(signatures).map(chunk).collect()
}

#[tokio::test]
async fn the_end_of_a_wrong_body_never_goes_to_the_store() {
    let headers = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD\nx-amz-decoded-content-length: 66560";
    let seed = "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9";
    let body = chunks([
        "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648",
        "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497",
        "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9",
    ]);
    let of_digest = format!("{}\ncontent-length: 66560", signature::sha256_of(&[b'a'; 66_560]));
    for (headers, body, expected) in [
        (headers, &body[..], (66_560, None)),
        (headers, &body.replace("a\r\n0;", "b\r\n0;"), (65_536, Some(Code::SignatureDoesNotMatch))),
        (headers, &body.replace("b6c6", "b6c7"), (65_536, Some(Code::SignatureDoesNotMatch))),
        (headers, &body[..body.len() - 86], (65_536, Some(Code::IncompleteBody))),
        (&headers.replace("66560", "65536"), &body, (0, Some(Code::IncompleteBody))),
        (&headers.replace("66560", "66561"), &body, (65_536, Some(Code::IncompleteBody))),
        (headers, &body.replace("10000;", "ffffffffffffffff;"), (65_536, Some(Code::IncompleteBody))),
        (&of_digest, &"a".repeat(66_560), (66_560, None)),
        (&of_digest, &"b".repeat(66_560), (65_536, Some(Code::XAmzContentSHA256Mismatch))),
    ] {
        let (all, error) = sent(headers, seed, body).await;
        assert_eq!((all.len(), error), expected);
    }
}

#[tokio::test]
async fn a_trailing_checksum_goes_on_without_the_clients_signatures() {
    let headers = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER\nx-amz-decoded-content-length: 66560\nx-amz-trailer: x-amz-checksum-crc32c";
    let seed = "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e";
    let body = chunks([
        "b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2",
        "1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7",
        "2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992",
    ]);
    let checksum = "x-amz-checksum-crc32c:sOO8/Q==";
    let signature =
        "x-amz-trailer-signature:d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435";
    let body = format!("{}\r\n{checksum}\r\n{signature}\r\n\r\n", body.trim_end());
    let onward =
        format!("10000\r\n{}\r\n400\r\n{}\r\n0\r\n{checksum}\r\n\r\n", "a".repeat(65_536), "a".repeat(1024));
    assert!(sent(headers, seed, &body).await == (onward, None));
    assert_eq!(sent(headers, seed, &body.replace("sOO8", "sOO9")).await.1, Some(Code::SignatureDoesNotMatch));
}

#[test]
fn a_head_that_a_write_has_overtaken_is_not_kept() {
    let (mut heads, asked, since) =
        (Heads::default(), (Resource::parse("/mine/a").unwrap(), true), Instant::now());
    heads.put(asked.clone(), since, &HeaderMap::new());
    assert!(heads.get(&asked, Duration::MAX).is_some() && heads.get(&asked, Duration::ZERO).is_none());
    heads.forget(&asked.0);
    heads.put(asked.clone(), since, &HeaderMap::new());
    assert!(heads.get(&asked, Duration::MAX).is_none());
}

#[test]
fn no_key_of_a_deletion_leads_out_however_it_is_written() {
    let passes = |key| {
        call::check_deletions(format!("<?xml version=\"1.0\"?><Delete><Key>{key}</Key></Delete>").as_bytes())
            .is_ok()
    };
    assert!(passes("a/b..c&#xD;&amp;"));
    assert!(!["../b", "&#46;&#x2e;/b", "..&#47;b", "<![CDATA[../b]]>", ".<a/>./b"].into_iter().any(passes));
}
