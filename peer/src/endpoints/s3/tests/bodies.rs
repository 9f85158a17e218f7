//! The framings of uploads.

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};

use super::*;

const SIGNED: &str = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD";
const TRAILING: &str = "STREAMING-UNSIGNED-PAYLOAD-TRAILER\nx-amz-trailer: x-amz-checksum-crc32";
const CHECKSUM: &str = "x-amz-checksum-crc32:NSRBwg==";

/// `headers` begins with the value of `x-amz-content-sha256`.
fn headers_of(headers: &str) -> HeaderMap {
    call(&format!("PUT /mine/a\nx-amz-content-sha256: {headers}")).unwrap().headers
}

fn chain() -> Option<Chain> {
    Some(Chain {
        signer: Signer::new(SECRET, parse_time(TIME).unwrap(), "us-east-1"),
        previous: String::new(),
    })
}

#[test]
fn a_body_without_a_known_framing_and_length_is_refused_unread() {
    let (unknown, endless) = (Code::InvalidArgument, Code::MissingContentLength);
    let decoded = "x-amz-decoded-content-length";
    for (headers, chain, expected) in [
        ("STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD".to_owned(), chain(), unknown),
        ("unsigned-payload".into(), chain(), unknown),
        ("0".repeat(63), chain(), unknown),
        (format!("STREAMING-UNSIGNED-PAYLOAD-TRAILER\n{decoded}: 1"), chain(), unknown),
        (format!("{SIGNED}-TRAILER\n{decoded}: 1\nx-amz-trailer: x-amz-acl"), chain(), unknown),
        // Behind a URL of version 2 nothing could check the chunks.
        (format!("{SIGNED}\n{decoded}: 1"), None, unknown),
        (format!("{SIGNED}-TRAILER\n{decoded}: 1\nx-amz-trailer: x-amz-checksum-crc32"), None, unknown),
        ("UNSIGNED-PAYLOAD\ntransfer-encoding: chunked".into(), chain(), endless),
        ("UNSIGNED-PAYLOAD\ntransfer-encoding: chunked\ncontent-length: 1".into(), chain(), endless),
        (format!("{SIGNED}\ncontent-length: 100"), chain(), endless),
        (format!("{SIGNED}\n{decoded}: -1"), chain(), endless),
        (format!("{SIGNED}\n{decoded}: 18446744073709551615"), chain(), endless),
    ] {
        let refusal = Upload::new(io::Cursor::new(""), &mut headers_of(&headers), chain).err();
        assert_eq!(refusal.map(|error| error.0), Some(expected), "{headers}");
    }
}

/// A store keeps `Content-Encoding` with the object, and finds the end of the body by the others.
#[test]
fn the_headers_are_those_of_the_body_that_goes_on() {
    let lengths = "content-length: 200\nx-amz-decoded-content-length: 3";
    let digest = format!("{}\ncontent-length: 3\ncontent-encoding: gzip", "a".repeat(64));
    for (headers, expected) in [
        (
            format!("{SIGNED}\n{lengths}\ncontent-encoding: aws-chunked"),
            "UNSIGNED-PAYLOAD\ncontent-length: 3",
        ),
        (
            format!("{SIGNED}\n{lengths}\ncontent-encoding: aws-chunked, gzip\ncontent-encoding: br"),
            "UNSIGNED-PAYLOAD\ncontent-length: 3\ncontent-encoding: gzip,br",
        ),
        (
            format!(
                "{SIGNED}-TRAILER\n{lengths}\nx-amz-trailer: x-amz-checksum-crc32\ncontent-encoding: aws-chunked"
            ),
            &format!("{TRAILING}\nx-amz-decoded-content-length: 3\ncontent-encoding: aws-chunked"),
        ),
        (digest.clone(), &digest),
    ] {
        let mut onward = headers_of(&headers);
        Upload::new(io::Cursor::new(""), &mut onward, chain()).unwrap();
        assert_eq!(onward, headers_of(expected), "{headers}");
    }
}

