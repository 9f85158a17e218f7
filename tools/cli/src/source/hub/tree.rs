//! Lists a repository by the hub's paged tree API. The `siblings` in a large repository's description can be incomplete.

use std::collections::HashSet;

use anyhow::{Context, Result, ensure};
use d7y_types::Sha256Digest;
use http::header::LINK;
use http::{HeaderMap, Method, Response};
use serde::Deserialize;
use url::Url;

use super::{Repository, document};

/// The hub's pages have 1,000 entries. These limits end a listing that never ends.
const MAX_PAGES: usize = 20_000;
const MAX_FILES: usize = 1_000_000;
const MAX_PATH_BYTES: usize = 128 << 20;

#[derive(Deserialize)]
pub struct Entry {
    #[serde(rename = "type")]
    kind: Option<String>,
    #[serde(alias = "rfilename")]
    pub path: String,
    pub size: Option<u64>,
    lfs: Option<LargeFile>,
}

#[derive(Deserialize)]
struct LargeFile {
    oid: Option<String>,
}

#[derive(Deserialize)]
struct Revision {
    sha: String,
}

#[derive(Deserialize)]
struct Siblings {
    siblings: Vec<Entry>,
}

impl Entry {
    /// `None` for a file outside Git LFS, and where the hub hides the digest from a user without access.
    pub fn digest(&self) -> Option<Sha256Digest> {
        format!("sha256:{}", self.lfs.as_ref()?.oid.as_ref()?).parse().ok()
    }
}

impl Repository {
    /// The commit that the revision names now.
    pub(super) async fn commit(&self) -> Result<String> {
        let url = self.api(&["revision", &self.name.revision], "expand=sha");
        let (_, answer) = self.hub.ask(Method::GET, url, self.authorization.as_ref()).await?;
        self.check(&answer)?;
        Ok(document::<Revision>(answer).await?.sha)
    }

    /// All files of the commit below the named directory.
    pub(super) async fn tree(&self, commit: &str) -> Result<Vec<Entry>> {
        let parts = ["tree", commit, self.name.path.trim_end_matches('/')];
        let mut next = Some(self.api(&parts, "recursive=true&expand=false"));
        let (mut files, mut pages, mut path_bytes) = (Vec::new(), HashSet::new(), 0);
        while let Some(url) = next {
            ensure!(
                pages.insert(url.clone()),
                "the hub's list of files links to a page that it has already sent"
            );
            let (url, answer) = self.hub.ask(Method::GET, url, self.authorization.as_ref()).await?;
            if pages.len() == 1 && lacks_tree_api(&answer) {
                return self.siblings(commit).await;
            }
            self.check(&answer)?;
            next = next_link(answer.headers()).map(|link| self.next_page(&url, link)).transpose()?;
            let page: Vec<Entry> = document(answer).await?;
            path_bytes += page.iter().map(|entry| entry.path.len()).sum::<usize>();
            files.extend(page.into_iter().filter(|entry| entry.kind.as_deref() != Some("directory")));
            ensure!(
                pages.len() <= MAX_PAGES && files.len() <= MAX_FILES && path_bytes <= MAX_PATH_BYTES,
                "the listing has more than {MAX_FILES} files, {MAX_PAGES} pages or {MAX_PATH_BYTES} bytes of paths; download one directory at a time"
            );
        }
        Ok(files)
    }

    async fn siblings(&self, commit: &str) -> Result<Vec<Entry>> {
        let url = self.api(&["revision", commit], "blobs=true");
        let (_, answer) = self.hub.ask(Method::GET, url, self.authorization.as_ref()).await?;
        self.check(&answer)?;
        eprintln!("d7y: this hub has no tree API, so the list of a very large repository may be incomplete");
        Ok(document::<Siblings>(answer).await?.siblings)
    }

    /// A mirror may pass on a link to the hub behind it. Only its cursor is used then, so that the token goes to no other host.
    fn next_page(&self, current: &Url, link: &str) -> Result<Url> {
        let link = current.join(link).context("the hub's link to the next page of files is not a URL")?;
        if self.hub.path_of(&link).is_some() {
            return Ok(link);
        }
        let mut url = current.clone();
        url.set_query(link.query());
        Ok(url)
    }

    fn api(&self, rest: &[&str], query: &str) -> Url {
        let name = ["api", self.name.kind, &self.name.owner, &self.name.repository];
        let mut url = self.url(name.into_iter().chain(rest.iter().copied().filter(|part| !part.is_empty())));
        url.set_query(Some(query));
        url
    }
}

/// Hugging Face names the cause of its own 404 in a header.
fn lacks_tree_api<B>(answer: &Response<B>) -> bool {
    matches!(answer.status().as_u16(), 404 | 405 | 501)
        && !["x-error-code", "x-error-message"].iter().any(|name| answer.headers().contains_key(*name))
}

/// The target of the link with the relation `next` (RFC 8288, section 3).
fn next_link(headers: &HeaderMap) -> Option<&str> {
    let is_next = |parameter: &str| {
        parameter.split_once('=').is_some_and(|(name, value)| {
            name.trim().eq_ignore_ascii_case("rel")
                && value.split([' ', '"', ',']).any(|relation| relation.eq_ignore_ascii_case("next"))
        })
    };
    let values = headers.get_all(LINK).into_iter().filter_map(|value| value.to_str().ok());
    let mut links = values.flat_map(|value| value.split('<')).filter_map(|link| link.split_once('>'));
    links.find(|(_, parameters)| parameters.split(';').any(is_next)).map(|(target, _)| target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_link_is_found_among_others() {
        for (value, expected) in [
            (r#"<https://h/a?c=1,2>; rel="next""#, Some("https://h/a?c=1,2")),
            (r#"</a>; rel="prev", </b>;REL=next, </c>; rel=last"#, Some("/b")),
            (r#"</a>; title="next"; rel="prev""#, None),
        ] {
            assert_eq!(next_link(&HeaderMap::from_iter([(LINK, value.parse().unwrap())])), expected);
        }
    }
}
