//! Lists a repository by the hub's paged tree API. The `siblings` in a large repository's description can be incomplete.

use std::collections::HashSet;

use anyhow::{Result, ensure};
use d7y_types::Sha256Digest;
use http::{Method, Response};
use serde::Deserialize;
use url::Url;

use super::{Repository, document};

/// The hub's pages have 1,000 entries. These limits end a listing that never ends.
const MAX_PAGES: usize = 20_000;
const MAX_FILES: usize = 1_000_000;
const MAX_PATH_BYTES: usize = 128 << 20;
/// The URL of each file repeats the commit. A SHA-256 has 64 digits.
const MAX_COMMIT_BYTES: usize = 128;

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
        let Revision { sha } = document(answer, &self.budget).await?;
        ensure!(
            sha.len() <= MAX_COMMIT_BYTES,
            "the hub names a commit of more than {MAX_COMMIT_BYTES} bytes"
        );
        Ok(sha)
    }

    /// All files of the commit below the named directory.
    pub(super) async fn tree(&self, commit: &str) -> Result<Vec<Entry>> {
        let parts = ["tree", commit, self.name.path.trim_end_matches('/')];
        let mut next = Some(self.api(&parts, "recursive=true&expand=false"));
        let (mut files, mut pages, mut path_bytes) = (Vec::new(), HashSet::new(), 0);
        while let Some(url) = next {
            self.budget.add_name(url.as_str())?;
            ensure!(
                pages.insert(url.clone()),
                "the hub's list of files links to a page that it has already sent"
            );
            let (url, answer) = self.hub.ask(Method::GET, url, self.authorization.as_ref()).await?;
            if pages.len() == 1 && lacks_tree_api(&answer) {
                return self.siblings(commit).await;
            }
            self.check(&answer)?;
            next = self.hub.next_page(&url, answer.headers())?;
            let page: Vec<Entry> = document(answer, &self.budget).await?;
            self.budget.add_entries(page.len())?;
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
        Ok(document::<Siblings>(answer, &self.budget).await?.siblings)
    }

    fn api(&self, rest: &[&str], query: &str) -> Url {
        self.name.api_url(self.hub.root(), rest, Some(query))
    }
}

/// Hugging Face names the cause of its own 404 in a header.
fn lacks_tree_api<B>(answer: &Response<B>) -> bool {
    matches!(answer.status().as_u16(), 404 | 405 | 501)
        && !["x-error-code", "x-error-message"].iter().any(|name| answer.headers().contains_key(*name))
}
