//! Finds the files of a preheat that names only a URL or a model, as the console's preheats do.
//!
//! The manager asks without credentials, so this works for public content only. `d7y preheat` lists everything else on the user's machine.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use d7y_origin::{FileAccess, Hub, HubListing, Incoming, RepositoryName, Resolved, Sharing, file_url};
use d7y_types::{FileRef, FileVersion};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{Method, Response};
use serde::Deserialize;
use url::Url;

use super::error::ApiError;
use crate::manager::Manager;

/// Below the time limit of a REST request.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Each file costs a request to the hub within that time.
const MAX_FILES: usize = 256;
const REQUESTS_AT_ONCE: usize = 16;
/// Of one response of the hub.
const MAX_PAGE_BYTES: usize = 4 << 20;
const NO_LIST: &str = "`hub.endpoint` did not answer with a list of files";

#[derive(Deserialize)]
struct Revision {
    sha: String,
}

/// The files that `name` means: an `http(s)://` URL of one file, or `hf://[datasets/]ORG/NAME[@REVISION]`.
pub(super) async fn find(manager: &Manager, name: &str) -> Result<Vec<FileRef>, ApiError> {
    let finding = async {
        match name.split_once("://") {
            Some(("hf", repository)) => of_repository(manager, repository).await,
            Some(("http" | "https", _)) if !name.ends_with('/') => Ok(vec![of_url(manager, name).await?]),
            _ => bail!("the manager can look up only hf://ORG/NAME and the http(s) URL of one file"),
        }
    };
    let found = tokio::time::timeout(TIMEOUT, finding).await.context("the origin did not answer in time");
    found.flatten().map_err(|error| {
        ApiError::bad(format!(
            "failed to find the files: {error:#}. For private content and other sources, run `d7y preheat URL`"
        ))
    })
}

async fn of_url(manager: &Manager, url: &str) -> Result<FileRef> {
    let (url, login) = file_url(url)?;
    ensure!(login.is_none(), "the URL must not contain a user or password");
    let identity = manager.origin.identify_file(&url, &FileAccess::of_stranger()).await?;
    ensure!(
        identity.sharing == Sharing::Cluster,
        "the origin does not allow sharing this file, or sends no version for it"
    );
    Ok(FileRef::new(url, identity.version))
}

async fn of_repository(manager: &Manager, name: &str) -> Result<Vec<FileRef>> {
    let name = name.trim_end_matches('/');
    // A revision may have slashes, because the name has no path.
    let (name, revision) = name.split_once('@').unwrap_or((name, "main"));
    let name = RepositoryName::parse(name, revision).filter(|name| name.path.is_empty());
    let name = name.context(
        "name a whole repository as hf://ORG/NAME or hf://datasets/ORG/NAME, with an optional @REVISION",
    )?;
    let hub = Hub::new(manager.config.hub_endpoint(), Arc::new(manager.origin.guarded_forwarder()?))?;
    let url = name.api_url(hub.root(), &["revision", &name.revision], None);
    let text = text_of(hub.ask(Method::GET, url, None).await?.1).await?;
    let Revision { sha } = serde_json::from_slice(&text).ok().context(NO_LIST)?;
    let (name, mut urls) = (name.at(&sha), Vec::new());
    let mut listing = HubListing::new(&hub, &name, None).or_description(&name);
    while let Some(answer) = listing.next_page().await? {
        let page = listing.entries(&text_of(answer).await?).ok().context(NO_LIST)?;
        for file in page.into_iter().filter(|it| it.is_file()) {
            ensure!(urls.len() < MAX_FILES, "the repository has more than {MAX_FILES} files");
            urls.push((name.file_url(hub.root(), &sha, &file.path), file));
        }
    }
    let resolving: Vec<_> = urls.into_iter().map(|(url, listed)| resolve(&hub, url, listed)).collect();
    let files: Vec<_> = stream::iter(resolving).buffered(REQUESTS_AT_ONCE).try_collect().await?;
    Ok(files.into_iter().flatten().collect())
}

async fn text_of(answer: Response<Incoming>) -> Result<axum::body::Bytes> {
    ensure!(
        answer.status().is_success(),
        "the hub answered {}; check the name and the revision",
        answer.status()
    );
    Ok(axum::body::to_bytes(axum::body::Body::new(answer.into_body()), MAX_PAGE_BYTES).await?)
}

/// None for an empty file, which needs no preheat.
async fn resolve(hub: &Hub, url: Url, listed: d7y_origin::HubEntry) -> Result<Option<FileRef>> {
    let (title, digest) = (hub.title(&url).unwrap_or_default(), listed.digest());
    match hub.resolve(url.clone(), None, digest).await? {
        Resolved::File(found) => Ok(Some(FileRef { digest: found.file.digest.or(digest), ..found.file })),
        other if listed.size > Some(0) && other.commit_to_list().is_some() => {
            let file = FileRef::new(url.into(), FileVersion { bytes: listed.size, ..FileVersion::default() });
            Ok(Some(FileRef { digest, title, tag: hub.endpoint().into(), ..file }))
        }
        Resolved::Other(answer) => {
            let is_empty =
                answer.headers().get(http::header::CONTENT_LENGTH).is_some_and(|bytes| bytes == "0");
            ensure!(
                answer.status().is_success() && is_empty,
                "the hub answered {} for {title}",
                answer.status()
            );
            Ok(None)
        }
    }
}
