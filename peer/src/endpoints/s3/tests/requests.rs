//! The decoding of calls, and what follows from them before a store is asked.

use super::*;

#[test]
fn a_path_is_decoded_once_and_reaches_the_store_as_the_same_key() {
    let (longest, too_long) =
        (format!("/b/{}", "%C3%BC".repeat(512)), format!("/b/{}k", "%C3%BC".repeat(512)));
    for (path, expected) in [
        ("/", Ok("/")),
        ("/b/", Ok("/b")),
        ("/Old_Style.b-1/k", Ok("/Old_Style.b-1/k")),
        ("/b//a//", Ok("/b//a//")),
        ("/b/a+b%20c", Ok("/b/a%2Bb%20c")),
        ("/b/%3Facl%23", Ok("/b/%3Facl%23")),
        ("/b/%0D%0Aa:%20b", Ok("/b/%0D%0Aa%3A%20b")),
        ("/b/%252e%252e/100%", Ok("/b/%252e%252e/100%25")),
        ("/b/.../.a/a.", Ok("/b/.../.a/a.")),
        (&longest, Ok(&*longest)),
        (&too_long, Err(Code::KeyTooLongError)),
        ("/b/./a", Err(Code::InvalidArgument)),
        ("/b/a/..", Err(Code::InvalidArgument)),
        ("/b/%5C", Err(Code::InvalidArgument)),
        ("/b/%C0%AE%C0%AE/a", Err(Code::InvalidArgument)),
        // A bucket may become a part of the store's host.
        ("/evil.example%23/k", Err(Code::InvalidBucketName)),
        ("/a@evil.example/k", Err(Code::InvalidBucketName)),
        ("/a:80/k", Err(Code::InvalidBucketName)),
        ("/a..b/k", Err(Code::InvalidBucketName)),
        ("/../k", Err(Code::InvalidBucketName)),
        ("/_admin/k", Err(Code::InvalidBucketName)),
        ("/*/k", Err(Code::InvalidBucketName)),
        (&format!("/{}", "b".repeat(256)), Err(Code::InvalidBucketName)),
    ] {
        let onward = Resource::parse(path).map(|resource| resource.path()).map_err(|error| error.0);
        assert_eq!(onward, expected.map(str::to_owned), "{path:.40}");
    }
}

#[test]
fn a_query_has_one_reading() {
    let many = |count: usize| (0..count).map(|number| format!("{number:03}=")).collect::<Vec<_>>().join("&");
    for (query, expected) in [
        ("uploads&&", Some("uploads=")),
        ("prefix=a%26acl%3D", Some("prefix=a%26acl%3D")),
        ("prefix=a;acl", Some("prefix=a%3Bacl")),
        ("uploadId=a.b..c/d", Some("uploadId=a.b..c%2Fd")),
        ("versionId=1&versionId=2", None),
        ("versionId=1&version%49d=2", None),
        ("versionId=..", None),
        ("uploadId=a%5C..%5Cb", None),
        ("version-id-marker=../b", None),
        (&many(100), Some(&*many(100))),
        (&many(101), None),
    ] {
        assert_eq!(
            Query::parse(query).ok().map(|query| query.canonical()).as_deref(),
            expected,
            "{query:.40}"
        );
    }
}

#[test]
fn the_store_is_told_the_source_of_a_copy_as_it_was_checked() {
    for (source, expected) in [
        ("mine/a", Some("/mine/a")),
        ("%2Fmine%2Fa%2Fb", Some("/mine/a/b")),
        ("/mine/a+b%2Bc", Some("/mine/a%20b%2Bc")),
        ("/mine/ü", Some("/mine/%C3%BC")),
        ("/mine/a%3FversionId=1", Some("/mine/a%3FversionId%3D1")),
        ("/mine/a?versionId=x/y", Some("/mine/a?versionId=x%2Fy")),
        ("/mine/a\nx-amz-copy-source: /other/a", Some("/mine/a")),
        ("/mine/a?versionId=../../other/a", None),
        ("/mine/a?acl", None),
        ("/mine/", None),
        ("/", None),
        ("http://other/mine/a", None),
    ] {
        let mut call = call(&format!("PUT /mine/b\nx-amz-copy-source: {source}")).unwrap();
        let checked = rights::check(&mut call, &key(S3Access::Write));
        let told: Vec<_> = call.headers.values().map(|value| value.to_str().unwrap()).collect();
        assert_eq!(checked.ok().map(|_| told), expected.map(|header| vec![header]), "{source}");
    }
}

