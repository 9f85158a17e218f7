//! The requests of registry clients, parsed from path and headers.

use d7y_types::Sha256Digest;

/// The resource that a path below `/v2/` names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MirrorPath {
    /// The check that there is a registry.
    Base,
    Blob(Sha256Digest),
    /// `manifests/NAME`, `tags/list` or `referrers/DIGEST`.
    Other(String),
}

/// Registry, repository and what is asked there. A registry is named by containerd's `ns`, or by the first part of the path, as
/// `mirror.example/registry.example/app` has it; without one the default is meant.
pub fn parse(path: &str, named: Option<&str>, default: &str) -> Option<(String, String, MirrorPath)> {
    let rest = path.strip_prefix("/v2")?;
    let rest = if rest.is_empty() { rest } else { rest.strip_prefix('/')? };
    if rest.is_empty() {
        return Some((default.to_owned(), String::new(), MirrorPath::Base));
    }
    let found = ["/blobs/", "/manifests/", "/referrers/", "/tags/"]
        .into_iter()
        .filter_map(|word| rest.rfind(word).map(|at| (at, word)))
        .max()?;
    let (at, word) = found;
    let (name, what) = (&rest[..at], &rest[at + word.len()..]);
    if what.is_empty() {
        return None;
    }
    let asked = match word {
        "/blobs/" => MirrorPath::Blob(what.parse().ok()?),
        // Nothing that leads elsewhere once it is a URL.
        "/tags/" if what != "list" => return None,
        _ if what.starts_with('.') || !what.chars().all(is_of_version) => return None,
        // Some registries answer 500 to it.
        "/manifests/" if what.starts_with("sha256:") && what.parse::<Sha256Digest>().is_err() => return None,
        _ => MirrorPath::Other(rest[at + 1..].to_owned()),
    };
    let (registry, repository) = match (named, name.split_once('/')) {
        (Some(named), _) => (named, name),
        (None, Some((first, rest))) if first.contains(['.', ':']) || first == "localhost" => (first, rest),
        (None, _) => (default, name),
    };
    let library = registry == "docker.io" && !repository.contains('/');
    let repository = if library { format!("library/{repository}") } else { repository.to_owned() };
    Some((registry.to_owned(), repository, asked))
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
        let passed = |path: &str| Some(("a/b".to_owned(), MirrorPath::Other(path.to_owned())));
        assert_eq!(other("/v2/a/b/manifests/1.2"), passed("manifests/1.2"));
        assert_eq!(other("/v2/a/b/tags/list"), passed("tags/list"));
        assert_eq!(other("/v2/").map(|(_, asked)| asked), Some(MirrorPath::Base));
        let elsewhere =
            ["/v2/a/manifests/../../..", "/v2/a/manifests/..", "/v2/a/manifests/%2e%2e", "/v2/a/tags/x"];
        let none = [
            "/",
            "/v1/a/blobs/x",
            "/v2/a/b",
            "/v2/a/blobs/sha256:1",
            "/v2/a/uploads/x",
            "/v2/a/manifests/",
            "/v2/a/manifests/sha256:x",
        ];
        for path in elsewhere.into_iter().chain(none) {
            assert_eq!(other(path), None, "{path}");
        }
    }

    #[test]
    fn a_first_part_is_a_registry_only_where_it_can_be_a_host() {
        for (path, named, expected) in [
            ("/v2/localhost/app/tags/list", None, Some("localhost app")),
            ("/v2/registry:5000/app/tags/list", None, Some("registry:5000 app")),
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
