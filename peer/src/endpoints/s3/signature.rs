//! AWS Signature Version 4, for checking and for signing (S3 API reference, "Authenticating Requests"; `docs/adr/0017`).

use std::time::SystemTime;

use ring::digest::{SHA256, digest};
use ring::hmac;

use super::call::Call;

pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";
pub const CONTENT_SHA256: &str = "x-amz-content-sha256";
pub const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

/// A secret at one time and in one region.
pub struct Signer {
    key: hmac::Key,
    /// `20130524T000000Z`.
    pub time: String,
    /// `20130524/us-east-1/s3/aws4_request`.
    pub scope: String,
}

/// The things that have signatures, each by its sha256 in hex.
#[derive(Clone, Copy)]
pub enum Signed<'a> {
    Request(&'a str),
    Chunk { previous: &'a str, sha256: &'a str },
    Trailer { previous: &'a str, sha256: &'a str },
}

impl Signer {
    pub fn new(secret: &str, time: SystemTime, region: &str) -> Self {
        let time = humantime::format_rfc3339_seconds(time).to_string().replace(['-', ':'], "");
        let parts = [&time[..8], region, "s3", "aws4_request"];
        let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let derive = |from, part: &&str| key(hmac::sign(&from, part.as_bytes()).as_ref());
        Self {
            key: parts.iter().fold(key(format!("AWS4{secret}").as_bytes()), derive),
            scope: parts.join("/"),
            time,
        }
    }

    pub fn sign(&self, what: Signed<'_>) -> String {
        hex::encode(hmac::sign(&self.key, self.text(what).as_bytes()))
    }

    /// In constant time.
    pub fn has_signed(&self, what: Signed<'_>, signature: &str) -> bool {
        hex::decode(signature)
            .is_ok_and(|tag| hmac::verify(&self.key, self.text(what).as_bytes(), &tag).is_ok())
    }

    fn text(&self, what: Signed<'_>) -> String {
        let Self { time, scope, .. } = self;
        match what {
            Signed::Request(sha256) => format!("{ALGORITHM}\n{time}\n{scope}\n{sha256}"),
            Signed::Chunk { previous, sha256 } => {
                format!("{ALGORITHM}-PAYLOAD\n{time}\n{scope}\n{previous}\n{}\n{sha256}", sha256_of(b""))
            }
            Signed::Trailer { previous, sha256 } => {
                format!("{ALGORITHM}-TRAILER\n{time}\n{scope}\n{previous}\n{sha256}")
            }
        }
    }
}

/// The sha256 of the canonical request. `names` are those of the signed headers, separated by semicolons.
pub fn canonical(call: &Call, path: &str, names: &str, payload: &str) -> String {
    let mut text = format!("{}\n{path}\n{}\n", call.method, call.query.canonical()).into_bytes();
    for name in names.split(';') {
        let values = call.headers.get_all(name).into_iter().map(|value| {
            let words = value.as_bytes().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
            words.collect::<Vec<_>>().join(&b' ')
        });
        text.extend([name.as_bytes(), b":", &values.collect::<Vec<_>>().join(&b','), b"\n"].concat());
    }
    text.extend(format!("\n{names}\n{payload}").bytes());
    sha256_of(&text)
}

pub fn sha256_of(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}

/// Of a text such as [`Signer::time`].
pub fn parse_time(text: &str) -> Option<SystemTime> {
    let text = Some(text).filter(|text| text.len() == 16 && text.is_ascii())?;
    let spaced = format!("{}-{}-{}:{}:{}", &text[..4], &text[4..6], &text[6..11], &text[11..13], &text[13..]);
    humantime::parse_rfc3339(&spaced).ok()
}
