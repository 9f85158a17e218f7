//! The errors of all origins, and which of them are retried.
//!
//! [`OriginError`] says why a read failed. `answer` gives each failed request a `Verdict`, which depends on the `Speaker` that answered.

mod answer;
mod credentials;
pub(crate) mod printable;

use std::error::Error;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;

pub use self::answer::Speaker;
pub use self::credentials::{CredentialError, HelperError};
pub use self::printable::Detail;
pub(crate) use self::{
    answer::{FEW, Verdict},
    printable::safe_to_print,
};

/// An error of another library; shared, so that one failure can be told to all who wait for the same bytes.
pub type Cause = Arc<dyn Error + Send + Sync>;

/// Distribution specification, "Error codes".
const ERROR_CODES: [&str; 15] = [
    "BLOB_UNKNOWN",
    "BLOB_UPLOAD_INVALID",
    "BLOB_UPLOAD_UNKNOWN",
    "DENIED",
    "DIGEST_INVALID",
    "MANIFEST_BLOB_UNKNOWN",
    "MANIFEST_INVALID",
    "MANIFEST_UNKNOWN",
    "NAME_INVALID",
    "NAME_UNKNOWN",
    "SIZE_INVALID",
    "TAG_INVALID",
    "TOOMANYREQUESTS",
    "UNAUTHORIZED",
    "UNSUPPORTED",
];

/// The reason that an origin did not give the bytes of a layer. The texts hold host names and statuses, and what a registry said
/// after control characters and long words were taken out; never credentials, tokens or URLs.
#[derive(Debug, Clone, thiserror::Error)]
pub enum OriginError {
    #[error(
        "{registry} refused access to {repository} ({status}{detail}); \
         run `docker login {registry}` on this node, or add credentials for it to the file at origin.dockerConfig"
    )]
    Unauthorized {
        registry: String,
        repository: String,
        status: StatusCode,
        detail: Detail,
        is_of_new_token: bool,
    },
    #[error(
        "failed to get the credentials for {registry}; fix the file at origin.dockerConfig or its credential helper"
    )]
    Credentials { registry: String, source: CredentialError },
    #[error(
        "{registry} has no such blob in {repository}{detail}; check the image name, or push the image again"
    )]
    NotFound { registry: String, repository: String, detail: Detail },
    #[error("{registry} has no image {name} in {repository}{detail}; check the image's name and tag")]
    NoImage { registry: String, repository: String, name: String, detail: Detail },
    #[error("{host} is rate limiting requests{detail}; log in for a higher limit, add a mirror, or wait{}", after(.retry_after))]
    RateLimited { host: String, retry_after: Option<Duration>, detail: Detail },
    #[error("{host} answered {status}{detail}; check the server's status or ask its operator")]
    Refused {
        host: String,
        speaker: Speaker,
        status: StatusCode,
        retry_after: Option<Duration>,
        detail: Detail,
    },
    #[error(
        "{host} ended the response at byte {received} of {expected}; try again, or check its storage and proxies"
    )]
    Truncated {
        host: String,
        received: u64,
        expected: u64,
        #[source]
        source: Option<Cause>,
    },
    #[error("{host} sent more than the expected {expected} bytes; publish the content again")]
    TooLong { host: String, expected: u64 },
    #[error("{host} timed out while d7y waited for {wait}; check its load and the network, or {}", .wait.remedy())]
    Timeout { host: String, wait: Wait },
    #[error("{host} {}", connect_problem(.source))]
    Connect {
        host: String,
        #[source]
        source: Cause,
    },
    #[error("TLS with {host} failed; {}", tls_remedy(.source))]
    Tls {
        host: String,
        #[source]
        source: Cause,
    },
    #[error(
        "{host} resolves to {address}, which is blocked because it is an address of this machine, a \
         link-local address, a cloud's metadata address or, for a pod's volume, a private address; to allow it, add {host} to origin.registries"
    )]
    Address { host: String, address: IpAddr },
    #[error("{host} redirects {fault}; {}", .fault.remedy())]
    Redirect { host: String, fault: RedirectFault },
    #[error("{host} sent an unusable response: {fault}")]
    Protocol { host: String, fault: ProtocolFault },
    #[error("{host} limits the rate of requests (429); try again later{}, or download fewer files at once", asked_wait(.retry_after))]
    FileRateLimited { host: String, retry_after: Option<Duration> },
    #[error("{host} has no such file ({status}); check the URL")]
    NoFile { host: String, status: StatusCode },
    #[error(
        "{host} denied access to the file ({status}); pass credentials, such as `--header 'Authorization: \
         Bearer ...'`, or renew the URL if it is signed"
    )]
    NoAccess { host: String, status: StatusCode },
    #[error("the file on {host} has changed; request it again")]
    Changed { host: String },
    #[error(
        "the download from {host} broke off after {received} bytes, and cannot be resumed without a strong ETag or a digest; try again"
    )]
    NotResumable { host: String, received: u64 },
    #[error("{place}: {problem}")]
    Tree { place: String, fault: TreeFault, problem: String },
    #[error("{0:?} is not a valid file URL; write http://host/path or https://host/path")]
    Url(String),
    #[error("{0:?} is not the name of a registry and a repository; check the image reference")]
    Name(String),
    #[error("byte {offset} is beyond the end of a blob of {size} bytes")]
    BeyondEnd { offset: u64, size: u64 },
}

