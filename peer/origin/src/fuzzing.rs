//! Ways into the parsers of what registries and users write.

use std::path::Path;
use std::time::Duration;

use http::header::{CONTENT_RANGE, LOCATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue};
use url::Url;

use crate::image::{ImageName, Platform, documents};
use crate::net::content_range;
use crate::net::redirect::location;
use crate::registry::certs::Hosts;
use crate::registry::challenge::Challenge;
use crate::registry::credentials;
use crate::registry::grant::{PullAccess, PullToken};

/// Chooses among the challenges of a 401, a header per line, and reads the same text as a bearer token.
pub fn challenge(text: &[u8]) {
    let values = text.split(|byte| *byte == b'\n').filter_map(|line| HeaderValue::from_bytes(line).ok());
    let headers: HeaderMap = values.map(|value| (WWW_AUTHENTICATE, value)).collect();
    let _ = Challenge::choose(&headers);
    let token = PullToken::new(&String::from_utf8_lossy(text), Duration::ZERO);
    let _ = token.map(|token| PullAccess::with_token(token, "x/y"));
}

/// Looks registries up in a docker configuration; runs no helper.
pub fn docker_config(text: &[u8]) {
    for registry in ["docker.io", "registry.example:5000", ""] {
        let _ = credentials::said_of(text, registry);
    }
}

/// A registry's document about an image: index, manifest or config.
pub fn image_document(text: &[u8]) {
    documents::exercise(text, &Platform::own());
    if let Some(ids) = documents::diff_ids(text) {
        assert!(ids.len() <= documents::MAX_LAYERS, "more layers than can be stacked");
    }
}

/// A name that is read is written so that it is read as the same.
pub fn image_name(text: &[u8]) {
    let Ok(text) = std::str::from_utf8(text) else { return };
    if let Ok(name) = text.parse::<ImageName>() {
        assert_eq!(name.to_string().parse(), Ok(name));
    }
    if let Ok(platform) = text.parse::<Platform>() {
        assert_eq!(platform.to_string().parse(), Ok(platform));
    }
}

/// A header of a registry's reply about a blob: its `Location` or its `Content-Range`; or a URL, a reply or a listing of another origin.
pub fn reply(text: &[u8]) {
    crate::tree::ftp::exercise(text);
    let _ = crate::tree::webhdfs::refusal(http::StatusCode::FORBIDDEN, text);
    let _ = str::from_utf8(text).map(crate::origin_url);
    let Ok(value) = HeaderValue::from_bytes(text) else { return };
    let headers = HeaderMap::from_iter([(LOCATION, value.clone()), (CONTENT_RANGE, value)]);
    if let Some(range) = content_range(&headers) {
        assert!(range.first <= range.last);
    }
    for from in ["https://registry.example/v2/a/blobs/b", "http://127.0.0.1:5000/v2/"] {
        let from: Url = from.parse().expect("it is one");
        let Ok(to) = location(&from, &headers) else { continue };
        assert!(to.has_host() && to.username().is_empty() && to.password().is_none(), "{to}");
        assert!(to.scheme() == "https" || from.scheme() == "http" && to.scheme() == "http", "{to}");
    }
}

/// A hosts.toml of containerd's.
pub fn hosts(text: &str) {
    let Ok(hosts) = Hosts::parse(text, Path::new("/etc/containerd/certs.d/a")) else { return };
    for host in hosts.hosts.iter().chain([&hosts.server]) {
        assert!(host.url.as_ref().is_none_or(Url::has_host), "{host:?}");
        let _ = (host.prefix(), host.files().count());
    }
}
