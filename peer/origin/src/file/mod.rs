//! Files of HTTP origins, as curl would get them: any URL, redirects, the caller's own headers.
//!
//! [`Origin::find_file`] says which version there is, [`Origin::open_file`] reads that version and no other: an answer that is of
//! another one ends the read. A large file is read over several connections at once, where the origin gives parts and that is faster.

mod client;
mod stream;
mod width;

pub use client::version_of;
pub(crate) use client::{is_of_version, marks_of, start_of};
pub use stream::FileStream;

use std::sync::Arc;

use d7y_types::{ByteRange, FileRef, FileVersion};
use http::header::{
    ACCEPT_ENCODING, CONNECTION, CONTENT_LENGTH, HOST, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE,
    IF_UNMODIFIED_SINCE, RANGE, TRANSFER_ENCODING,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use url::Url;

use crate::addresses::Reach;
use crate::error::OriginError;
use crate::file::client::{FileClient, Part};
use crate::origin::Origin;
use crate::proxy::{Proxies, decoded};
use crate::registry::Registries;

/// Headers that are about the connection, or about the part and the version that are asked for: those are not the caller's.
const OURS: [HeaderName; 11] = [
    ACCEPT_ENCODING,
    CONNECTION,
    CONTENT_LENGTH,
    HOST,
    IF_MATCH,
    IF_MODIFIED_SINCE,
    IF_NONE_MATCH,
    IF_RANGE,
    IF_UNMODIFIED_SINCE,
    RANGE,
    TRANSFER_ENCODING,
];

/// With what right a file is read.
#[derive(Clone, Default)]
pub struct FileAccess {
    pub(crate) headers: HeaderMap,
    /// Another peer has named the URL: what only this machine can reach is not for it.
    of_stranger: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is no header that can be sent; write it as `Name: value`")]
pub struct HeaderError(String);

impl FileAccess {
    /// With the caller's own headers, which go to the host of the URL only.
    ///
    /// # Errors
    /// A header is malformed, or is not the caller's to send.
    pub fn with_headers<'a>(
        headers: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, HeaderError> {
        let mut parsed = HeaderMap::new();
        for (name, value) in headers {
            let known =
                HeaderName::from_bytes(name.trim().as_bytes()).ok().filter(|name| !OURS.contains(name));
            let value = HeaderValue::from_str(value.trim()).ok();
            let (Some(known), Some(mut value)) = (known, value) else {
                return Err(HeaderError(name.chars().take(64).collect()));
            };
            value.set_sensitive(true);
            parsed.append(known, value);
        }
        Ok(Self { headers: parsed, of_stranger: false })
    }

    pub fn of_stranger() -> Self {
        Self { headers: HeaderMap::new(), of_stranger: true }
    }

    /// True when the caller gave headers, so the file may be one that not everybody can read.
    pub fn has_headers(&self) -> bool {
        !self.headers.is_empty()
    }
}

impl std::fmt::Debug for FileAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} secret headers", self.headers.len())
    }
}

/// As it is sent and named: http or https, without fragment, user and password, which come back as a header.
///
/// # Errors
/// The text is not an http or https URL with a host.
pub fn file_url(text: &str) -> Result<(String, Option<String>), OriginError> {
    // Neither a query nor a login is shown.
    let shown = text.split('?').next().unwrap_or_default().rsplit('@').next().unwrap_or_default();
    let bad = || OriginError::Url(shown.chars().take(256).collect());
    let mut url = Url::parse(text).map_err(|_| bad())?;
    if !matches!(url.scheme(), "http" | "https") || !url.has_host() {
        return Err(bad());
    }
    url.set_fragment(None);
    let login = (!url.username().is_empty() || url.password().is_some()).then(|| {
        use base64::Engine;
        let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let login = decoded(&login).unwrap_or(login);
        format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(login))
    });
    let cleared = url.set_username("").and_then(|()| url.set_password(None));
    cleared.map_err(|()| bad())?;
    Ok((url.into(), login))
}

