//! `ms://ORG/NAME[@REVISION][/PATH]`: a model at ModelScope. One listing says the sha256 of each file, so all are of one commit.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use d7y_origin::{Forwarder, Hub, RepositoryName as Name};
use d7y_proto::local::Header;
use d7y_types::FileVersion;
use http::header::COOKIE;
use http::{HeaderMap, HeaderValue, Method};
use serde::Deserialize;

use super::args::{Choice, HubAccess};
use super::download::Download;
use super::found::{Found, below};
use super::hub::{document, report_wait};
use super::limits::ListingBudget;

/// The hub cuts a longer listing off, and does not say so.
const MOST_LISTED: usize = 3000;

pub struct Model {
    pub hub: Hub,
    forwarder: Arc<Forwarder>,
    cookie: Option<String>,
    name: Name,
    budget: ListingBudget,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Answer {
    data: Listing,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listing {
    files: Vec<Entry>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Entry {
    r#type: String,
    path: String,
    size: u64,
    sha256: String,
    /// The commit that has changed it last.
    revision: String,
}

impl Model {
    /// `name` is what follows `ms://`.
    pub fn new(name: &str, choice: &Choice, forwarder: Arc<Forwarder>) -> Result<Self> {
        let HubAccess { endpoint, token, revision, .. } = &choice.modelscope;
        let name = Name::parse(name, revision)
            .filter(|name| name.kind == "models")
            .context("expected a model as ms://ORG/NAME[@REVISION][/PATH]")?;
        Ok(Self {
            hub: Hub::new(endpoint, forwarder.clone())?.retrying(report_wait),
            forwarder,
            name,
            budget: ListingBudget::new(choice),
            cookie: token.as_ref().map(|token| format!("m_session_id={}", token.trim())),
        })
    }

    /// The path of the one file that is named, unless it is a directory.
    pub fn file(&self) -> Option<String> {
        Some(self.name.path.clone()).filter(|path| !path.is_empty() && !path.ends_with('/'))
    }

    pub async fn find(&self) -> Result<Found> {
        let (entries, path) = (self.entries().await?, &self.name.path);
        let entry = entries
            .iter()
            .find(|entry| entry.path == *path)
            .context("the model has no such file; end a directory with /")?;
        self.found(entry, path.rsplit('/').next().unwrap_or(path))
    }

    pub async fn list(&self) -> Result<Vec<Found>> {
        let directory = self.name.directory();
        self.entries()
            .await?
            .iter()
            .filter_map(|entry| Some(self.found(entry, entry.path.strip_prefix(&directory)?)))
            .collect()
    }

    async fn entries(&self) -> Result<Vec<Entry>> {
        let Name { owner, repository, revision, .. } = &self.name;
        let url = self.url(&["repo", "files"], [("Revision", revision), ("Recursive", "True")]);
        let answer = self.forwarder.ask(Method::GET, &url, self.login()?).await?;
        ensure!(
            answer.status().is_success(),
            "ModelScope answers {} for {owner}/{repository}@{revision}; check the name; a private model needs MODELSCOPE_API_TOKEN",
            answer.status()
        );
        let Answer { data: Listing { files } } = document(answer, &self.budget).await?;
        ensure!(
            files.len() != MOST_LISTED,
            "ModelScope lists only {MOST_LISTED} files, and this model may have more"
        );
        Ok(files.into_iter().filter(|entry| entry.r#type != "tree").collect())
    }

    fn found(&self, entry: &Entry, place: &str) -> Result<Found> {
        let revision = if entry.revision.is_empty() { &self.name.revision } else { &entry.revision };
        let url = self.url(&["repo"], [("Revision", revision), ("FilePath", &entry.path)]);
        self.budget.add_name(&url)?;
        Ok(Found {
            digest: format!("sha256:{}", entry.sha256).parse().ok(),
            version: FileVersion { bytes: Some(entry.size), ..FileVersion::default() },
            ..Found::new(url, below(place)?)
        })
    }

    /// The place of a file's bytes: a signed URL that a seed can read, where the hub has one.
    pub async fn locate(&self, url: &str) -> Result<Download> {
        if let Some(storage) = self.hub.storage_of(&url.parse()?, &self.hub.peek(url, self.login()?).await?) {
            return Ok(Download::new(storage.into(), Vec::new()));
        }
        let login = self.cookie.iter().map(|value| Header { name: COOKIE.to_string(), value: value.clone() });
        Ok(Download::new(url.to_owned(), login.collect()))
    }

    fn login(&self) -> Result<HeaderMap> {
        let cookie = self.cookie.as_ref().map(|cookie| HeaderValue::from_bytes(cookie.as_bytes()));
        let cookie = cookie.transpose().context("MODELSCOPE_API_TOKEN is more than one line")?;
        Ok(cookie.map(|cookie| (COOKIE, cookie)).into_iter().collect())
    }

    fn url(&self, end: &[&str], query: [(&str, &str); 2]) -> String {
        let mut url = self.hub.url("/").expect("the hub's root is in the hub");
        let model = ["api", "v1", "models", &self.name.owner, &self.name.repository];
        url.path_segments_mut().expect("http URLs have paths").pop_if_empty().extend(model).extend(end);
        url.query_pairs_mut().extend_pairs(query);
        url.into()
    }
}
