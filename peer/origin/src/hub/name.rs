//! `[datasets/|spaces/|kernels/]ORG/NAME[@REVISION][/PATH]`: a repository of a hub, and its URLs.

use percent_encoding::percent_decode_str;
use url::Url;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RepositoryName {
    pub kind: &'static str,
    pub owner: String,
    pub repository: String,
    pub revision: String,
    /// Of a file or a directory; empty for all.
    pub path: String,
}

impl RepositoryName {
    /// `revision` applies if the text names none.
    pub fn parse(text: &str, revision: &str) -> Option<Self> {
        let kinds = ["models", "datasets", "spaces", "kernels"].into_iter();
        let mut named = kinds.filter_map(|kind| Some((kind, text.strip_prefix(kind)?.strip_prefix('/')?)));
        let (kind, text) = named.next().unwrap_or(("models", text));
        let (owner, rest) = text.split_once('/')?;
        let (repository, path) = split_path(rest);
        let (repository, revision) = repository.split_once('@').unwrap_or((repository, revision));
        let revision = percent_decode_str(revision).decode_utf8().ok()?;
        let is_whole = [owner, repository, &revision].iter().all(|part| !matches!(*part, "" | "." | ".."));
        let [owner, repository, revision, path] = [owner, repository, &revision, path].map(str::to_owned);
        (is_whole && !repository.contains(':')).then_some(Self { kind, owner, repository, revision, path })
    }

    /// Parses a URL's path of the form `[/api]/[KIND/]ORG/NAME/VERB/REVISION[/PATH]`.
    pub fn in_path(path: &str, verb: &str) -> Option<Self> {
        let path = path.strip_prefix("/api/").or_else(|| path.strip_prefix('/'))?;
        let (repository, rest) = path.split_once(&format!("/{verb}/"))?;
        let (revision, path) = rest.split_once('/').unwrap_or((rest, ""));
        let name = Self::parse(repository, revision).filter(|name| name.path.is_empty())?;
        let path = percent_decode_str(path).decode_utf8().ok()?.into_owned();
        (!repository.contains(['@', '%'])).then_some(Self { path, ..name })
    }

    /// The whole repository at another revision.
    #[must_use]
    pub fn at(&self, revision: &str) -> Self {
        Self { revision: revision.to_owned(), path: String::new(), ..self.clone() }
    }

    /// Empty, or with a slash at its end.
    pub fn directory(&self) -> String {
        if self.path.is_empty() { String::new() } else { format!("{}/", self.path.trim_end_matches('/')) }
    }

    /// `ENDPOINT/[KIND/]ORG/NAME/resolve/REVISION/PATH`
    pub fn file_url(&self, endpoint: &Url, revision: &str, path: &str) -> Url {
        let name = [&self.owner, &self.repository, "resolve", revision];
        below(endpoint, self.prefix().into_iter().chain(name).chain(path.split('/')))
    }

    /// `ENDPOINT/api/KIND/ORG/NAME/REST?QUERY`
    pub fn api_url(&self, endpoint: &Url, rest: &[&str], query: Option<&str>) -> Url {
        let name = ["api", self.kind, &self.owner, &self.repository];
        let parts = name.into_iter().chain(rest.iter().copied());
        let mut url = below(endpoint, parts.filter(|it| !it.is_empty()));
        url.set_query(query);
        url
    }

    /// The URL of the Git LFS batch API.
    pub fn batch_url(&self, endpoint: &Url) -> Url {
        let git = format!("{}.git", self.repository);
        let path = [self.owner.as_str(), &git, "info", "lfs", "objects", "batch"];
        below(endpoint, self.prefix().into_iter().chain(path))
    }

    /// The part of a repository's URL before its owner. Models have none.
    fn prefix(&self) -> Option<&str> {
        Some(self.kind).filter(|kind| *kind != "models")
    }
}

fn below<'a>(endpoint: &Url, parts: impl IntoIterator<Item = &'a str>) -> Url {
    let mut url = endpoint.clone();
    url.path_segments_mut().expect("http URLs have paths").pop_if_empty().extend(parts);
    url
}

/// Splits `NAME[@REVISION][/PATH]` before the path. The revisions `refs/pr/N` and `refs/convert/NAME` keep their slashes.
fn split_path(text: &str) -> (&str, &str) {
    let slashes = match text.splitn(4, '/').collect::<Vec<_>>()[..] {
        [name, "pr", number, ..] if name.ends_with("@refs") && number.parse::<u64>().is_ok() => 2,
        [name, "convert", format, ..] if name.ends_with("@refs") && !format.is_empty() => 2,
        _ => 0,
    };
    text.match_indices('/').nth(slashes).map_or((text, ""), |(at, _)| (&text[..at], &text[at + 1..]))
}

/// `hf://ORG/NAME/PATH` for the part of a file's URL behind the endpoint. The peer compares titles to decide whether a pod must prove its access.
pub(super) fn title(path: &str) -> Option<String> {
    let (repository, rest) = path.split('?').next()?.split_once("/resolve/")?;
    Some(format!("hf:/{repository}/{}", rest.split_once('/')?.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(name: RepositoryName) -> String {
        [name.kind, &name.owner, &name.repository, &name.revision, &name.path].join(" ")
    }

    #[test]
    fn names_are_read_as_the_hubs_own_tools_read_them() {
        for (text, expected) in [
            ("org/name", Some("models org name main ")),
            ("datasets/org/name@v1/a/b.parquet", Some("datasets org name v1 a/b.parquet")),
            ("datasets-of-mine/name@refs%2Fpr%2F1/a@b", Some("models datasets-of-mine name refs/pr/1 a@b")),
            ("org/name@refs/pr/12", Some("models org name refs/pr/12 ")),
            (
                "datasets/org/name@refs/convert/parquet/a/b",
                Some("datasets org name refs/convert/parquet a/b"),
            ),
            ("kernels/org/name@refs/pr/a", Some("kernels org name refs pr/a")),
            ("name", None),
            ("org/..", None),
            ("org/name@", None),
        ] {
            assert_eq!(RepositoryName::parse(text, "main").map(words).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn names_are_found_in_request_paths() {
        for (path, verb, expected) in [
            ("/org/name/resolve/v1/a%20b/resolve/c", "resolve", Some("models org name v1 a b/resolve/c")),
            ("/datasets/org/name/resolve/v1/a", "resolve", Some("datasets org name v1 a")),
            ("/api/models/org/name/tree/refs%2Fpr%2F1", "tree", Some("models org name refs/pr/1 ")),
            ("/org/name/blob/main/resolve/v1/a", "resolve", None),
            ("/org/name@v2/resolve/v1/a", "resolve", None),
            ("/gpt2/resolve/v1/a", "resolve", None),
        ] {
            assert_eq!(RepositoryName::in_path(path, verb).map(words).as_deref(), expected, "{path}");
        }
    }
}
