//! A check that registries answer at all, which tools make before anybody needs a layer.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use http::StatusCode;
use http::header::DATE;
use url::Url;

use crate::error::OriginError;
use crate::net::{Ask, Paused};
use crate::origin::Origin;
use crate::registry::endpoints::Endpoint;

/// One of the hosts that the blobs of a registry are asked of.
#[derive(Debug)]
pub struct Place {
    /// As image names and credentials files call it.
    pub name: String,
    /// The URL that a ping requests.
    pub url: Url,
    pub way: Way,
    endpoint: Endpoint,
}

/// The settings with which a host is reached, from the configuration and the environment. No secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Way {
    /// Host and port.
    pub proxy: Option<String>,
    /// The registries that this is a mirror of.
    pub mirror_of: BTreeSet<String>,
    pub ca_file: Option<PathBuf>,
    /// The source of its credentials.
    pub credentials: String,
}

impl fmt::Display for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.mirror_of.is_empty() {
            let registries: Vec<_> = self.mirror_of.iter().map(String::as_str).collect();
            write!(f, "mirror of {}, ", registries.join(" and "))?;
        }
        match &self.proxy {
            Some(proxy) => write!(f, "proxy {proxy}, ")?,
            None => f.write_str("no proxy, ")?,
        }
        match &self.ca_file {
            Some(file) => write!(f, "CAs of the system and of {}, ", file.display())?,
            None => f.write_str("CAs of the system, ")?,
        }
        write!(f, "credentials: {}", self.credentials)
    }
}

/// A host's response to a ping.
#[derive(Debug)]
pub struct Pong {
    /// 200, or 401 where everybody has to log in; anything else is not a registry.
    pub status: StatusCode,
    /// Its clock, as the Date header has it.
    pub date: Option<String>,
}

impl Pong {
    /// True when the status is one that a registry answers with.
    pub fn is_registry(&self) -> bool {
        matches!(self.status, StatusCode::OK | StatusCode::UNAUTHORIZED)
    }
}

/// Shows how registries are reached, for `d7y doctor`.
pub struct Diagnosis<'a> {
    pub(crate) origin: &'a Origin,
}

impl Origin {
    pub fn diagnosis(&self) -> Diagnosis<'_> {
        Diagnosis { origin: self }
    }
}

impl Diagnosis<'_> {
    /// The hosts that a read asks, in this order: the mirrors, then the registry itself.
    ///
    /// # Errors
    /// `registry` is not a host.
    pub async fn places(&self, registry: &str) -> Result<Vec<Place>, OriginError> {
        let mut places = Vec::new();
        for endpoint in self.origin.registries.endpoints(registry)? {
            let mut url = endpoint.base.clone();
            url.set_path(&format!("{}/", version_check(&endpoint.prefix)));
            let (name, way) = (endpoint.name.clone(), self.way(&endpoint).await);
            places.push(Place { name, url, way, endpoint });
        }
        Ok(places)
    }

    /// Asks a host whether it is there (distribution specification, end-1), once and without credentials.
    ///
    /// # Errors
    /// The host does not answer.
    pub async fn ping(&self, place: &Place) -> Result<Pong, OriginError> {
        let headers = place.endpoint.headers.clone();
        let ask = Ask { if_paused: Paused::Leave, headers, ..Ask::get(&place.endpoint.client, &place.url) };
        let reply = self.origin.fetcher.transport.send(ask, &mut self.origin.retry_policy()).await?;
        let date = reply.headers.get(DATE).and_then(|date| date.to_str().ok()).map(str::to_owned);
        Ok(Pong { status: reply.status, date })
    }

    /// The settings in containerd's certs.d that are not understood here, each with its file.
    pub fn certs_faults(&self) -> Vec<String> {
        self.origin.registries.certs.now().faults.clone()
    }

    async fn way(&self, endpoint: &Endpoint) -> Way {
        let fetcher = &self.origin.fetcher;
        Way {
            proxy: fetcher.transport.proxies.to_url(&endpoint.base).map(|proxy| proxy.name.clone()),
            mirror_of: endpoint.mirror_of.iter().cloned().collect(),
            ca_file: endpoint.ca_file.clone(),
            credentials: fetcher.tokens.store.source(&endpoint.name).await,
        }
    }
}

/// A mirror may be a part of a registry (`/v2/project`); only the whole answers.
fn version_check(prefix: &str) -> &str {
    let end = prefix.find("/v2/").map_or(prefix.len(), |at| at + "/v2".len());
    &prefix[..end]
}
