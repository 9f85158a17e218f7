//! The rule for when two HTTP responses are the same content (`docs/explanation/file-identity.md`).
//!
//! It follows RFC 9110 for validators and ranges and RFC 9111 for `Vary`, `no-store` and `private`, and does no I/O. [`identify`] turns
//! the [`FileHead`] that a caller received into a version and a [`Sharing`]. [`FileHead::confirms`] checks each later response against
//! that version before any of its bytes are used.

use std::time::{Duration, SystemTime};

use d7y_types::{FileRef, FileVersion, Sha256Digest};
use http::header::{
    ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, DATE, ETAG,
    LAST_MODIFIED, VARY,
};
use http::{HeaderMap, HeaderName, StatusCode};
use url::Url;

use crate::net::{content_length, content_range};

/// How much older than `Date` a `Last-Modified` has to be. RFC 9110, section 8.8.2.2, asks for one second; the second one excludes
/// generated responses that read the clock just before it ticks.
pub const DATE_SETTLES_AFTER: Duration = Duration::from_secs(2);
/// The same for a response without `Date`, which is compared with this machine's clock.
const SETTLED_BY_OWN_CLOCK: Duration = Duration::from_secs(60);
/// Reproducible builds give every file a date on the first day of 1970.
const PLACEHOLDER_DATES: Duration = Duration::from_secs(24 * 3600);
/// In a version's entity tag, separates the ETag from a hash of the resource that a redirect led to.
const VIA: &str = " via ";
/// In a version's entity tag, comes before the hash of the file's samples. It begins with [`VIA`], so it is no part of the ETag.
pub(crate) const SAMPLED: &str = " via samples ";
/// Object stores make their ETags from a hash of at least this many hex digits.
const HASH_DIGITS: usize = 32;

