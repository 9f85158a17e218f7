//! `hf://[datasets/|spaces/|kernels/]ORG/NAME[@REVISION][/PATH]`: a repository of Hugging Face's hub, all files at one commit.

mod batch;
mod cached;
mod tree;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use d7y_origin::{Forwarder, Hub, Incoming, Permission, RepositoryName as Name, Resolved, read_bounded};
use d7y_proto::local::Header;
use d7y_types::{FileRef, FileVersion, is_commit};
use d7y_volume::Reason;
use http::{HeaderValue, Method, Response, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::{Mutex, OnceCell};
use url::Url;

use self::batch::{Batch, Batches};
use self::cached::Snapshots;
use super::args::{Choice, HubAccess};
use super::download::Download;
use super::found::{Found, agreed, below};
use super::limits::ListingBudget;
use super::problem::Problem;

/// The description of a repository names all its files.
const MAX_INFO_BYTES: usize = 64 << 20;
const INFO_TIMEOUT: Duration = Duration::from_secs(120);
const NO_HUB: &str = "the endpoint's response is not that of a model hub";
const REDIRECT_ADVICE: &str = "if that is the hub, make it the endpoint, for example with --hf-base-url";

pub struct Repository {
    hub: Hub,
    authorization: Option<HeaderValue>,
    access: HubAccess,
    name: Name,
    commit: OnceCell<String>,
    batches: Mutex<Batches>,
    snapshots: Snapshots,
    choice: Choice,
    budget: ListingBudget,
}

static LAST_WAIT: parking_lot::Mutex<Option<(StatusCode, Duration)>> = parking_lot::Mutex::new(None);

/// The status and the length of this process's last pause for a hub. It explains a listing that has timed out.
pub fn last_hub_wait() -> Option<(StatusCode, Duration)> {
    *LAST_WAIT.lock()
}

/// Tells the user why the command pauses.
pub fn report_wait(status: StatusCode, delay: Duration) {
    *LAST_WAIT.lock() = Some((status, delay));
    notice!("d7y: the hub answers {status}; retrying in {:.1} s", delay.as_secs_f32());
}

impl Repository {
    /// `name` is what follows the scheme.
    pub fn new(name: &str, access: &HubAccess, args: &Choice, forwarder: Arc<Forwarder>) -> Result<Self> {
        let name = Name::parse(name, &access.revision).context("the repository's name is not valid; write hf://ORG/NAME, or hf://datasets/ORG/NAME@REVISION/PATH")?;
        let name = Name { revision: args.pinned.clone().unwrap_or(name.revision), ..name };
        Ok(Self {
            hub: Hub::new(&access.endpoint, forwarder)?.retrying(report_wait),
            authorization: authorization(access)?,
            access: access.clone(),
            name,
            commit: OnceCell::new(),
            batches: Mutex::default(),
            snapshots: Snapshots::default(),
            choice: args.clone(),
            budget: ListingBudget::new(args),
        })
    }

    pub fn hub(&self) -> &Hub {
        &self.hub
    }

    /// The one file that is named, unless it is a directory.
    pub fn file(&self) -> Option<String> {
        let Name { revision, path, .. } = &self.name;
        (!path.is_empty() && !path.ends_with('/')).then(|| self.file_url(revision, path))
    }

    /// The named path inside the repository. It is empty for all of it.
    pub fn path(&self) -> &str {
        &self.name.path
    }

    /// The URL of the named directory at its commit. The files below it never change.
    pub async fn pinned_url(&self) -> Result<Option<String>> {
        let commit = self.commit().await?;
        Ok(is_commit(commit).then(|| self.file_url(commit, &self.name.directory())))
    }

    pub async fn list(&self) -> Result<Vec<Found>> {
        let commit = self.commit().await?;
        let snapshot = self.snapshot(commit).await;
        let entries: Vec<_> = match snapshot {
            Some(snapshot) => {
                snapshot.files().map(|it| (it.path.to_owned(), it.digest, Some(it.bytes))).collect()
            }
            None => {
                let files = self.tree(commit, self.path()).await?;
                files.iter().map(|it| (it.path.clone(), it.digest(), it.size)).collect()
            }
        };
        let needs_signatures = snapshot.is_none_or(|snapshot| snapshot.permission() == Permission::Confirmed);
        let (directory, mut files, mut batches) = (self.name.directory(), Vec::new(), Batches::default());
        for (whole_path, digest, size) in entries {
            let Some(path) = whole_path.strip_prefix(&directory) else { continue };
            let name = self.file_url(commit, &whole_path);
            self.budget.add_name(&name)?;
            if let Some((digest, bytes @ 1..)) = digest.zip(size).filter(|_| needs_signatures) {
                batches.add(name.clone(), digest, bytes);
            }
            let version = FileVersion { bytes: size, ..FileVersion::default() };
            files.push(Found { version, digest, ..Found::new(name, below(path)?) });
        }
        *self.batches.lock().await = batches;
        self.note_listing(&files);
        Ok(files)
    }

    /// The file at the commit that its revision means now.
    pub async fn pin(&self, file: Found) -> Result<Found> {
        if let Some(Download { version: Some(version), digest, .. }) =
            self.locate_in_snapshot(&file.name).await
        {
            return Ok(Found { version, digest: agreed([file.digest, digest])?, ..file });
        }
        let (file, found) = Box::pin(self.resolve(file)).await.context(self.name.path.clone())?;
        let pinned = found.and_then(|it| Some((it.pin(&file.name)?, it.file)));
        let Some((name, found)) = pinned else { return Ok(file) };
        let version = FileVersion { bytes: found.version.bytes, ..FileVersion::default() };
        Ok(Found { name, version, digest: agreed([file.digest, found.digest])?, ..file })
    }

    /// Asks the hub for a file. A single file is completed from its commit's listing, if any, where the headers say too little.
    async fn resolve(&self, mut file: Found) -> Result<(Found, Option<Box<d7y_origin::HubFile>>)> {
        let (token, path) = (self.authorization.as_ref(), self.path());
        let mut resolved = self.hub.resolve(file.name.parse()?, token, file.digest).await?;
        if let Some(commit) = resolved.commit_to_list()
            && file.version.bytes.is_none()
            && self.name_in(&file.name).is_some_and(|name| name.path == path)
            && let Ok(entries) = self.tree(&commit, path.rsplit_once('/').unwrap_or_default().0).await
            && let Some(entry) = entries.iter().find(|entry| entry.path == path)
        {
            (file.name, file.version.bytes) = (self.file_url(&commit, path), entry.size);
            file.digest = agreed([file.digest, entry.digest()])?;
            resolved = self.hub.resolve(file.name.parse()?, token, file.digest).await?;
        }
        match resolved {
            Resolved::File(found) => Ok((file, Some(found))),
            Resolved::Other(answer) => self.check_file(&answer).map(|()| (file, None)),
        }
    }

    /// The place of a file's bytes: a signed URL that a seed can read, where the hub has one.
    pub async fn locate(&self, found: &Found) -> Result<Download> {
        let url = found.name.as_str();
        if let Some(download) = self.locate_in_snapshot(url).await {
            return Ok(download);
        }
        if let Some(download) = self.locate_as_listed(found).await {
            return Ok(download);
        }
        // The lock is held during the request, so that parallel downloads share one batch.
        let signed = self.batches.lock().await.signed(url, |objects| self.request_batch(objects)).await;
        if let Some((url, digest)) = signed {
            return Ok(Download { digest: Some(digest), ..Download::new(url, Vec::new()) });
        }
        let (found, resolved) = Box::pin(self.resolve(found.clone())).await?;
        let needs_token = resolved.as_ref().is_none_or(|it| it.access.has_headers());
        let file = resolved.map_or_else(|| FileRef::new(found.name, FileVersion::default()), |it| it.file);
        let headers = self.headers(needs_token);
        // The version saves the hub a second HEAD. A single file that is read with a token gets one, which may show it to be public.
        let has_version = file.digest.is_none() && (headers.is_empty() || found.version.bytes.is_some());
        let version = Some(file.version).filter(|version| has_version && version.is_named());
        Ok(Download { url: file.url, headers, digest: file.digest.or(found.digest), version })
    }

    fn headers(&self, with_token: bool) -> Vec<Header> {
        let token = self.authorization.iter().filter(|_| with_token).filter_map(|value| value.to_str().ok());
        token.map(|value| Header { name: "Authorization".into(), value: value.into() }).collect()
    }

    /// A hub names the commit in every response for a file. A sign-in page, or a redirect to one, does not.
    fn check_file<B>(&self, answer: &Response<B>) -> Result<()> {
        self.check(answer)?;
        if answer.headers().contains_key("x-repo-commit") {
            return Ok(());
        }
        let status = answer.status();
        let cause = format!(
            "the hub answers {status} without X-Repo-Commit, so this may be a sign-in page and not the file"
        );
        let redirect = redirect(answer).map(|redirect| format!("; {redirect}; {REDIRECT_ADVICE}"));
        let advice = format!("check the hub's endpoint and your token{}", redirect.unwrap_or_default());
        bail!(Problem::new(Reason::Endpoint, cause, &advice))
    }

    fn check<B>(&self, answer: &Response<B>) -> Result<()> {
        let Name { owner, repository, revision, .. } = &self.name;
        check_status(answer, &format!("{owner}/{repository}@{revision}"), &self.access)
    }

    /// The commit in a file's URL.
    pub fn commit_of(&self, url: &str) -> Option<String> {
        Some(self.name_in(url)?.revision).filter(|revision| is_commit(revision))
    }

    fn name_in(&self, url: &str) -> Option<Name> {
        Name::in_path(url.strip_prefix(self.hub.endpoint())?, "resolve")
    }

    fn file_url(&self, revision: &str, path: &str) -> String {
        self.name.file_url(self.hub.root(), revision, path).into()
    }

    /// Signed URLs by the hex digest of their file.
    async fn request_batch(&self, objects: Vec<Value>) -> Result<HashMap<String, String>> {
        let url = self.name.batch_url(self.hub.root());
        let body = json!({"operation": "download", "transfers": ["basic"], "hash_algo": "sha256", "objects": objects});
        let answer = self.hub.post_lfs(url, self.authorization.as_ref(), body.to_string().into()).await?;
        ensure!(answer.status().is_success(), "the hub answers {}", answer.status());
        // Signed URLs would bypass the cache of a peer's hub endpoint.
        let mut caches = answer.headers().get_all("cache-status").iter();
        ensure!(!caches.any(|cache| cache.as_bytes().starts_with(b"d7y;")), "the hub is a peer");
        // This request is no part of the listing, so it has its own budget.
        let batch: Batch = document(answer, &ListingBudget::new(&self.choice)).await?;
        Ok(batch.signed_urls(&self.hub))
    }
}

/// The current `ORG/NAME` of a model that Hugging Face also knows without an organisation, such as `gpt2`.
pub async fn full_name(model: &str, choice: &Choice, forwarder: Forwarder) -> Result<String> {
    let authorization = authorization(&choice.hugging_face)?;
    let hub = Hub::new(&choice.hugging_face.endpoint, Arc::new(forwarder))?.retrying(report_wait);
    let url = hub.url(&format!("/api/models/{model}")).context("the model's name is not valid")?;
    let (_, answer) = hub.ask(Method::GET, url, authorization.as_ref()).await?;
    check_status(&answer, &format!("{model}, a model without an organisation"), &choice.hugging_face)?;
    let described: Value = document(answer, &ListingBudget::new(choice)).await?;
    Ok(described["id"].as_str().filter(|id| id.contains('/')).context(NO_HUB)?.to_owned())
}

fn check_status<B>(answer: &Response<B>, name: &str, access: &HubAccess) -> Result<()> {
    let status = answer.status();
    let said = answer.headers().get("x-error-message").map(|said| format!(": {said:?}")).unwrap_or_default();
    let said = format!("the hub answers {status} for {name}{said}");
    let (missing, token) =
        ("check the name, the revision and the path, and end a directory with /", &access.token_advice);
    let denied = format!("check the name; a private or gated repository needs HF_TOKEN or a login; {token}");
    // The hub hides a private repository from another account.
    let hidden = format!("{missing}; {token}");
    let (reason, advice) = match status.as_u16() {
        401 | 403 => (Reason::Denied, denied.as_str()),
        404 => (Reason::NotFound, if access.token.is_some() { hidden.as_str() } else { missing }),
        429 => (
            Reason::RateLimited,
            "its rate limit is used up, so try again later or set HF_TOKEN for a higher one",
        ),
        400.. => bail!(said),
        _ => return Ok(()),
    };
    bail!(Problem::new(reason, said, advice))
}

fn authorization(access: &HubAccess) -> Result<Option<HeaderValue>> {
    let token = access.token.as_deref().map(str::trim).filter(|token| !token.is_empty());
    let value = token.map(|token| HeaderValue::from_bytes(format!("Bearer {token}").as_bytes())).transpose();
    value.context("the hub's token is more than one line")
}

/// A hub's list of files.
pub async fn document<T: DeserializeOwned>(answer: Response<Incoming>, budget: &ListingBudget) -> Result<T> {
    serde_json::from_slice(&text_of(answer, budget).await?).context(NO_HUB)
}

async fn text_of(answer: Response<Incoming>, budget: &ListingBudget) -> Result<Vec<u8>> {
    if let Some(redirect) = redirect(&answer) {
        let cause = format!("the hub answers {}; {redirect}", answer.status());
        bail!(Problem::new(Reason::Endpoint, cause, REDIRECT_ADVICE));
    }
    let limit = budget.page_limit(MAX_INFO_BYTES);
    let text = tokio::time::timeout(INFO_TIMEOUT, read_bounded(answer.into_body(), limit)).await;
    let text = text
        .context("timed out reading the hub's list of files")?
        .map_err(|error| anyhow!("failed to read the hub's list of files: {error}"))?
        .with_context(|| format!("the hub's response has more than {limit} bytes"))?;
    budget.add_json_page(&text)?;
    Ok(text)
}

/// Describes a redirect that leaves the hub's endpoint. It is not followed, because the token is for the endpoint only.
fn redirect<B>(answer: &Response<B>) -> Option<String> {
    let location =
        answer.headers().get(http::header::LOCATION).filter(|_| answer.status().is_redirection())?;
    let url = location.to_str().ok().and_then(|location| Url::parse(location).ok());
    let server =
        url.map_or_else(|| "a path outside the endpoint".into(), |url| url.origin().ascii_serialization());
    Some(format!("it redirects to {server}"))
}