#[tokio::test]
async fn chunks_are_framed_anew_and_nothing_but_the_checksum_follows_them() {
    let (headers, good) =
        (format!("{TRAILING}\nx-amz-decoded-content-length: 3"), format!("3\nabc\n0\n{CHECKSUM}\n\n"));
    for (body, is_sound) in [
        (good.clone(), true),
        (format!("1\na\n002\nbc\n0\n{CHECKSUM}\n\n"), true),
        ("3\nabc\n0\nX-Amz-Checksum-CRC32: NSRBwg==\n\n".into(), true),
        (format!("3\nabc\n0\nx-amz-acl:public-read\n{CHECKSUM}\n\nDELETE /mine/b HTTP/1.1\n\n"), true),
        (format!("2\nab\n0\n{CHECKSUM}\n\n"), false),
        (format!("4\nabcd\n0\n{CHECKSUM}\n\n"), false),
        (format!("3\nabc\n1\nd\n0\n{CHECKSUM}\n\n"), false),
        (format!("3\nabcd\n0\n{CHECKSUM}\n\n"), false),
        (format!("0\n\n{good}"), false),
        (format!("0x{good}"), false),
        (format!("-{good}"), false),
        (format!("{}{good}", "0".repeat(300)), false),
        (format!("3\nabc\n0\n{}{CHECKSUM}\n\n", "a:b\n".repeat(1000)), false),
        ("3\nabc\n0\nx-amz-checksum-crc32c:NSRBwg==\n\n".into(), false),
        ("3\nabc\n0\nx-amz-checksum-crc32:\n\n".into(), false),
        ("3\nabc\n0\n\n".into(), false),
        ("3\nabc\n".into(), false),
        ("3\nab".into(), false),
    ] {
        let expected = match is_sound {
            true => (good.replace('\n', "\r\n"), None),
            false => (String::new(), Some(Code::IncompleteBody)),
        };
        assert_eq!(sent(&headers, "", &body.replace('\n', "\r\n")).await, expected, "{body:.60?}");
    }
    assert_eq!(sent(&headers, "", &good).await.1, Some(Code::IncompleteBody), "lines end with CR LF");
}

#[tokio::test]
async fn an_empty_body_is_checked_like_any_other() {
    let end = format!("0\r\n{CHECKSUM}\r\n\r\n");
    let forged = format!("0;chunk-signature={}\r\n\r\n", "0".repeat(64));
    for (headers, body, expected) in [
        (signature::sha256_of(b"").to_uppercase(), "", ("", None)),
        (signature::sha256_of(b"a"), "", ("", Some(Code::XAmzContentSHA256Mismatch))),
        ("UNSIGNED-PAYLOAD\ncontent-length: 1".into(), "", ("", Some(Code::IncompleteBody))),
        (format!("{TRAILING}\nx-amz-decoded-content-length: 0"), &end, (&*end, None)),
        (
            format!("{SIGNED}\nx-amz-decoded-content-length: 0"),
            &forged,
            ("", Some(Code::SignatureDoesNotMatch)),
        ),
        (
            format!("{SIGNED}\nx-amz-decoded-content-length: 0"),
            "0\r\n\r\n",
            ("", Some(Code::SignatureDoesNotMatch)),
        ),
    ] {
        let (all, error) = sent(&headers, "", body).await;
        assert_eq!((&*all, error), expected, "{headers}");
    }
}

#[tokio::test]
async fn a_chunk_of_a_terabyte_goes_on_while_it_comes() {
    let mut headers = headers_of(&format!("{TRAILING}\nx-amz-decoded-content-length: {}", 1u64 << 40));
    let body = BufReader::new(io::Cursor::new("10000000000\r\n").chain(tokio::io::repeat(7)));
    let first = Upload::new(body, &mut headers, None).unwrap().parts().try_next().await.unwrap().unwrap();
    assert!(first.len() < 1 << 20, "{} bytes were held", first.len());
}

#[tokio::test(start_paused = true)]
async fn a_slow_upload_goes_on_and_one_that_stands_still_ends() {
    let (mut client, body) = tokio::io::duplex(1 << 20);
    let mut headers = headers_of("UNSIGNED-PAYLOAD\ncontent-length: 1000000");
    let mut parts = Upload::new(BufReader::new(body), &mut headers, None).unwrap().parts();
    for _ in 0..3 {
        let sending = async {
            tokio::time::sleep(Duration::from_secs(100)).await;
            client.write_all(&[7; 64 << 10]).await.unwrap();
        };
        assert!(tokio::join!(parts.try_next(), sending).0.unwrap().is_some());
    }
    let since = tokio::time::Instant::now();
    let ended = of_upload(&parts.try_next().await.unwrap_err()).unwrap();
    assert_eq!((ended.0, since.elapsed().as_secs()), (Code::RequestTimeout, 120));
}