/// The version of a file, and the callers that may be given one copy of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileIdentity {
    /// Has validators only if they are strong enough.
    pub version: FileVersion,
    pub sharing: Sharing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharing {
    /// Any peer may read the file, without the caller's headers, for every caller that is shown this version.
    Cluster,
    /// The copy stays on the caller's node, and is reused only for the same request headers.
    SameHeaders,
    /// The file is downloaded for this caller alone, unless the caller knows its digest.
    Never(Unshareable),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unshareable {
    #[error("the origin sends no strong ETag and no reliable Last-Modified")]
    NoValidator,
    #[error("the origin sends no Content-Length")]
    NoLength,
    #[error("the origin sends Cache-Control: no-store")]
    NoStore,
    #[error("the origin sends Cache-Control: private")]
    Private,
    #[error("the origin sends Vary: *")]
    VariesAlways,
    #[error("the origin does not implement HEAD")]
    NoHead,
    #[error("it has less than 1 MiB, and the origin identifies it only by its date and length")]
    SmallAndDated,
    #[error("the origin identifies it only by its date and length, and failed to send parts of it")]
    NoSamples,
}

/// The status and headers of a response, after redirects.
#[derive(Debug, Clone)]
pub struct FileHead {
    status: StatusCode,
    headers: HeaderMap,
    received: SystemTime,
    /// The final path and query, if there was a redirect. Validators of different resources cannot be compared (RFC 9110, section 8.8.1).
    redirected_to: Option<String>,
    is_signed: bool,
    is_hub: bool,
    answered_by: Option<Url>,
}

/// Decides who may share the file that a request with the caller's own `headers` found.
///
/// `anonymous` is the response to the same request without those headers. It matters only if [`FileHead::may_be_public`] holds.
pub fn identify(headers: &HeaderMap, own: &FileHead, anonymous: Option<&FileHead>) -> FileIdentity {
    let version = own.version();
    let is_public = |anonymous: &FileHead| {
        own.may_be_public(headers)
            && anonymous.may_be_public(headers)
            && own.answered_by().map(Url::host) == anonymous.answered_by().map(Url::host)
            && is_same_for_both(&version, &anonymous.version())
    };
    let sharing = match own.obstacle() {
        None if headers.is_empty() || anonymous.is_some_and(is_public) => Sharing::Cluster,
        None => Sharing::SameHeaders,
        Some(Unshareable::Private) if !headers.is_empty() => Sharing::SameHeaders,
        Some(obstacle) => Sharing::Never(obstacle),
    };
    FileIdentity { version, sharing }
}

/// True when two requests with different headers were shown the same content. A date cannot show that: all representations of a
/// resource may have the same one.
pub fn is_same_for_both(one: &FileVersion, other: &FileVersion) -> bool {
    one == other && !entity_tag_of(one).is_empty()
}

/// True when the bytes of several responses may be joined: a digest or a validator guards the result, or the length is all that an
/// immutable URL needs. A `step` marks a version that nothing vouches for.
pub fn is_resumable(version: &FileVersion, digest: Option<Sha256Digest>) -> bool {
    digest.is_some() || version.is_named() || (version.step.is_none() && version.bytes.is_some())
}

/// The ETag of a version, as the origin sent it but without `W/`.
pub fn entity_tag_of(version: &FileVersion) -> &str {
    version.entity_tag.split(VIA).next().unwrap_or_default()
}

/// True for an HTTP file's version that may be made of only a date and a length, as nginx's ETag is. A changed file can keep both.
pub fn is_dated(version: &FileVersion) -> bool {
    !version.modified.is_empty() && !is_object_tag(entity_tag_of(version))
}

/// True for a hash, and for Azure's `0x` and a write's timestamp.
fn is_object_tag(tag: &str) -> bool {
    let tag = tag.trim_start_matches('"');
    tag.starts_with("0x") || tag.bytes().take_while(u8::is_ascii_hexdigit).count() >= HASH_DIGITS
}

/// The version that a response without a redirect shows.
pub fn version_of(status: StatusCode, headers: &HeaderMap) -> FileVersion {
    FileHead::new(status, headers.clone(), SystemTime::now()).version()
}

impl FileHead {
    pub(crate) fn new(status: StatusCode, headers: HeaderMap, received: SystemTime) -> Self {
        let status = meant(status, &headers);
        let (redirected_to, is_signed, is_hub, answered_by) = Default::default();
        Self { status, headers, received, redirected_to, is_signed, is_hub, answered_by }
    }

    /// Notes that the request was for `asked`, and that `answered` sent this response.
    pub(crate) fn with_urls(self, asked: &Url, answered: &Url) -> Self {
        let signature = FileRef::ignorable(answered.as_str(), &[]);
        let is_signed = !signature.is_empty();
        // Services add tokens of their own to an object store's signature, and its ETag identifies the bytes under any query.
        let is_object = is_signed && is_object_tag(text(&self.headers, ETAG));
        let query = answered.query().filter(|_| !is_object).unwrap_or_default();
        let selects = |pair: &&str| {
            !pair.is_empty() && !signature.iter().any(|name| pair.split('=').next() == Some(name))
        };
        let resource = std::iter::once(answered.path()).chain(query.split('&').filter(selects));
        let redirected_to = (asked != answered).then(|| resource.collect::<Vec<_>>().join("?"));
        Self { redirected_to, is_signed, answered_by: Some(answered.clone()), ..self }
    }

    /// Notes that a hub has sent or led to this response. Its body is decoded, so the lengths and ranges of an encoded one are void.
    pub(crate) fn at_hub(mut self) -> Self {
        if is_encoded(&self.headers) {
            for name in [CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, ACCEPT_RANGES] {
                self.headers.remove(name);
            }
        }
        Self { is_hub: true, ..self }
    }

    /// The URL after redirects.
    pub(crate) fn answered_by(&self) -> Option<&Url> {
        self.answered_by.as_ref()
    }

    pub(crate) fn is_other_type(&self) -> bool {
        let kind = text(&self.headers, CONTENT_TYPE).to_ascii_lowercase();
        !kind.is_empty() && !kind.contains("html")
    }

    pub(crate) fn is_html(&self) -> bool {
        text(&self.headers, CONTENT_TYPE).to_ascii_lowercase().starts_with("text/html")
    }

    /// True when this response may contribute bytes to `wanted`. Not contradicting the version is not enough: a sign-in page does not.
    pub(crate) fn confirms(&self, wanted: &FileVersion, digest: Option<Sha256Digest>) -> bool {
        let (found, tag) = (self.marks(), entity_tag_of(wanted));
        if !found.may_be(&FileVersion { entity_tag: tag.to_owned(), ..wanted.clone() }) {
            return false;
        }
        // The reader counts the bytes of a response without a length. That comes too late for a range, so it must be no sign-in page.
        let has_hash = is_object_tag(text(&self.headers, ETAG).trim_start_matches("W/"));
        let is_file = self.headers.contains_key("x-repo-commit")
            || self.is_signed
            || ((has_hash || self.is_hub) && !self.is_html());
        let has_length =
            found.bytes.is_some() || (is_file && wanted.bytes.is_some() && !is_encoded(&self.headers));
        if !wanted.is_named() {
            return has_length || digest.is_some() || !is_resumable(wanted, digest);
        }
        let has_date = !wanted.modified.is_empty() && !found.modified.is_empty();
        let has_validator = match tag.is_empty() {
            true => has_date,
            false => !found.entity_tag.is_empty() && (!self.has_weak_tag() || has_date || has_length),
        };
        let resource = super::samples::without_samples(wanted);
        let is_same_resource = resource == tag || resource == self.located(tag);
        match digest {
            Some(_) => has_validator || has_length,
            None => has_validator && is_same_resource,
        }
    }

    /// False when no anonymous request could show that the file is the same without these request headers.
    pub(crate) fn may_be_public(&self, headers: &HeaderMap) -> bool {
        self.obstacle().is_none()
            && !self.marks().entity_tag.is_empty()
            && !headers.keys().any(|name| self.lists(VARY, name.as_str()))
    }

    /// A weak ETag counts only beside a strong date and a length, and then keeps apart what those two would not. An ETag that may be made of
    /// the date is no better than that date.
    pub(crate) fn version(&self) -> FileVersion {
        let marks = self.marks();
        let has_strong_tag = !marks.entity_tag.is_empty() && !self.has_weak_tag();
        if (has_strong_tag && !is_dated(&marks))
            || ((has_strong_tag || marks.bytes.is_some()) && self.has_strong_date())
        {
            FileVersion { entity_tag: self.located(&marks.entity_tag), ..marks }
        } else {
            FileVersion { bytes: marks.bytes, ..FileVersion::default() }
        }
    }

    /// The offset in the file of the body's first byte.
    pub(crate) fn start(&self) -> Option<u64> {
        if self.is_part() { Some(content_range(&self.headers)?.first) } else { Some(0) }
    }

    pub(crate) fn body_bytes(&self) -> Option<u64> {
        content_length(&self.headers)
    }

    pub(crate) fn serves_ranges(&self) -> bool {
        serves_ranges(self.status, &self.headers)
    }

    pub(crate) fn is_part(&self) -> bool {
        self.status == StatusCode::PARTIAL_CONTENT
    }

    fn obstacle(&self) -> Option<Unshareable> {
        let version = self.version();
        // An object store sends the object's metadata as Cache-Control, and Cloud Storage defaults to `private`. It has checked the
        // caller's signature, and its ETag identifies the bytes.
        let is_object = self.is_signed && !entity_tag_of(&version).is_empty() && !self.has_weak_tag();
        let says = |directive| !is_object && self.lists(CACHE_CONTROL, directive);
        let obstacles = [
            (Unshareable::NoStore, says("no-store")),
            (Unshareable::VariesAlways, self.lists(VARY, "*")),
            (Unshareable::NoValidator, !version.is_named()),
            (Unshareable::NoLength, version.bytes.is_none()),
            (Unshareable::Private, says("private")),
        ];
        obstacles.into_iter().find_map(|(obstacle, holds)| holds.then_some(obstacle))
    }

    fn marks(&self) -> FileVersion {
        marks_of(self.status, &self.headers)
    }

    fn located(&self, tag: &str) -> String {
        match &self.redirected_to {
            Some(path) => format!("{tag}{VIA}{:.16}", Sha256Digest::of_fields([path.clone()]).to_hex()),
            None => tag.to_owned(),
        }
    }

    fn has_weak_tag(&self) -> bool {
        text(&self.headers, ETAG).starts_with("W/")
    }

    fn has_strong_date(&self) -> bool {
        let date = |name| httpdate::parse_http_date(text(&self.headers, name)).ok();
        let (now, settled) =
            date(DATE).map_or((self.received, SETTLED_BY_OWN_CLOCK), |sent| (sent, DATE_SETTLES_AFTER));
        date(LAST_MODIFIED)
            .filter(|modified| *modified >= SystemTime::UNIX_EPOCH + PLACEHOLDER_DATES)
            .and_then(|modified| now.duration_since(modified).ok())
            .is_some_and(|age| age >= settled)
    }

    /// True when a list header has this member, with or without an argument.
    fn lists(&self, name: HeaderName, member: &str) -> bool {
        let members = self.headers.get_all(name).into_iter();
        let mut members = members.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
        members.any(|listed| {
            let word = listed.split(|byte| *byte == b'=').next().unwrap_or_default();
            word.trim_ascii().eq_ignore_ascii_case(member.as_bytes())
        })
    }
}

/// The validators and the length that a response states, however weak they are.
pub(crate) fn marks_of(status: StatusCode, headers: &HeaderMap) -> FileVersion {
    // An empty tag cannot tell two versions apart.
    let entity_tag = Some(text(headers, ETAG)).filter(|tag| *tag != r#""""#).unwrap_or_default();
    let bytes = match meant(status, headers) {
        StatusCode::PARTIAL_CONTENT => content_range(headers).and_then(|range| range.total),
        StatusCode::RANGE_NOT_SATISFIABLE => None,
        // Some frameworks answer a HEAD with the length of its own body.
        _ => content_length(headers).filter(|bytes| *bytes > 0),
    };
    FileVersion {
        entity_tag: entity_tag.strip_prefix("W/").unwrap_or(entity_tag).to_owned(),
        modified: text(headers, LAST_MODIFIED).to_owned(),
        bytes,
        step: None,
    }
}

/// True when a response says that its origin answers Range requests.
pub fn serves_ranges(status: StatusCode, headers: &HeaderMap) -> bool {
    meant(status, headers) == StatusCode::PARTIAL_CONTENT || text(headers, ACCEPT_RANGES) == "bytes"
}

/// Some origins send a part with 200, rclone's S3 server among them.
pub(crate) fn meant(status: StatusCode, headers: &HeaderMap) -> StatusCode {
    let is_part = status == StatusCode::OK && content_range(headers).is_some();
    if is_part { StatusCode::PARTIAL_CONTENT } else { status }
}

pub(crate) fn is_encoded(headers: &HeaderMap) -> bool {
    !matches!(text(headers, CONTENT_ENCODING), "" | "identity")
}

fn text(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().trim()
}

#[cfg(test)]
mod tests;
