//! Parses the URL of a file, and separates its login from it.

use url::Url;

use crate::error::{OriginError, TreeFault};
use crate::net::login_of;
use crate::tree::tree_url::{TreeProtocol, TreeUrl};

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
    let login = login_of(&url);
    let cleared = url.set_username("").and_then(|()| url.set_password(None));
    cleared.map_err(|()| bad())?;
    Ok((url.into(), login))
}

/// As [`file_url`], but for every supported protocol. Not for URLs from clients of the peer's endpoints or of the manager.
///
/// # Errors
/// The text is no URL of such an origin.
pub fn origin_url(text: &str) -> Result<(String, Option<String>), OriginError> {
    match TreeProtocol::of(text) {
        Some(protocol) => tree_url(protocol, text).map(|(url, login)| (url.with_query(), login)),
        None => file_url(text),
    }
}

pub(super) fn tree_url(protocol: TreeProtocol, text: &str) -> Result<(TreeUrl, Option<String>), OriginError> {
    let bad = |problem: String| TreeFault::Absent.at(&"the URL", problem);
    let url = Url::parse(text).map_err(|error| bad(error.to_string()))?;
    Ok((TreeUrl::parse(protocol, &url).map_err(|problem| bad(problem.into()))?, login_of(&url)))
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
}
