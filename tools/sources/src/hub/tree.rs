//! Lists a repository by the hub's paged tree API. The `siblings` in a large repository's description can be incomplete.

use anyhow::{Context, Result, ensure};
use d7y_origin::{HubEntry, HubListing, RepositoryName};
use d7y_types::is_commit;
use http::Method;
use serde::Deserialize;

use super::{NO_HUB, Repository, document, text_of};

/// The hub's pages have 1,000 entries. These limits end a listing that never ends.
const MAX_PAGES: usize = 20_000;
const MAX_FILES: usize = 1_000_000;
const MAX_PATH_BYTES: usize = 128 << 20;
/// The URL of each file repeats the commit. A SHA-256 has 64 digits.
const MAX_COMMIT_BYTES: usize = 128;

#[derive(Deserialize)]
struct Revision {
    sha: String,
}

impl Repository {
    /// The commit that the revision named at the first call.
    pub(super) async fn commit(&self) -> Result<&str> {
        Ok(self.commit.get_or_try_init(|| self.request_commit()).await?)
    }

    async fn request_commit(&self) -> Result<String> {
        let RepositoryName { owner, repository, revision, .. } = &self.name;
        if is_commit(revision) {
            return Ok(revision.clone());
        }
        let url = self.name.api_url(self.hub.root(), &["revision", revision], Some("expand=sha"));
        let (_, answer) = self.hub.ask(Method::GET, url, self.authorization.as_ref()).await?;
        self.check(&answer)?;
        let Revision { sha } = document(answer, &self.budget).await?;
        ensure!(
            sha.len() <= MAX_COMMIT_BYTES,
            "the hub names a commit of more than {MAX_COMMIT_BYTES} bytes"
        );
        notice!("{owner}/{repository}: {revision} is commit {}", sha.escape_debug());
        Ok(sha)
    }

    /// All files of the commit below a directory.
    pub(super) async fn tree(&self, commit: &str, directory: &str) -> Result<Vec<HubEntry>> {
        let name = RepositoryName { path: directory.to_owned(), ..self.name.at(commit) };
        let mut listing =
            HubListing::new(&self.hub, &name, self.authorization.as_ref()).or_description(&name);
        let (mut files, mut pages, mut path_bytes) = (Vec::new(), 0, 0);
        while let Some(answer) = listing.next_page().await? {
            self.check(&answer)?;
            let page = listing.entries(&text_of(answer, &self.budget).await?).context(NO_HUB)?;
            self.budget.add_entries(page.len())?;
            pages += 1;
            path_bytes += page.iter().map(|entry| entry.path.len()).sum::<usize>();
            files.extend(page.into_iter().filter(HubEntry::is_file));
            ensure!(
                pages <= MAX_PAGES && files.len() <= MAX_FILES && path_bytes <= MAX_PATH_BYTES,
                "the listing has more than {MAX_FILES} files, {MAX_PAGES} pages or {MAX_PATH_BYTES} bytes of paths; download one directory at a time"
            );
        }
        if listing.is_description() {
            notice!(
                "d7y: this hub has no tree API, so the list of a very large repository may be incomplete"
            );
        }
        Ok(files)
    }
}