impl Origin {
    /// The current version of a file; asks for none of its bytes, or for one.
    ///
    /// # Errors
    /// Only what retrying did not or could not mend.
    pub async fn find_file(&self, url: &str, access: &FileAccess) -> Result<FileVersion, OriginError> {
        let client = self.file_client(url, access)?;
        client
            .patiently(async |client, patience| {
                let head = client.ask(Part::Head, patience).await?;
                if head.status.is_success() {
                    return Ok(head.version());
                }
                // Who signs URLs signs the method too; others know no HEAD.
                let may_get = [400, 403, 405, 501].contains(&head.status.as_u16());
                if !may_get {
                    return Err(head.refusal());
                }
                let first = client.ask(Part::Range(0..1), patience).await?;
                match first.status {
                    // Of no bytes there is no first one.
                    StatusCode::RANGE_NOT_SATISFIABLE => Ok(first.version()),
                    status if status.is_success() => Ok(first.version()),
                    _ => Err(first.refusal()),
                }
            })
            .await
    }

    /// Reads this version of a file from this byte on.
    ///
    /// # Errors
    /// Only what retrying did not or could not mend; [`OriginError::Changed`] when there is another version by now.
    pub fn open_file(
        &self,
        file: &FileRef,
        access: &FileAccess,
        from: u64,
    ) -> Result<FileStream, OriginError> {
        let client = match file.is_proxied {
            true => FileClient {
                is_proxied: true,
                ..self.for_proxy()?.file_client(&file.url, &FileAccess::default())?
            },
            false => self.file_client(&file.url, access)?,
        };
        Ok(FileStream::new(client, file.version.clone(), from))
    }

    /// As [`Self::open_file`], from its first byte, for who has no more than a URL.
    ///
    /// # Errors
    /// As [`Self::open_file`].
    pub fn open_version(
        &self,
        url: &str,
        version: FileVersion,
        access: &FileAccess,
    ) -> Result<FileStream, OriginError> {
        Ok(FileStream::new(self.file_client(url, access)?, version, 0))
    }

    /// A range of this version of a file, which has to fit in memory.
    ///
    /// # Errors
    /// As [`Self::open_file`]; and the origin has to give ranges.
    pub async fn read_file_part(
        &self,
        url: &str,
        version: FileVersion,
        access: &FileAccess,
        part: ByteRange,
    ) -> Result<Vec<u8>, OriginError> {
        stream::part(self.file_client(url, access)?, version, part.offset..part.end()).await
    }

    fn file_client(&self, url: &str, access: &FileAccess) -> Result<FileClient, OriginError> {
        let (url, _) = file_url(url)?;
        let url = Url::parse(&url).map_err(|_| OriginError::Url(String::new()))?;
        let registries = if access.of_stranger { self.strangers()? } else { self.registries.clone() };
        let client = registries.client(&crate::transport::host_and_port(&url));
        let (transport, headers, retry) =
            (self.fetcher.transport.clone(), access.headers.clone(), self.retry.clone());
        Ok(FileClient { transport, client, url, headers, retry, is_proxied: false })
    }

    /// Clients that reach nothing that only this machine can reach.
    pub(crate) fn strangers(&self) -> Result<Arc<Registries>, OriginError> {
        let made = self.strangers.get_or_init(|| {
            let proxies = Proxies::clone(&self.fetcher.transport.proxies);
            let proxies = Arc::new(proxies.within(Reach::guarded(self.config.hosts())));
            Registries::new(&self.config, &proxies).ok().map(Arc::new)
        });
        made.clone()
            .ok_or_else(|| OriginError::Url("a certificate file under origin.registries is gone".into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_named_alike_and_logins_are_no_part_of_them() {
        let cases = [
            ("HTTPS://Files.Example:443/a b?x=1#part", Some(("https://files.example/a%20b?x=1", None))),
            ("http://me:secret@h:81/", Some(("http://h:81/", Some("Basic bWU6c2VjcmV0")))),
            ("ftp://h/a", None),
            ("h/a", None),
            ("http://", None),
            ("", None),
        ];
        for (text, expected) in cases {
            let found = file_url(text).ok();
            let found = found.as_ref().map(|(url, login)| (url.as_str(), login.as_deref()));
            assert_eq!(found, expected, "{text}");
        }
    }

    #[test]
    fn headers_of_the_connection_are_not_the_callers() {
        for (name, value, good) in [
            ("Authorization", " Bearer x ", true),
            ("range", "bytes=0-1", false),
            ("Host", "h", false),
            ("a b", "c", false),
            ("a", "b\nc", false),
        ] {
            assert_eq!(FileAccess::with_headers([(name, value)]).is_ok(), good, "{name}");
        }
    }
}
