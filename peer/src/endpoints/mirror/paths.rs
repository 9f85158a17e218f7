//! The requests of registry clients, parsed from path and headers.

use d7y_types::Sha256Digest;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use url::{Url, form_urlencoded};

use super::admission::Client;
use crate::endpoints::web;

/// A request below `/v2/`.
pub struct MirrorRequest<'a> {
    pub client: Client,
    pub what: MirrorPath,
    pub naming: Naming<'a>,
    /// Without containerd's `ns`, which is for mirrors.
    pub query: Option<String>,
}

/// The resource that a path below `/v2/` names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MirrorPath {
    /// The check that there is a registry.
    Base,
    Blob(Sha256Digest),
    /// By its tag or digest.
    Manifest(String),
    /// By the registry's name for it, which is empty for a new one.
    Upload(String),
    /// `tags/list` or `referrers/DIGEST`.
    List(String),
}

/// The way in which a client names registries: by containerd's `ns`, by `X-Dragonfly-Registry`, or by the first part of a repository,
/// as `mirror.example/registry.example/app` has it; without one the default is meant.
pub struct Naming<'a> {
    pub named: Option<String>,
    pub default: &'a str,
}

impl<'a> MirrorRequest<'a> {
    pub fn parse(uri: &http::Uri, headers: &HeaderMap, default: &'a str) -> Option<Self> {
        let query = uri.query().unwrap_or_default();
        let named = form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == "ns");
        let of_header = web::text(headers, "x-dragonfly-registry")
            .map(|url| url.split_once("://").map_or(url, |(_, host)| host).trim_end_matches('/').to_owned());
        let naming = Naming { named: named.map(|(_, name)| name.into_owned()).or(of_header), default };
        let (registry, repository, what) = parse(uri.path(), naming.named.as_deref(), default)?;
        // Podman and skopeo answer the offer of `/v2/` with an empty user and password where they have none.
        let authorization = web::text(headers, AUTHORIZATION)
            .filter(|login| !["", "Basic Og=="].contains(login))
            .map(str::to_owned);
        let client = Client { registry, repository, authorization };
        Some(Self { client, what, naming, query: without_registry(query) })
    }

    /// A `Link` of the registry's (RFC 8288), in which further pages of this very list lead to the mirror.
    pub fn link(&self, link: &str) -> String {
        let Client { registry, repository, .. } = &self.client;
        let list = format!("{repository}/{}", self.what.path());
        let here = |target: &str| {
            let url = Url::parse(&format!("http://registry/v2/{list}")).ok()?.join(target).ok()?;
            // A registry that is a mirror, or has been redirected to, has another path before it.
            let query = url.query().filter(|_| url.path().ends_with(&self.what.path()))?;
            self.naming.target(registry, &format!("{list}?{query}"))
        };
        let rewritten = |part: &str| {
            let (target, rest) = part.split_once('>')?;
            Some(format!("{}>{rest}", here(target)?))
        };
        let parts = link.split('<').map(|part| rewritten(part).unwrap_or_else(|| part.to_owned()));
        parts.collect::<Vec<_>>().join("<")
    }
}

impl MirrorPath {
    /// Below `/v2/<repository>/`.
    pub fn path(&self) -> String {
        match self {
            Self::Base => String::new(),
            Self::Blob(digest) => format!("blobs/{digest}"),
            Self::Manifest(name) => format!("manifests/{name}"),
            Self::Upload(name) => format!("blobs/uploads/{name}"),
            Self::List(path) => path.clone(),
        }
    }
}

impl Naming<'_> {
    /// The registry and the repository that a client means by a name.
    pub fn place(&self, name: &str) -> (String, String) {
        let (registry, repository) = match (self.named.as_deref(), name.split_once('/')) {
            (Some(named), _) => (named.to_owned(), name),
            (None, Some((first, rest))) if first.contains(['.', ':']) || first == "localhost" => {
                (with_port(first), rest)
            }
            (None, _) => (self.default.to_owned(), name),
        };
        let library = registry == "docker.io" && !repository.contains('/');
        (registry, if library { format!("library/{repository}") } else { repository.to_owned() })
    }

    /// The path and query at the mirror for those below `/v2/` at a registry; `None` for what is not passed on. The registry is named by
    /// `ns` however the client has named it: clients keep the query that they are given.
    pub fn target(&self, registry: &str, below: &str) -> Option<String> {
        let (path, query) = below.split_once('?').unwrap_or((below, ""));
        let path = format!("/v2/{path}");
        let meant = parse(&path, Some(registry), self.default)?;
        let is_needed = parse(&path, None, self.default) != Some(meant);
        let mut query = form_urlencoded::Serializer::new(without_registry(query).unwrap_or_default());
        let query = query.extend_pairs(is_needed.then_some(("ns", registry))).finish();
        Some(if query.is_empty() { path } else { format!("{path}?{query}") })
    }
}

