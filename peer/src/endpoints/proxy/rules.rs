//! The operator's word on a request, and the client's in `X-Dragonfly-*` headers.

use d7y_types::{FileRef, FileVersion, Priority};
use http::{HeaderMap, Method, Uri};
use regex::RegexSet;
use url::{Position, Url};

use crate::config::ProxyConfig;
use crate::endpoints::gateway::Bypass;
use crate::endpoints::web;
use d7y_peer_engine::access::blocklist::plain;

/// Of a URL, a tag and an application together: a task's description has to fit into one request between peers.
const MAX_NAME_BYTES: usize = 6 << 10;

/// The URL of a request; of a tunnel `https://host:port/`.
#[derive(Debug, Clone)]
pub struct Target {
    /// In the one spelling that rules see.
    pub url: Url,
    /// The same host, with path and query as the client spells them.
    pub uri: Uri,
}

/// A file that the rules allow to be shared; still without a version.
pub struct Shared {
    pub file: FileRef,
    pub is_immutable: bool,
    pub priority: Priority,
    pub is_prefetched: bool,
}

pub struct Rules {
    config: ProxyConfig,
    rules: RegexSet,
}

impl Target {
    pub fn of(method: &Method, uri: &Uri) -> Option<Self> {
        let authority = uri.authority()?;
        match (method, uri.scheme_str()) {
            (&Method::CONNECT, None) => {
                authority.port().and_then(|_| Self::new("https", authority.as_str(), &Uri::default()))
            }
            (&Method::CONNECT, Some(_)) => None,
            (_, Some(scheme @ ("http" | "https"))) => Self::new(scheme, authority.as_str(), uri),
            _ => None,
        }
    }

    fn new(scheme: &str, authority: &str, with_path: &Uri) -> Option<Self> {
        let query = with_path.query().map(|query| format!("?{query}")).unwrap_or_default();
        let path = format!("{}{query}", with_path.path());
        if authority.contains(['@', '/', '\\', '?', '#']) || !path.starts_with('/') {
            return None;
        }
        let url = Url::parse(&format!("{scheme}://{authority}{path}")).ok()?;
        Some(Self { uri: format!("{}{path}", &url[..Position::BeforePath]).parse().ok()?, url })
    }

    pub fn with_path_of(&self, uri: &Uri) -> Option<Self> {
        Self::new(self.url.scheme(), self.url.authority(), uri)
    }

    pub fn host(&self) -> &str {
        self.url.host_str().unwrap_or_default().trim_end_matches('.')
    }

    /// True when a `Host` names this host and port.
    pub fn is_at(&self, host: &str) -> bool {
        Self::new(self.url.scheme(), host, &Uri::default())
            .is_some_and(|named| named.url.origin() == self.url.origin())
    }

    /// True when both have one host and port. Where no port is named, that of `useTLS` is the same as that of http.
    pub fn is_server_of(&self, other: &Self) -> bool {
        let (one, two) = (&self.url, &other.url);
        self.host() == other.host()
            && (one.port() == two.port() || one.port_or_known_default() == two.port_or_known_default())
    }
}

impl Rules {
    pub fn new(config: &ProxyConfig) -> Result<Self, regex::Error> {
        let rules = RegexSet::new(config.rules.iter().map(|rule| &rule.regex))?;
        Ok(Self { config: config.clone(), rules })
    }

    pub fn connects_to(&self, target: &Target) -> bool {
        target.url.port_or_known_default().is_some_and(|port| self.config.connect_ports.contains(&port))
    }

    pub fn decrypts(&self, target: &Target) -> bool {
        self.config.decrypt.iter().map(|named| named.to_ascii_lowercase()).any(|named| {
            match named.strip_prefix('*') {
                Some(domain) => target.host().ends_with(domain),
                None => target.host() == named,
            }
        })
    }

