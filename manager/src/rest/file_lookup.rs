//! Finds the files of a preheat that names only a URL or a model, as the console's preheats do.
//!
//! The manager asks without credentials, so this works for public content only. `d7y preheat` lists everything else on the user's machine.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use d7y_origin::{FileAccess, Hub, Resolved, Sharing, file_url};
use d7y_types::FileRef;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;
use serde::Deserialize;
use url::Url;

use super::error::ApiError;
use crate::manager::Manager;

/// Below the time limit of a REST request.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Each file costs a request to the hub within that time.
const MAX_FILES: usize = 256;
const REQUESTS_AT_ONCE: usize = 16;
/// Of the hub's description of a repository.
const MAX_LISTING_BYTES: usize = 4 << 20;

/// The hub's description of a repository at one revision.
#[derive(Deserialize)]
struct Repository {
    sha: String,
    siblings: Vec<Sibling>,
}

#[derive(Deserialize)]
struct Sibling {
    rfilename: String,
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
    let (name, revision) =
        name.trim_end_matches('/').split_once('@').unwrap_or((name.trim_end_matches('/'), "main"));
    let (kind, prefix, owner, repository) = match name.split('/').collect::<Vec<_>>()[..] {
        [owner, repository] => ("models", None, owner, repository),
        ["datasets", owner, repository] => ("datasets", Some("datasets"), owner, repository),
        _ => bail!(
            "name a whole repository as hf://ORG/NAME or hf://datasets/ORG/NAME, with an optional @REVISION"
        ),
    };
    let hub = Hub::new(&manager.hub_endpoint, Arc::new(manager.origin.guarded_forwarder()?))?;
    let listing = url_at(&hub, ["api", kind, owner, repository, "revision", revision])?;
    let Repository { sha, siblings } = list(&hub, listing).await?;
    ensure!(siblings.len() <= MAX_FILES, "the repository has more than {MAX_FILES} files");
    let mut urls = Vec::new();
    for Sibling { rfilename } in siblings {
        let parts = prefix.into_iter().chain([owner, repository, "resolve", &sha]);
        urls.push(url_at(&hub, parts.chain(rfilename.split('/')))?);
    }
    let resolving: Vec<_> = urls.into_iter().map(|url| resolve(&hub, url)).collect();
    let files: Vec<_> = stream::iter(resolving).buffered(REQUESTS_AT_ONCE).try_collect().await?;
    Ok(files.into_iter().flatten().collect())
}

async fn list(hub: &Hub, url: Url) -> Result<Repository> {
    let (_, answer) = hub.ask(Method::GET, url, None).await?;
    ensure!(
        answer.status().is_success(),
        "the hub answered {}; check the name and the revision",
        answer.status()
    );
    let body = axum::body::to_bytes(axum::body::Body::new(answer.into_body()), MAX_LISTING_BYTES).await?;
    serde_json::from_slice(&body).ok().context("`hub.endpoint` did not answer with a list of files")
}

/// None for an empty file, which needs no preheat.
async fn resolve(hub: &Hub, url: Url) -> Result<Option<FileRef>> {
    let title = hub.title(&url).unwrap_or_default();
    match hub.resolve(url, None).await? {
        Resolved::File(found) => Ok(Some(found.file)),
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

fn url_at<'a>(hub: &Hub, parts: impl IntoIterator<Item = &'a str>) -> Result<Url> {
    let mut url = hub.url("/").context("`hub.endpoint` is not a URL")?;
    url.path_segments_mut().ok().context("`hub.endpoint` is not an HTTP URL")?.pop_if_empty().extend(parts);
    Ok(url)
}