/// Registry, repository and what is asked there.
pub fn parse(path: &str, named: Option<&str>, default: &str) -> Option<(String, String, MirrorPath)> {
    let rest = path.strip_prefix("/v2")?;
    let rest = if rest.is_empty() { rest } else { rest.strip_prefix('/')? };
    if rest.is_empty() {
        return Some((default.to_owned(), String::new(), MirrorPath::Base));
    }
    let (at, word) = ["/blobs/", "/blobs/uploads/", "/manifests/", "/referrers/", "/tags/"]
        .into_iter()
        .filter_map(|word| rest.rfind(word).map(|at| (at, word)))
        .max()?;
    let (name, what) = (&rest[..at], &rest[at + word.len()..]);
    let asked = match word {
        "/blobs/" => MirrorPath::Blob(what.parse().ok()?),
        // Nothing that leads elsewhere once it is a URL.
        _ if what.starts_with('.') => return None,
        "/blobs/uploads/" if what.chars().all(|c| is_of_version(c) || c == '=') => {
            MirrorPath::Upload(what.to_owned())
        }
        "/tags/" if what != "list" => return None,
        _ if what.is_empty() || !what.chars().all(is_of_version) => return None,
        // Some registries answer 500 to it.
        "/manifests/" if what.starts_with("sha256:") && what.parse::<Sha256Digest>().is_err() => return None,
        "/manifests/" => MirrorPath::Manifest(what.to_owned()),
        _ => MirrorPath::List(rest[at + 1..].to_owned()),
    };
    let (registry, repository) = Naming { named: named.map(str::to_owned), default }.place(name);
    Some((registry, repository, asked))
}

/// No image name has a colon after its first slash, so `registry.example:5000` is `registry.example.port5000` there.
fn with_port(registry: &str) -> String {
    match registry.rsplit_once(".port") {
        Some((host, port)) if port.parse::<u16>().is_ok() => format!("{host}:{port}"),
        _ => registry.to_owned(),
    }
}

fn without_registry(query: &str) -> Option<String> {
    let names_it = |pair: &str| form_urlencoded::parse(pair.as_bytes()).any(|(key, _)| key == "ns");
    // Older servers in Go end a pair at a semicolon too.
    let rest: Vec<_> = query.split('&').filter(|pair| !pair.split(';').any(names_it)).collect();
    Some(rest.join("&")).filter(|rest| !rest.is_empty())
}