/// The innermost cause of a failed connection to the origin of a file. It selects the advice for files instead of that for registries.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct FileCause {
    text: String,
    is_invalid_response: bool,
}

/// True when the host answered, but the head of its response could not be parsed.
fn is_invalid_response(source: &Cause) -> bool {
    find_cause(&**source).is_some_and(hyper::Error::is_parse)
        || find_cause::<FileCause>(&**source).is_some_and(|cause| cause.is_invalid_response)
}

/// The first error of this type in a chain of causes. `io::Error::source` skips the error that it wraps, hence `get_ref`.
pub(crate) fn find_cause<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    let wrapped = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
    error.downcast_ref().or_else(|| find_cause(wrapped?)).or_else(|| find_cause(error.source()?))
}

/// The text of the last error in a chain of causes.
pub fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

fn connect_problem(source: &Cause) -> &'static str {
    if is_invalid_response(source) {
        return "sent an invalid HTTP response, such as one with a folded header or too many headers";
    }
    if source.is::<FileCause>() {
        return "cannot be reached; check the URL and the network";
    }
    "cannot be reached; check the name, the network and the registry's port (a port other than the scheme's or 5000 must be \
     configured on nodes and seeds: `host: name:port` under origin.registries)"
}

fn tls_remedy(source: &Cause) -> &'static str {
    if source.is::<FileCause>() {
        return "check the URL, or set origin.registries[].caFile for a private CA";
    }
    "set origin.registries[].caFile for a private CA, or origin.registries[].scheme to http for a registry without TLS"
}

impl OriginError {
    /// A status that comes without an explanation.
    pub(crate) fn of_status(host: String, status: StatusCode, retry_after: Option<Duration>) -> Self {
        Self::Refused { host, speaker: Speaker::Registry, status, retry_after, detail: Detail::default() }
    }

    /// The same error, worded for the origin of a file.
    pub(crate) fn for_file(mut self) -> Self {
        if let Self::Connect { source, .. } | Self::Tls { source, .. } = &mut self {
            let (text, is_invalid_response) = (root_cause(&**source), is_invalid_response(source));
            *source = Arc::new(FileCause { text, is_invalid_response });
        }
        match self {
            Self::RateLimited { host, retry_after, .. } => Self::FileRateLimited { host, retry_after },
            other => other,
        }
    }