#[test]
fn what_outlasts_or_outreaches_an_object_is_for_admins() {
    use S3Access::{Admin, Read, Write};
    for (text, least) in [
        ("GET /mine/a?response-content-disposition=inline&partNumber=1", Read),
        ("GET /mine?policy", Admin),
        ("GET /mine?list-type=2&policy", Admin),
        ("POST /mine/a?uploads", Write),
        ("POST /mine/a?restore", Admin),
        ("PUT /mine/a?tagging", Write),
        ("PUT /mine?tagging", Admin),
        ("PUT /mine?versioning", Admin),
        ("PUT /mine/a?retention", Admin),
        ("PUT /mine/a?legal-hold", Admin),
        ("POST /mine?delete&policy", Admin),
        ("PUT /mine/a\nx-amz-acl: bucket-owner-full-control", Write),
        ("PUT /mine/a\nx-amz-acl: authenticated-read", Admin),
        ("PUT /mine/a\nx-amz-meta-my_name: a", Write),
        ("PUT /mine/a\nx-amz-grant_read: id=x", Admin),
        ("PUT /mine/a\nx-amz-copy_source: other/a", Admin),
        ("PUT /mine/a\nx-amz-object-lock-mode: COMPLIANCE", Admin),
        ("PUT /mine/a\nx-amz-rename-source: /other/a", Admin),
        ("PUT /mine/a\nx-amz-meta-snowball-auto-extract: true", Admin),
        ("PUT /mine\nx-amz-bucket-object-lock-enabled: true", Admin),
        ("DELETE /mine/a?versionId=1\nx-amz-bypass-governance-retention: true", Admin),
        ("GET /mine/a\nx-amz-target: Other.Api", Admin),
    ] {
        let opens = |access: &S3Access| rights::check(&mut call(text).unwrap(), &key(*access)).is_ok();
        assert_eq!([Read, Write, Admin].into_iter().find(opens), Some(least), "{text}");
    }
}

#[test]
fn a_write_ends_the_heads_of_all_names_that_may_be_its_object() {
    let known = ["/mine/a/b", "/mine/c", "/other/a/b"];
    for (written, kept) in [
        ("/mine/a/b", [false, true, true]),
        ("/mine//a//b", [false, true, true]),
        ("/mine/a", [true, true, true]),
    ] {
        for checksums in [false, true] {
            let (mut heads, asked) =
                (Heads::default(), known.map(|path| (Resource::parse(path).unwrap(), checksums)));
            asked.iter().for_each(|asked| heads.put(asked.clone(), Instant::now(), &HeaderMap::new()));
            heads.forget(&Resource::parse(written).unwrap());
            assert_eq!(asked.map(|asked| heads.get(&asked, Duration::MAX).is_some()), kept, "{written}");
        }
    }
}

#[test]
fn a_head_answers_its_own_question_only_and_a_long_one_is_not_kept() {
    let asked = |path, checksums| (Resource::parse(path).unwrap(), checksums);
    let mut heads = Heads::default();
    heads.put(asked("/mine/a/b", false), Instant::now(), &HeaderMap::new());
    let long = HeaderMap::from_iter([(ETAG, web::value("a".repeat(4096)))]);
    heads.put(asked("/mine/long", false), Instant::now(), &long);
    let questions = [("/mine/a/b", false), ("/mine/a//b", false), ("/mine/a/b", true), ("/mine/long", false)];
    let known =
        questions.map(|(path, checksums)| heads.get(&asked(path, checksums), Duration::MAX).is_some());
    assert_eq!(known, [true, false, false, false]);
}

/// Clients try again, correct their clocks or give up by these (S3 API reference, "List of error codes").
#[tokio::test]
async fn errors_have_the_names_and_statuses_of_s3() {
    for (code, name, status) in [
        (Code::AccessDenied, "AccessDenied", 403),
        (Code::AuthorizationHeaderMalformed, "AuthorizationHeaderMalformed", 400),
        (Code::IncompleteBody, "IncompleteBody", 400),
        (Code::InvalidAccessKeyId, "InvalidAccessKeyId", 403),
        (Code::InvalidBucketName, "InvalidBucketName", 400),
        (Code::MissingContentLength, "MissingContentLength", 411),
        (Code::NoSuchBucket, "NoSuchBucket", 404),
        (Code::NotImplemented, "NotImplemented", 501),
        (Code::RequestTimeTooSkewed, "RequestTimeTooSkewed", 403),
        (Code::RequestTimeout, "RequestTimeout", 400),
        (Code::ServiceUnavailable, "ServiceUnavailable", 503),
        (Code::SignatureDoesNotMatch, "SignatureDoesNotMatch", 403),
    ] {
        let (head, body) = S3Error(code, "why").answer().into_parts();
        let body = String::from_utf8(gathered(body).await.unwrap().into()).unwrap();
        assert!(
            head.status == status && body.contains(&format!("<Error><Code>{name}</Code>")),
            "{head:?} {body}"
        );
    }
}
