//! The cookies that a chain of redirects sets (RFC 6265). They last for that chain and are never stored.

use std::time::SystemTime;

use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderValue};
use url::Url;

/// The least that a client should keep for one domain (section 6.1). The oldest cookie is dropped first.
const MAX_COOKIES: usize = 50;
/// The longest `Set-Cookie` header that is accepted (section 6.1).
const MAX_COOKIE_BYTES: usize = 4096;

#[derive(Clone, Default)]
pub(crate) struct Cookies(Vec<Cookie>);

#[derive(Clone)]
struct Cookie {
    name: String,
    value: String,
    domain: String,
    includes_subdomains: bool,
    path: String,
    needs_https: bool,
    is_expired: bool,
}

impl Cookies {
    /// Keeps the cookies that a response from `url` sets.
    pub fn receive(&mut self, url: &Url, headers: &HeaderMap) {
        let lines = headers.get_all(SET_COOKIE).iter().filter(|line| line.len() <= MAX_COOKIE_BYTES);
        for new in lines.filter_map(|line| Cookie::parse(url, line.to_str().ok()?)) {
            self.0.retain(|old| (&old.name, &old.domain, &old.path) != (&new.name, &new.domain, &new.path));
            self.0.push(new);
            if self.0.len() > MAX_COOKIES {
                self.0.remove(0);
            }
        }
    }

    pub fn bytes(&self) -> usize {
        self.0
            .iter()
            .map(|it| size_of::<Cookie>() + it.name.len() + it.value.len() + it.domain.len() + it.path.len())
            .sum()
    }

    /// Adds the cookies for `url` to a request, after those of the caller that they do not replace.
    pub fn send(&self, url: &Url, headers: &mut HeaderMap) {
        let matching = self.0.iter().filter(|cookie| cookie.is_for(url));
        let pairs: Vec<_> = matching.map(|cookie| format!("{}={}", cookie.name, cookie.value)).collect();
        if pairs.is_empty() {
            return;
        }
        let is_replaced = |given: &[u8]| {
            let name = given.split_inclusive(|byte| *byte == b'=').next().unwrap_or_default();
            name.ends_with(b"=") && pairs.iter().any(|pair| pair.as_bytes().starts_with(name))
        };
        let given =
            headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let given = given.map(<[u8]>::trim_ascii).filter(|given| !is_replaced(given));
        let all: Vec<_> = given.chain(pairs.iter().map(String::as_bytes)).collect();
        if let Ok(mut joined) = HeaderValue::from_bytes(&all.join(&b"; "[..])) {
            joined.set_sensitive(true);
            headers.insert(COOKIE, joined);
        }
    }
}

impl Cookie {
    fn parse(url: &Url, line: &str) -> Option<Self> {
        let mut parts = line.split(';');
        let (name, value) = parts.next()?.split_once('=')?;
        let attribute = |wanted: &str| {
            let mut all = parts.clone().map(|part| part.split_once('=').unwrap_or((part, "")));
            all.rfind(|(name, _)| name.trim().eq_ignore_ascii_case(wanted)).map(|(_, value)| value.trim())
        };
        let host = url.host_str()?;
        let domain = attribute("domain").map(|domain| domain.trim_start_matches('.').to_ascii_lowercase());
        let domain = domain.filter(|domain| !domain.is_empty());
        let is_foreign = |domain: &String| domain != host && !(domain.contains('.') && is_below(url, domain));
        if domain.as_ref().is_some_and(is_foreign) {
            return None;
        }
        let directory = url.path().rsplit_once('/').map_or("", |(directory, _)| directory);
        let is_expired = match attribute("max-age").and_then(|seconds| seconds.parse::<i64>().ok()) {
            Some(seconds) => seconds <= 0,
            None => attribute("expires")
                .and_then(|date| httpdate::parse_http_date(&date.replace('-', " ")).ok())
                .is_some_and(|date| date <= SystemTime::now()),
        };
        Some(Self {
            name: name.trim().to_owned(),
            value: value.trim().to_owned(),
            includes_subdomains: domain.is_some(),
            domain: domain.unwrap_or_else(|| host.to_owned()),
            path: attribute("path").filter(|path| path.starts_with('/')).unwrap_or(directory).to_owned(),
            needs_https: attribute("secure").is_some(),
            is_expired,
        })
    }

    fn is_for(&self, url: &Url) -> bool {
        let is_host = url.host_str() == Some(self.domain.as_str())
            || (self.includes_subdomains && is_below(url, &self.domain));
        let rest = url.path().strip_prefix(self.path.as_str());
        let is_path =
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/') || self.path.ends_with('/'));
        is_host && is_path && !self.is_expired && (!self.needs_https || url.scheme() == "https")
    }
}

/// True when the URL's host is a subdomain of `domain`. An IP address is not.
fn is_below(url: &Url, domain: &str) -> bool {
    url.domain().and_then(|host| host.strip_suffix(domain)).is_some_and(|start| start.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookies_go_only_where_their_attributes_allow() {
        let table = [
            ("a=1", "https://www.files.example/dir/other", "a=1"),
            ("a=1", "https://www.files.example/directory", ""),
            ("a=1", "https://cdn.www.files.example/dir/a", ""),
            ("a=1; Path=/|b=2|a=3; path=/", "https://www.files.example/dir/a", "b=2; a=3"),
            ("a=1; Domain=.Files.example; Path=/", "https://cdn.files.example/a", "a=1"),
            ("a=1; Domain=files.example; Path=/", "https://otherfiles.example/a", ""),
            ("a=1; Domain=other.example; Path=/", "https://other.example/a", ""),
            ("a=1; Domain=example; Path=/", "https://other.example/a", ""),
            ("a=1; Secure", "http://www.files.example/dir/a", ""),
            ("a=1|a=; Max-Age=0", "https://www.files.example/dir/a", ""),
            ("a=1; Expires=Thu, 01-Jan-1970 00:00:01 GMT|no value", "https://www.files.example/dir/a", ""),
        ];
        let from = Url::parse("https://www.files.example/dir/a").unwrap();
        for (lines, to, expected) in table {
            let response: HeaderMap =
                lines.split('|').map(|line| (SET_COOKIE, line.parse().unwrap())).collect();
            let (mut cookies, mut request) = (Cookies::default(), HeaderMap::new());
            cookies.receive(&from, &response);
            cookies.send(&Url::parse(to).unwrap(), &mut request);
            assert_eq!(
                request.get(COOKIE).map_or("", |sent| sent.to_str().unwrap()),
                expected,
                "{lines} to {to}"
            );
        }
    }
}
