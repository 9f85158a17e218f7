//! The URLs and repositories of `proxy.block`.
//!
//! Each door asks by itself, since each speaks to the origin before it opens a task, and some open none. The snapshotter's does not:
//! containerd would pull the image itself, and containers that run would lose their layers.

use d7y_types::{Content, FailureCode, OpenFailure};
use parking_lot::RwLock;
use percent_encoding::percent_decode_str;
use regex::RegexSet;
use url::{Position, Url};

pub const BLOCKED: &str = "this URL is blocked by proxy.block";

#[derive(Default)]
pub struct Blocklist(RwLock<RegexSet>);

impl Blocklist {
    /// A configuration with a pattern that is none has been refused.
    pub fn set(&self, patterns: &[String]) {
        if let Ok(patterns) = RegexSet::new(patterns) {
            *self.0.write() = patterns;
        }
    }

    pub fn has(&self, url: &Url) -> bool {
        let patterns = self.0.read();
        !patterns.is_empty() && (patterns.is_match(&plain(url)) || patterns.is_match(&resolved(url)))
    }

    /// As `https://REGISTRY/v2/REPOSITORY/`, so that one pattern holds at the proxy too.
    pub fn has_repository(&self, registry: &str, repository: &str) -> bool {
        self.has_text(format_args!("https://{registry}/v2/{repository}/"))
    }

    /// Refuses what is listed, with a code after which nobody asks again or reads the origin himself.
    pub fn admit(&self, content: &Content) -> Result<(), OpenFailure> {
        let is_listed = match content.url().filter(|_| !content.is_blob()) {
            Some(url) => content.has_origin() && self.has_text(url),
            None => self.has_repository(content.host(), content.repository()),
        };
        if is_listed { Err(OpenFailure::new(FailureCode::NotFound, BLOCKED)) } else { Ok(()) }
    }

    /// No origin is asked for what is no URL. Without patterns nothing is parsed.
    fn has_text(&self, url: impl std::fmt::Display) -> bool {
        let is_empty = self.0.read().is_empty();
        !is_empty && Url::parse(&url.to_string()).is_ok_and(|url| self.has(&url))
    }
}

/// A URL as patterns see it: without login and query, and without what spells the same URL in another way.
pub fn plain(url: &Url) -> String {
    plain_with(url, &percent_decode_str(url.path()).decode_utf8_lossy())
}

/// The same as a server reads it that resolves dots after decoding and merges slashes, as nginx does.
fn resolved(url: &Url) -> String {
    let (path, mut kept) = (percent_decode_str(url.path()).decode_utf8_lossy(), Vec::new());
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(kept.pop()),
            name => kept.push(name),
        }
    }
    let is_directory = matches!(path.rsplit('/').next(), Some("" | "." | ".."));
    kept.extend(is_directory.then_some(""));
    plain_with(url, &format!("/{}", kept.join("/")))
}

fn plain_with(url: &Url, path: &str) -> String {
    let host = url.host_str().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
    format!("{}://{host}{}{path}", url.scheme(), &url[Position::AfterHost..Position::BeforePath])
}