    /// True when the host could not answer, as opposed to refusing the request. A TLS error is no outage, because another server may be
    /// answering for the host.
    pub fn is_outage(&self) -> bool {
        match self {
            Self::Connect { .. }
            | Self::Timeout { .. }
            | Self::Truncated { .. }
            | Self::RateLimited { .. }
            | Self::FileRateLimited { .. } => true,
            Self::Refused { status, .. } => {
                status.is_server_error() || *status == StatusCode::REQUEST_TIMEOUT
            }
            _ => false,
        }
    }

    /// For strangers: of what the host said no more than one of the words that registries have for errors.
    pub fn classified(mut self) -> Self {
        if let Self::Unauthorized { detail, .. }
        | Self::NotFound { detail, .. }
        | Self::NoImage { detail, .. }
        | Self::RateLimited { detail, .. }
        | Self::Refused { detail, .. } = &mut self
        {
            let code = ERROR_CODES.into_iter().find(|code| detail.0.split(' ').next() == Some(code));
            *detail = Detail(code.unwrap_or_default().to_owned());
        }
        self
    }

    /// The time until the reset of a quota, if a 429 has announced it.
    pub fn quota_reset(&self) -> Option<Duration> {
        self.retry_after().filter(|_| !matches!(self, Self::Refused { .. }))
    }

    /// The time for which the host asked us to stay away.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::RateLimited { retry_after, .. }
            | Self::FileRateLimited { retry_after, .. }
            | Self::Refused { retry_after, .. } => *retry_after,
            _ => None,
        }
    }
}

/// The kinds of failures of a mounted path, of WebHDFS and of FTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TreeFault {
    /// No regular file has this name.
    Absent,
    Denied,
    /// Another attempt may succeed.
    Passing,
    /// An answer that waiting will not mend.
    Unusable,
}

impl TreeFault {
    /// `place` is a host, or a URL without login and query.
    pub(crate) fn at(self, place: &impl fmt::Display, problem: impl Into<String>) -> OriginError {
        OriginError::Tree { place: place.to_string(), fault: self, problem: problem.into() }
    }
}

/// The event that was awaited when a time limit passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    /// A free connection slot of our own.
    #[error("a free connection")]
    Queue,
    /// A turn in the cluster's budget at the host.
    #[error("its turn under the scheduler's originBudgets")]
    Budget,
    /// The head of a response.
    #[error("a response")]
    Response,
    /// The next bytes of a body.
    #[error("the next bytes")]
    Body,
    /// A token that another read of the same repository is fetching.
    #[error("a token")]
    Token,
    /// Bytes that advance the read, over all attempts.
    #[error("any progress")]
    Progress,
    /// All pages of a list of files.
    #[error("the list of files")]
    Listing,
}

