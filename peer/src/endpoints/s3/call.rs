//! A request of S3's API, decoded once. Rights are checked on this, and the store is sent this, so both read the same.

use http::{HeaderMap, Method, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::error::{Code, S3Error};
use crate::config::is_bucket;

const MAX_KEY_BYTES: usize = 1024;
/// Each may become a header.
const MAX_PARAMETERS: usize = 100;
/// RFC 3986, section 2.3.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_PATHS: &AsciiSet = &RESERVED.remove(b'/');

#[derive(Debug, Clone)]
pub struct Call {
    pub method: Method,
    pub resource: Resource,
    pub query: Query,
    pub headers: HeaderMap,
}

/// An object; without a key a bucket; without both the service.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Resource {
    pub bucket: String,
    pub key: String,
}

#[derive(Debug, Clone, Default)]
pub struct Query(pub Vec<(String, String)>);

impl Call {
    pub fn parse(method: Method, uri: &Uri, headers: HeaderMap) -> Result<Self, S3Error> {
        let query = Query::parse(uri.query().unwrap_or_default())?;
        Ok(Self { method, resource: Resource::parse(uri.path())?, query, headers })
    }

    pub fn is_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD)
    }
}

impl Resource {
    pub fn parse(path: &str) -> Result<Self, S3Error> {
        let path = percent_decode_str(path)
            .decode_utf8()
            .map_err(|_| S3Error(Code::InvalidArgument, "a key must be UTF-8"))?;
        let path = path.strip_prefix('/').unwrap_or(&path);
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        S3Error(Code::InvalidBucketName, "the path does not begin with a bucket")
            .unless(path.is_empty() || is_bucket(bucket))?;
        S3Error(Code::KeyTooLongError, "a key must not be longer than 1,024 bytes")
            .unless(key.len() <= MAX_KEY_BYTES)?;
        // A store, or a proxy before it, may resolve them: to another bucket, or to the bucket itself.
        let parts = || key.split(['/', '\\']);
        let stays = key.is_empty()
            || (parts().all(|part| !matches!(part, "." | "..")) && parts().any(|part| !part.is_empty()));
        S3Error(
            Code::InvalidArgument,
            "keys with . or .. between slashes, or with only slashes, are not supported",
        )
        .unless(stays)?;
        Ok(Self { bucket: bucket.to_owned(), key: key.to_owned() })
    }

    /// `/BUCKET/KEY`, encoded.
    pub fn path(&self) -> String {
        let slash = if self.key.is_empty() { "" } else { "/" };
        format!("/{}{slash}{}", self.bucket, encoded_path(&self.key))
    }
}

const LEADS_OUT: S3Error =
    S3Error(Code::InvalidArgument, "keys and ids with . or .. between slashes are not supported");

fn has_dots(text: &str) -> bool {
    text.split(['/', '\\', '<', '>']).any(|part| matches!(part.trim(), "." | ".."))
}

/// The same rule for the XML of DeleteObjects, in which no dot and no slash may be written in another way than as itself.
pub fn check_deletions(body: &[u8]) -> Result<(), S3Error> {
    let text = str::from_utf8(body).map_err(|_| LEADS_OUT)?;
    let is_harmless = |reference: &str| {
        let digits = reference.split(';').next().unwrap_or_default();
        let code = digits.strip_prefix('x').map_or(digits.parse(), |hex| u32::from_str_radix(hex, 16));
        code.ok().and_then(char::from_u32).is_some_and(|c| !"./\\".contains(c))
    };
    LEADS_OUT.unless(
        !has_dots(text)
            && !text.contains("<!")
            && !text.contains('\0')
            && text.split("&#").skip(1).all(is_harmless),
    )
}

pub fn encoded_path(path: &str) -> String {
    utf8_percent_encode(path, IN_PATHS).to_string()
}

impl Query {
    pub fn parse(text: &str) -> Result<Self, S3Error> {
        let mut query = Self::default();
        for (name, value) in url::form_urlencoded::parse(text.as_bytes()).into_owned() {
            let fits = query.0.len() < MAX_PARAMETERS && query.get(&name).is_none();
            S3Error(
                Code::InvalidArgument,
                "the query has a duplicate parameter, or more than 100 parameters",
            )
            .unless(fits)?;
            // Stores make paths of them.
            let is_id = matches!(name.as_str(), "versionId" | "uploadId") || name.ends_with("-id-marker");
            LEADS_OUT.unless(!(is_id && has_dots(&value)))?;
            query.0.push((name, value));
        }
        Ok(query)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub fn take(&mut self, name: &str) -> Option<String> {
        self.0.extract_if(.., |(known, _)| known == name).next().map(|(_, value)| value)
    }

    /// True when it has no parameter but these, which are separated by spaces.
    pub fn is_within(&self, names: &str) -> bool {
        self.0.iter().all(|(name, _)| names.split_whitespace().any(|known| known == name))
    }

    /// Sorted and encoded, as it is signed.
    pub fn canonical(&self) -> String {
        let encoded = |text| utf8_percent_encode(text, RESERVED).to_string();
        let mut pairs: Vec<_> = self.0.iter().map(|(name, value)| [encoded(name), encoded(value)]).collect();
        pairs.sort();
        pairs.iter().map(|pair| pair.join("=")).collect::<Vec<_>>().join("&")
    }
}
