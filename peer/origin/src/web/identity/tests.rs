use super::Sharing::{Cluster, Never, SameHeaders};
use super::Unshareable::{NoLength, NoStore, NoValidator, Private, VariesAlways};
use super::*;

const URL: &str = "https://files.example/a";
const NOW: &str = "Thu, 24 Dec 2026 10:00:00 GMT";

/// Abbreviations in the tables. `TO url` is the target of a redirect.
const WORDS: [(&str, &str); 7] = [
    ("HASH", "etag: \"0123456789abcdef0123456789abcdef-2\""),
    ("STRONG", "etag: \"1\""),
    ("WEAK", "etag: W/\"1\""),
    ("OLD", "last-modified: Mon, 01 Jun 2026 10:00:00 GMT"),
    ("SENT", "date: Thu, 24 Dec 2026 10:00:00 GMT"),
    ("NINE", "content-length: 9"),
    ("TO ", "location: "),
];

fn headers(lines: &str) -> HeaderMap {
    let lines = WORDS.iter().fold(lines.to_owned(), |lines, (word, line)| lines.replace(word, line));
    let pairs = lines.split('|').filter_map(|line| line.split_once(": "));
    pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

fn head(lines: &str) -> FileHead {
    let (asked, headers) = (Url::parse(URL).unwrap(), headers(lines));
    let answered = asked.join(text(&headers, http::header::LOCATION)).unwrap();
    FileHead::new(StatusCode::OK, headers, httpdate::parse_http_date(NOW).unwrap())
        .with_urls(&asked, &answered)
}

#[test]
fn sharing_without_request_headers() {
    for (response, expected) in [
        ("STRONG|NINE", Cluster),
        ("OLD|NINE", Cluster),
        ("WEAK|OLD|NINE", Cluster),
        ("STRONG|content-range: bytes 0-0/9", Cluster),
        ("STRONG|NINE|cache-control: no-cache|vary: Accept-Encoding, Cookie", Cluster),
        ("NINE", Never(NoValidator)),
        ("WEAK|NINE", Never(NoValidator)),
        ("etag: \"\"|NINE", Never(NoValidator)),
        ("OLD", Never(NoValidator)),
        ("STRONG", Never(NoLength)),
        ("SENT|NINE|last-modified: Thu, 24 Dec 2026 09:59:58 GMT", Cluster),
        ("SENT|NINE|last-modified: Thu, 24 Dec 2026 09:59:59 GMT", Never(NoValidator)),
        ("SENT|NINE|last-modified: Thu, 24 Dec 2026 11:00:00 GMT", Never(NoValidator)),
        ("NINE|last-modified: Thu, 24 Dec 2026 09:59:30 GMT", Never(NoValidator)),
        ("NINE|last-modified: Thu, 01 Jan 1970 00:00:01 GMT", Never(NoValidator)),
        ("NINE|last-modified: yesterday", Never(NoValidator)),
        ("STRONG|NINE|cache-control: max-age=9|cache-control: public, No-Store", Never(NoStore)),
        ("STRONG|NINE|cache-control: private=\"set-cookie\"", Never(Private)),
        ("STRONG|NINE|vary: origin, *", Never(VariesAlways)),
        ("STRONG|NINE|cache-control: private, max-age=0|TO /a?Expires=1&Signature=a", Cluster),
        ("OLD|NINE|cache-control: private|TO /a?Expires=1&Signature=a", Never(Private)),
    ] {
        assert_eq!(identify(&HeaderMap::new(), &head(response), None).sharing, expected, "{response}");
    }
}

#[test]
fn sharing_with_request_headers() {
    for (own, anonymous, expected) in [
        ("STRONG|NINE", Some("STRONG|NINE"), Cluster),
        ("STRONG|NINE|vary: accept", Some("STRONG|NINE|vary: accept"), Cluster),
        ("STRONG|NINE", None, SameHeaders),
        ("STRONG|NINE", Some("NINE"), SameHeaders),
        ("STRONG|NINE", Some("etag: \"2\"|NINE"), SameHeaders),
        ("STRONG|NINE", Some("STRONG|NINE|TO /sign-in"), SameHeaders),
        ("STRONG|NINE|TO /f?user=a", Some("STRONG|NINE|TO /f?user=guest"), SameHeaders),
        ("STRONG|NINE|TO https://a.example/f", Some("STRONG|NINE|TO https://guest.example/f"), SameHeaders),
        ("STRONG|NINE|vary: Authorization", Some("STRONG|NINE"), SameHeaders),
        ("STRONG|NINE", Some("STRONG|NINE|vary: Authorization"), SameHeaders),
        ("STRONG|NINE|cache-control: private", Some("STRONG|NINE"), SameHeaders),
        ("OLD|NINE", Some("OLD|NINE"), SameHeaders),
        ("OLD|NINE|TO /b", Some("OLD|NINE|TO /b"), SameHeaders),
        ("NINE|cache-control: private", Some("NINE"), Never(NoValidator)),
        ("STRONG|NINE|cache-control: private, no-store", Some("STRONG|NINE"), Never(NoStore)),
    ] {
        let found = identify(&headers("authorization: a"), &head(own), anonymous.map(head).as_ref());
        assert_eq!(found.sharing, expected, "{own} and {anonymous:?}");
    }
}

#[test]
fn versions_differ_when_content_may() {
    for (one, other, is_same) in [
        ("STRONG|NINE|TO /v1?key=a", "STRONG|NINE|TO https://mirror.example/v1?key=a", true),
        ("STRONG|NINE|TO /f?v=1", "STRONG|NINE|TO /f?v=2", false),
        ("HASH|NINE|TO /f?v=1", "HASH|NINE|TO /f?v=2", false),
        ("STRONG|NINE|TO /f?Expires=1&Signature=a", "STRONG|NINE|TO /f?Expires=2&Signature=b", true),
        ("STRONG|NINE|TO /f?v=1&Expires=1&Signature=a", "STRONG|NINE|TO /f?v=2&Expires=1&Signature=a", false),
        ("HASH|NINE|TO /f?jwt=1&Expires=1&Signature=a", "HASH|NINE|TO /f?jwt=2&Expires=1&Signature=b", true),
        ("etag: \"0x8D1\"|NINE|TO /f?jwt=1&sv=1&sig=a", "etag: \"0x8D1\"|NINE|TO /f?jwt=2&sv=1&sig=b", true),
        ("STRONG|NINE|TO /v1", "STRONG|NINE|TO /v2", false),
        ("OLD|NINE|TO /v1", "OLD|NINE|TO /v2", false),
        ("WEAK|OLD|NINE", "etag: W/\"2\"|OLD|NINE", false),
        ("WEAK|OLD|NINE", "OLD|NINE", false),
    ] {
        assert_eq!(head(one).version() == head(other).version(), is_same, "{one} and {other}");
    }
}

/// The response that showed the version, a later one, and whether that may contribute bytes without and with a digest.
#[test]
fn later_responses_have_to_confirm_the_version() {
    for (first, later, expected) in [
        ("STRONG|OLD|NINE", "STRONG", [true, true]),
        ("STRONG|OLD|NINE", "STRONG|content-range: bytes 3-8/9", [true, true]),
        ("STRONG|NINE", "", [false, false]),
        ("STRONG|NINE", "NINE", [false, true]),
        ("STRONG|OLD|NINE", "OLD|NINE", [false, true]),
        ("STRONG|NINE", "WEAK", [false, false]),
        ("STRONG|NINE", "etag: \"2\"|NINE", [false, false]),
        ("STRONG|NINE", "STRONG|content-range: bytes 3-8/10", [false, false]),
        ("OLD|NINE", "OLD", [true, true]),
        ("OLD|NINE", "NINE", [false, true]),
        ("WEAK|OLD|NINE", "WEAK|OLD", [true, true]),
        ("WEAK|OLD|NINE", "etag: W/\"2\"|OLD|NINE", [false, false]),
        ("STRONG|NINE", "STRONG|NINE|TO /storage", [true, true]),
        ("STRONG|NINE|TO /v1", "STRONG|NINE|TO /v1?key=b", [false, true]),
        ("STRONG|NINE|TO /v1", "STRONG|NINE|TO /v2", [false, true]),
        ("OLD|NINE|TO /v1", "OLD|NINE", [false, true]),
        ("NINE", "NINE", [true, true]),
        ("NINE", "", [false, true]),
        ("NINE", "x-repo-commit: 0a", [true, true]),
        ("NINE", "HASH", [true, true]),
        ("NINE", "TO /f?Expires=1&Signature=a", [true, true]),
        ("NINE", "HASH|content-type: text/html", [false, true]),
        ("NINE", "HASH|content-encoding: gzip", [false, true]),
        ("STRONG|NINE", "WEAK|x-repo-commit: 0a", [true, true]),
    ] {
        let confirms = |digest| head(later).confirms(&head(first).version(), digest);
        assert_eq!([None, Some(Sha256Digest([1; 32]))].map(confirms), expected, "{first}, then {later}");
    }
}

#[test]
fn only_a_vouched_version_is_resumed() {
    let one_off = |lines| FileVersion { step: Some(7), ..head(lines).version() };
    for (version, digest, expected) in [
        (one_off("STRONG"), None, true),
        (one_off("NINE"), Some(Sha256Digest([1; 32])), true),
        (one_off("NINE"), None, false),
        (one_off("WEAK|NINE"), None, false),
        (FileVersion::default(), None, false),
    ] {
        assert_eq!(is_resumable(&version, digest), expected, "{version:?}");
    }
}