impl Wait {
    fn remedy(self) -> &'static str {
        match self {
            Self::Queue => "raise origin.timeouts.queue",
            Self::Budget => "raise the scheduler's originBudgets, or origin.timeouts.queue",
            Self::Response | Self::Token => "raise origin.timeouts.response",
            Self::Body => "raise origin.timeouts.idle",
            Self::Progress => "raise origin.timeouts.noProgress",
            Self::Listing => "try again later",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RedirectFault {
    #[error("in a loop or too many times")]
    TooMany,
    /// The URL of a file led to more redirects than this.
    #[error("in a loop or more than {0} times")]
    FileLimit(usize),
    /// From HTTPS to HTTP: the bytes, and with a signed URL the right to them, would be readable on the way.
    #[error("from https to http")]
    Downgrade,
    /// No Location, or one that is not an http(s) URL.
    #[error("to a missing or invalid URL")]
    Location,
    /// A Location with a user name or a password.
    #[error("to a URL that contains a user name or password")]
    Credentials,
}

impl RedirectFault {
    fn remedy(self) -> &'static str {
        match self {
            Self::FileLimit(_) => "check the URL, and pass any cookie that the server needs with --header",
            Self::Credentials => "d7y does not follow such redirects",
            Self::TooMany | Self::Downgrade | Self::Location => "check its storage and proxy settings",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolFault {
    /// The token service named in a challenge is not an https URL (http for a plain registry) without user and password.
    #[error("its token service is not a safe URL; it must be https for an https registry")]
    Realm,
    /// The token service's answer holds no token that fits in a header.
    #[error("its token service answered without a usable token")]
    Token,
    /// A part of the blob that was not asked for.
    #[error("it sent a different range than requested; check the proxies and caches in front of it")]
    ContentRange,
    /// The body is compressed in transit although this was not accepted.
    #[error("it uses a Content-Encoding that was not requested; disable compression on the server")]
    ContentEncoding,
    /// Ranges are ignored so often that the blob would be read over and over.
    #[error("it ignores Range requests, and connections break before the download is complete")]
    IgnoresRange,
    /// The pages of a listing form a loop.
    #[error("its list of files links to a page that it has already sent")]
    RepeatedPage,
    /// A success status that fits no answer to the request.
    #[error("{0} is not a valid status for this request")]
    Status(StatusCode),
}

fn after(wait: &Option<Duration>) -> String {
    wait.map(|wait| format!(" {} s", wait.as_secs())).unwrap_or_default()
}

fn asked_wait(wait: &Option<Duration>) -> String {
    wait.map(|wait| format!(" (it asks for {} s)", wait.as_secs())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::config::{OriginConfig, RegistryConfig};

    /// Of the files whose messages users see without the key that they are about.
    fn messages() -> String {
        let source = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        let folders = ["error", "net", "registry"].map(|name| std::fs::read_dir(source.join(name)).unwrap());
        let others = ["origin/mod.rs", "origin/ping.rs", "forward.rs"].map(|name| source.join(name));
        let files = folders.into_iter().flatten().map(|entry| entry.unwrap().path());
        let files = files.chain(others).filter(|path| path.is_file());
        let code = files.map(|path| std::fs::read_to_string(path).unwrap());
        let code = code.map(|code| code.split("#[cfg(test)]").next().unwrap().to_owned());
        let lines = code.flat_map(|code| code.lines().map(str::to_owned).collect::<Vec<_>>());
        lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
    }

    /// The names of all keys, with those that they are in.
    fn keys(value: &Value, path: &str, found: &mut Vec<String>) {
        match value {
            Value::Object(fields) => {
                for (key, value) in fields {
                    let path = format!("{path}.{key}");
                    keys(value, &path, found);
                    found.push(path);
                }
            }
            Value::Array(items) => items.iter().for_each(|item| keys(item, &format!("{path}[]"), found)),
            _ => {}
        }
    }

    #[test]
    fn every_key_that_a_message_names_is_one() {
        let registries = vec![RegistryConfig::new("registry.example")];
        let mut config = OriginConfig { registries, ..OriginConfig::default() };
        (config.timeouts.response, config.timeouts.idle) =
            (Some(Default::default()), Some(Default::default()));
        let mut known = vec!["origin".to_owned()];
        keys(&json!(config), "origin", &mut known);
        let messages = messages();
        let in_word = |c: char| c.is_ascii_alphanumeric() || "._[]".contains(c);
        let words = messages.split(|c| !in_word(c)).map(|word| word.trim_end_matches('.'));
        let named: Vec<_> = words.clone().filter(|word| word.starts_with("origin.")).collect();
        assert!(named.len() >= 8, "{named:?}");
        for word in named {
            assert!(known.iter().any(|key| key == word), "{word} is no key");
        }
        // Names that could be nothing but keys stand with their whole path. Code has no camelCase.
        let short = |word: &&str| known.iter().any(|key| key.rsplit('.').next() == Some(word));
        let bare = words.filter(|word| word.contains(|c: char| c.is_ascii_uppercase())).find(short);
        assert_eq!(bare, None, "a key without its path");
    }
}