    /// The URL that is asked, and the file as which it may be shared. Takes the headers out that are for us.
    pub fn apply(
        &self,
        method: &Method,
        asked: &Target,
        headers: &mut HeaderMap,
    ) -> (Target, Result<Shared, Bypass>) {
        let ours: Vec<_> =
            headers.keys().filter(|name| name.as_str().starts_with("x-dragonfly-")).cloned().collect();
        let ours: HeaderMap =
            ours.into_iter().filter_map(|name| headers.remove(&name).map(|value| (name, value))).collect();
        let said = |name: &str| web::text(&ours, format!("x-dragonfly-{name}")).unwrap_or_default();
        let rule = self.rules.matches(&plain(&asked.url)).iter().next().map(|at| &self.config.rules[at]);
        let moved = rule.filter(|_| matches!(*method, Method::GET | Method::HEAD)).and_then(|rule| {
            let scheme = if rule.use_tls { "https" } else { asked.url.scheme() };
            let host = if rule.redirect.is_empty() { asked.url.authority() } else { &rule.redirect };
            Target::new(scheme, host, &asked.uri)
        });
        let target = moved.unwrap_or_else(|| asked.clone());

        let filtered = said("filtered-query-params").split(',').chain(said("filter").split('&'));
        let mut filtered: Vec<_> = filtered.map(|name| name.trim().to_owned()).collect();
        filtered.extend(rule.iter().flat_map(|rule| rule.filtered_query_params.clone()));
        let file = FileRef {
            ignored_parameters: FileRef::ignorable(target.url.as_str(), &filtered),
            is_proxied: true,
            tag: said("tag").to_owned(),
            application: said("application").to_owned(),
            ..FileRef::new(target.url.to_string(), FileVersion::default())
        };
        // Peers ask for a URL as it is spelt after parsing, which to its origin may be another one.
        // The exception is `/./`, which apt sends to a flat repository, and which curl and wget remove. A query may sign the path.
        let is_only_dotted =
            target.uri.query().is_none() && target.uri.path().replace("/./", "/") == target.url.path();
        let is_odd = (target.uri != *file.url && !is_only_dotted)
            || file.url.len() + file.tag.len() + file.application.len() > MAX_NAME_BYTES;
        // Of Dragonfly's levels 6 is the default, and 0 leaves it to the application.
        let priority =
            if ["1", "2", "3"].contains(&said("priority")) { Priority::Low } else { Priority::Normal };
        let is_prefetched = said("prefetch").eq_ignore_ascii_case("true");
        let shared = match (rule, said("use-p2p").to_ascii_lowercase().as_str()) {
            _ if method != Method::GET => Err("method"),
            (Some(rule), _) if rule.direct => Err("direct"),
            (_, "false") => Err("direct"),
            (None, wish) if wish != "true" => Err("no-rule"),
            _ if is_odd => Err("odd-url"),
            _ => Ok(Shared {
                file,
                is_immutable: rule.is_some_and(|rule| rule.immutable),
                priority,
                is_prefetched,
            }),
        };
        (target, shared.map_err(Bypass))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use d7y_peer_engine::access::blocklist::Blocklist;

    fn rules(json: &str) -> Rules {
        Rules::new(&serde_json::from_str(json).unwrap()).unwrap()
    }

    fn target(url: &str) -> Target {
        Target::of(&Method::GET, &url.parse().unwrap()).unwrap()
    }

    #[test]
    fn the_first_rule_that_matches_decides() {
        let rules = rules(
            r#"{"rules": [{"regex": "/nightly/", "direct": true}, {"regex": "^http://old/", "redirect": "new:8443", "useTLS": true},
                {"regex": "\\.deb$", "filteredQueryParams": ["token"]}]}"#,
        );
        let p2p = |wish| Some(("x-dragonfly-use-p2p", wish));
        for (url, header, asked, expected) in [
            ("http://H:80/a.deb?token=1&v=2", None, "http://h/a.deb?token=1&v=2", Ok("token")),
            ("http://old/a?b", None, "https://new:8443/a?b", Ok("")),
            ("http://h/a.deb?a=1&b=2&c=3", Some(("x-dragonfly-filter", "a&c")), "", Ok("a c")),
            ("http://h/a.deb?a=1&b=2", Some(("x-dragonfly-filtered-query-params", "b, z")), "", Ok("b")),
            ("http://h/page?a.deb", None, "", Err("no-rule")),
            ("http://h/page", p2p("True"), "", Ok("")),
            ("http://h/a.deb", p2p("false"), "", Err("direct")),
            ("http://h/nightly/a.deb", p2p("true"), "", Err("direct")),
            ("http://h/b/../a.deb", None, "", Err("odd-url")),
            ("http://h/b/./a.deb", None, "", Ok("")),
            ("http://h/b/./a.deb?v=2", None, "", Err("odd-url")),
        ] {
            let mut headers = HeaderMap::new();
            header.into_iter().for_each(|(name, value)| drop(headers.insert(name, web::value(value))));
            let (target, shared) = rules.apply(&Method::GET, &target(url), &mut headers);
            assert_eq!(target.uri.to_string(), if asked.is_empty() { url } else { asked });
            let ignored = shared.map(|shared| shared.file.ignored_parameters.join(" "));
            assert_eq!(ignored, expected.map(str::to_owned).map_err(Bypass), "{url}");
            assert!(headers.is_empty());
        }
    }

    #[test]
    fn another_spelling_is_no_way_around() {
        let rules = rules(
            r#"{"block": ["^http://bad\\.example/x", "//10\\.0\\.0\\.1/"], "decrypt": ["A.example", "*.b.example"]}"#,
        );
        let block = Blocklist::default();
        block.set(&rules.config.block);
        for url in ["BAD.example/x", "bad.example.:80/x", "bad.example/y/../%78", "0xa.1/", "167772161/"] {
            assert!(block.has(&target(&format!("http://{url}")).url), "{url}");
        }
        assert!(!block.has(&target("http://bad.example/y").url));
        let decrypts = |host| rules.decrypts(&target(&format!("https://{host}/")));
        assert_eq!(["a.example", "x.y.b.example"].map(decrypts), [true; 2]);
        assert_eq!(["x.a.example", "b.example", "xb.example", "a.example.evil"].map(decrypts), [false; 4]);
    }

    #[test]
    fn a_host_header_is_of_the_target_only_with_its_host_and_port() {
        for (url, host, expected) in [
            ("http://files.example/", "FILES.example:80", true),
            ("https://files.example/", "files.example:443", true),
            ("http://[::1]:81/", "[0::1]:81", true),
            ("https://files.example/", "files.example:80", false),
            ("http://files.example:81/", "files.example", false),
            ("http://files.example/", "files.example.evil", false),
            ("http://files.example/", "evil@files.example", false),
            ("http://files.example/", "files.example/@evil", false),
            ("http://files.example/", "files.example\\.evil", false),
            ("http://files.example/", "files.example#.evil", false),
            ("http://files.example/", "", false),
        ] {
            assert_eq!(target(url).is_at(host), expected, "{host} of {url}");
        }
    }

    #[test]
    fn use_tls_alone_leads_to_no_other_server() {
        let rules = rules(r#"{"rules": [{"regex": "", "useTLS": true}]}"#);
        for asked in ["http://h/", "http://h:80/", "http://h:443/", "http://h:8443/"].map(target) {
            let (moved, _) = rules.apply(&Method::GET, &asked, &mut HeaderMap::new());
            assert!(moved.url.scheme() == "https" && moved.is_server_of(&asked), "{}", asked.url);
        }
    }

    #[test]
    fn no_path_leads_a_request_out_of_its_tunnel() {
        let tunnel = Target::of(&Method::CONNECT, &"files.example:8443".parse().unwrap()).unwrap();
        for (path, expected) in [
            ("//evil.example/a", Some("https://files.example:8443//evil.example/a")),
            ("/@evil.example?a", Some("https://files.example:8443/@evil.example?a")),
            ("http://evil.example/a", Some("https://files.example:8443/a")),
            ("*", None),
        ] {
            let asked = tunnel.with_path_of(&path.parse().unwrap()).map(|target| target.uri.to_string());
            assert_eq!(asked.as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn by_default_downloads_are_shared_and_pages_are_not() {
        let (rules, digest) = (rules("{}"), "0123456789abcdef".repeat(4));
        for (path, expected) in [
            ("/pool/a_1%2Bb_all.deb", None),
            ("/a.tar.gz?Expires=1&Signature=a", None),
            (&format!("/blobs/sha256:{digest}/data"), None),
            (&format!("/a.zip?{}", "a".repeat(6000)), None),
            (&format!("/a.zip?{}", "a".repeat(6144)), Some("odd-url")),
            (&format!("/login?state={digest}"), Some("no-rule")),
            (&format!("/commit/{}", &digest[..40]), Some("no-rule")),
            ("/a.zip/index.html", Some("no-rule")),
            ("/cabin", Some("no-rule")),
        ] {
            let (_, shared) =
                rules.apply(&Method::GET, &target(&format!("http://h{path}")), &mut HeaderMap::new());
            assert_eq!(shared.err(), expected.map(Bypass), "{path:.40}");
        }
    }

    #[test]
    fn a_redirect_moves_reads_and_no_writes() {
        let rules = rules(r#"{"rules": [{"regex": "//old/", "redirect": "new"}]}"#);
        let host =
            |method| rules.apply(&method, &target("http://old/a"), &mut HeaderMap::new()).0.host().to_owned();
        assert_eq!(
            [Method::GET, Method::HEAD, Method::PUT, Method::POST].map(host),
            ["new", "new", "old", "old"]
        );
    }

    #[test]
    fn no_spelling_of_a_path_gets_past_the_blocklist() {
        let block = Blocklist::default();
        block.set(&["^http://a.example/secret/".into()]);
        for (path, is_blocked) in [
            ("//secret/x", true),
            ("/y/..%2fsecret/x", true),
            ("/secret%2f.", true),
            ("/secret/..%2fx", true),
            ("/y//secret/x", false),
            ("/..%2f..", false),
        ] {
            let target =
                Target::of(&Method::GET, &format!("http://a.example{path}").parse().unwrap()).unwrap();
            assert_eq!(block.has(&target.url), is_blocked, "{path}");
        }
    }
}