/// Of a tag or a digest.
fn is_of_version(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._-:+".contains(c)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_name_registries_in_their_ways() {
        let digest = Sha256Digest([7; 32]);
        let table = [
            (format!("/v2/library/nginx/blobs/{digest}"), None, ("docker.io", "library/nginx")),
            (format!("/v2/nginx/blobs/{digest}"), None, ("docker.io", "library/nginx")),
            (
                format!("/v2/app/blobs/{digest}"),
                Some("registry.example:5000"),
                ("registry.example:5000", "app"),
            ),
            (format!("/v2/ghcr.io/team/app/blobs/{digest}"), None, ("ghcr.io", "team/app")),
            (format!("/v2/blobs/blobs/blobs/{digest}"), Some("r.example"), ("r.example", "blobs/blobs")),
        ];
        for (path, named, (registry, repository)) in table {
            let found = parse(&path, named, "docker.io");
            assert_eq!(
                found,
                Some((registry.to_owned(), repository.to_owned(), MirrorPath::Blob(digest))),
                "{path}"
            );
        }
        let other = |path: &str| {
            parse(path, Some("r"), "docker.io").map(|(_, repository, asked)| (repository, asked))
        };
        for (path, expected) in [
            ("manifests/1.2", MirrorPath::Manifest("1.2".into())),
            ("tags/list", MirrorPath::List("tags/list".into())),
            ("blobs/uploads/", MirrorPath::Upload(String::new())),
            ("blobs/uploads/a-1=", MirrorPath::Upload("a-1=".into())),
        ] {
            assert_eq!(expected.path(), path);
            assert_eq!(other(&format!("/v2/a/b/{path}")), Some(("a/b".to_owned(), expected)));
        }
        assert_eq!(other("/v2/").map(|(_, asked)| asked), Some(MirrorPath::Base));
        let elsewhere =
            ["/v2/a/manifests/../../..", "/v2/a/manifests/..", "/v2/a/manifests/%2e%2e", "/v2/a/tags/x"];
        let none = [
            "/",
            "/v1/a/blobs/x",
            "/v2/a/b",
            "/v2/a/blobs/sha256:1",
            "/v2/a/uploads/x",
            "/v2/a/blobs/uploads/..",
            "/v2/a/blobs/uploads/x/../../..",
            "/v2/a/blobs/uploads/%2e%2e",
            "/v2/a/manifests/",
            "/v2/a/manifests/sha256:x",
        ];
        for path in elsewhere.into_iter().chain(none) {
            assert_eq!(other(path), None, "{path}");
        }
    }

    #[test]
    fn the_next_page_of_a_list_is_asked_here_and_of_the_same_registry() {
        let (named, next) =
            ("/v2/r.example/app/tags/list", "</v2/app/tags/list?last=a%2B&ns=r.example>; rel=next");
        for (asked, link, expected) in [
            (named, "</v2/app/tags/list?last=a%2B>; rel=next", next),
            (named, "<https://r.example/v2/app/tags/list?last=a%2B>; rel=next", next),
            (named, "<?last=a%2B>; rel=next", next),
            ("/v2/app/tags/list?ns=r.example", "</v2/proxy/app/tags/list?ns=x&last=a%2B>; rel=next", next),
            ("/v2/app/tags/list", "<https://default/v2/app/tags/list?n=1>", "</v2/app/tags/list?n=1>"),
            (
                named,
                "<https://r.example/help?a>; rel=help, <?last=a%2B>; rel=next",
                &format!("<https://r.example/help?a>; rel=help, {next}"),
            ),
            (named, "<<>", "<<>"),
        ] {
            assert_eq!(
                MirrorRequest::parse(&asked.parse().unwrap(), &HeaderMap::new(), "default")
                    .unwrap()
                    .link(link),
                expected
            );
        }
    }

    /// A mirror behind this one would take the first.
    #[test]
    fn no_spelling_of_a_second_registry_is_passed_on() {
        for query in ["ns=a&n%73=b&n=1", "n=1&ns", "x=1;ns=b&n=1"] {
            assert_eq!(without_registry(query).as_deref(), Some("n=1"), "{query}");
        }
    }

    #[test]
    fn a_first_part_is_a_registry_only_where_it_can_be_a_host() {
        for (path, named, expected) in [
            ("/v2/localhost/app/tags/list", None, Some("localhost app")),
            ("/v2/registry:5000/app/tags/list", None, Some("registry:5000 app")),
            ("/v2/registry.port5000/app/tags/list", None, Some("registry:5000 app")),
            ("/v2/registry.portal/app/tags/list", None, Some("registry.portal app")),
            ("/v2/docker.io/nginx/tags/list", None, Some("docker.io library/nginx")),
            ("/v2/nginx/tags/list", Some("docker.io"), Some("docker.io library/nginx")),
            ("/v2/team/app.js/tags/list", None, Some("default team/app.js")),
            ("/v2/app.js/tags/list", None, Some("default app.js")),
            ("/v2/ghcr.io/app/tags/list", Some("proxy.example"), Some("proxy.example ghcr.io/app")),
            ("/v2/a/manifests/b/tags/list", None, Some("default a/manifests/b")),
            ("/v2app/tags/list", None, None),
        ] {
            let found = parse(path, named, "default")
                .map(|(registry, repository, _)| format!("{registry} {repository}"));
            assert_eq!(found.as_deref(), expected, "{path}");
        }
    }
}
