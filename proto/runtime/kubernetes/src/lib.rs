//! A small client of the Kubernetes API, authenticated as the pod's service account (`docs/adr/0042`).
//!
//! Objects are plain JSON values. Each request uses its own HTTP/1.1 connection.

mod error;
mod event;
pub mod marks;
mod quantity;
mod watch;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use d7y_chassis::Backoff;
use d7y_chassis::http_client::{Request, Response};
use d7y_identity::{Component, connect_to_web};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub use error::Error;
pub use quantity::thousandths;
pub use watch::Watch;

/// The directory in which the kubelet puts a pod's `token` and `ca.crt`.
pub const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The service account whose tokens may preheat, in the manager's namespace. It is also their audience.
pub const PREHEAT_ACCOUNT: &str = "d7y-preheat";
/// The header for such a token. The API server's proxy removes `Authorization`.
pub const PREHEAT_HEADER: &str = "x-d7y-kubernetes-token";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// With the pauses between them, these attempts cover about a minute: a restart of the API server.
const ATTEMPTS: usize = 20;
/// The longest watch. The timeout also ends a connection that was lost silently.
const WATCH_TIMEOUT: Duration = Duration::from_secs(120);
/// Objects in one page of a list.
const PAGE: usize = 250;
/// The largest response: a page of objects of 256 KiB each.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
const JSON: &str = "application/json";
const METADATA_ONLY: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

/// The address of the API server, and the credentials for it.
#[derive(Debug, Clone)]
pub struct Client {
    host: String,
    port: u16,
    account: PathBuf,
    attempts: usize,
}

/// The format of a patch.
#[derive(Debug, Clone, Copy)]
pub enum Patch {
    /// RFC 6902.
    Json,
    /// Merges lists by their keys, such as a condition's type. A null removes a field.
    Strategic,
}

impl Client {
    /// Finds the API server in the environment. `account` is usually [`SERVICE_ACCOUNT`].
    pub fn from_environment(account: &Path) -> Result<Self, Error> {
        const HOST: &str = "KUBERNETES_SERVICE_HOST";
        const PORT: &str = "KUBERNETES_SERVICE_PORT";
        let port = std::env::var(PORT).ok().and_then(|port| port.parse().ok());
        let port = port.ok_or(Error::Environment(PORT))?;
        let host = std::env::var(HOST).map_err(|_| Error::Environment(HOST))?;
        Ok(Self { host, port, account: account.to_owned(), attempts: 1 })
    }

    /// Retries transient failures for about a minute. A repeated create may then find its own object.
    pub fn retrying(self) -> Self {
        Self { attempts: ATTEMPTS, ..self }
    }

    pub async fn get(&self, path: &str) -> Result<Value, Error> {
        self.send(Request::get(path)).await
    }

    /// Returns `None` if the object does not exist.
    pub async fn find(&self, path: &str) -> Result<Option<Value>, Error> {
        unless(404, self.get(path).await)
    }

    /// Returns every object of a collection that matches the label selector, which may be empty.
    pub async fn list(&self, collection: &str, labels: &str) -> Result<Vec<Value>, Error> {
        self.list_as(JSON, collection, labels, |object| object).await
    }

    /// Returns what `read` keeps of each object, so that only one page of whole objects is in memory.
    pub async fn list_with<T>(&self, collection: &str, read: impl Fn(Value) -> T) -> Result<Vec<T>, Error> {
        self.list_as(JSON, collection, "", read).await
    }

    /// Like [`Self::list`], but the objects have only their metadata.
    pub async fn list_metadata(&self, collection: &str, labels: &str) -> Result<Vec<Value>, Error> {
        self.list_as(METADATA_ONLY, collection, labels, |object| object).await
    }

    /// Returns `None` if an object with this name exists already.
    pub async fn create(&self, collection: &str, object: &Value) -> Result<Option<Value>, Error> {
        unless(409, self.change("POST", collection, JSON, object).await)
    }

    pub async fn patch(&self, path: &str, format: Patch, patch: &Value) -> Result<Value, Error> {
        let media_type = match format {
            Patch::Json => "application/json-patch+json",
            Patch::Strategic => "application/strategic-merge-patch+json",
        };
        self.change("PATCH", path, media_type, patch).await
    }

    /// Deletes an object of the collection, unless it has changed or gone since it was read.
    pub async fn delete(&self, collection: &str, object: &Value) -> Result<(), Error> {
        let metadata = &object["metadata"];
        let path = format!("{collection}/{}", metadata["name"].as_str().unwrap_or("-"));
        let options = json!({
            "preconditions": { "uid": metadata["uid"], "resourceVersion": metadata["resourceVersion"] },
        });
        unless(409, unless(404, self.change("DELETE", &path, JSON, &options).await)).map(drop)
    }

    /// Returns true if the named object satisfies `test`. Otherwise waits for its next change, for two minutes at most.
    pub async fn check_or_wait(
        &self,
        collection: &str,
        name: &str,
        test: fn(&Value) -> bool,
    ) -> Result<bool, Error> {
        let selected = format!("{collection}?fieldSelector=metadata.name%3D{name}");
        let list = self.get(&selected).await?;
        if test(&list["items"][0]) {
            return Ok(true);
        }
        // The list's version is current. The object's own may be too old to watch from.
        let version = list["metadata"]["resourceVersion"].as_str().unwrap_or_default();
        let path = format!("{selected}&watch=true&resourceVersion={version}");
        let first_event = async { self.watch(&path).await?.next().await.map(drop) };
        timeout(WATCH_TIMEOUT, first_event).await.unwrap_or(Ok(())).map(|()| false)
    }

    /// Opens a watch. `path` has its whole query, including `watch=true`.
    pub async fn watch(&self, path: &str) -> Result<Watch, Error> {
        in_time(self.open(Request::get(path))).await.map(Watch::new)
    }

    async fn list_as<T>(
        &self,
        accept: &str,
        collection: &str,
        labels: &str,
        read: impl Fn(Value) -> T,
    ) -> Result<Vec<T>, Error> {
        let labels = utf8_percent_encode(labels, NON_ALPHANUMERIC).to_string();
        let (mut all, mut next) = (Vec::new(), String::new());
        loop {
            let path = format!("{collection}?limit={PAGE}&labelSelector={labels}&continue={next}");
            let mut page =
                self.send(Request { headers: &[("Accept", accept)], ..Request::get(&path) }).await?;
            if let Some(items) = page["items"].as_array_mut() {
                all.extend(items.drain(..).map(&read));
            }
            match page["metadata"]["continue"].as_str() {
                None | Some("") => return Ok(all),
                Some(token) => next = utf8_percent_encode(token, NON_ALPHANUMERIC).to_string(),
            }
        }
    }

    async fn change(&self, method: &str, path: &str, kind: &str, body: &Value) -> Result<Value, Error> {
        let (headers, json) = ([("Content-Type", kind)], body.to_string());
        self.send(Request { method, path, headers: &headers, json: Some(json.as_str()) }).await
    }

    async fn send(&self, request: Request<'_>) -> Result<Value, Error> {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        for _ in 1..self.attempts {
            match self.send_once(request).await {
                Err(error) if error.is_transient() => tokio::time::sleep(backoff.next_delay()).await,
                result => return result,
            }
        }
        self.send_once(request).await
    }

    async fn send_once(&self, request: Request<'_>) -> Result<Value, Error> {
        let body = in_time(async { Ok(read_json(self.open(request).await?).await) }).await?;
        let incomplete = || Error::Unreachable(io::Error::other("its response is incomplete"));
        Some(body).filter(Value::is_object).ok_or_else(incomplete)
    }

    /// Sends the request, and returns the response if its status is a success.
    async fn open(&self, request: Request<'_>) -> Result<Response, Error> {
        let [token, authority] = ["token", "ca.crt"].map(|file| self.account.join(file));
        // The kubelet renews the token, so it is read for each request.
        let token = std::fs::read_to_string(&token).map_err(|error| Error::Token(token.clone(), error))?;
        let login = format!("Bearer {}", token.trim());
        let headers = [request.headers, &[("Authorization", login.as_str())]].concat();
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        let exchange = async {
            let dial = || TcpStream::connect((self.host.as_str(), self.port));
            let stream = connect_to_web(&self.host, Component::Manager, Some(&authority), dial).await?;
            Request { headers: &headers, ..request }.send(stream, &host).await
        };
        let response = exchange.await.map_err(Error::Unreachable)?;
        match response.status() {
            200..300 => Ok(response),
            code => {
                let body = read_json(response).await;
                Err(Error::Status {
                    code,
                    message: body["message"].as_str().unwrap_or("no message").to_owned(),
                })
            }
        }
    }
}

/// Returns true if `name` can be the name of a Node, and so is safe in a request's path.
pub fn is_node_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-".contains(letter))
}

/// Returns null if the body is not JSON, as when its connection has ended early.
async fn read_json(mut response: Response) -> Value {
    let mut bytes = Vec::new();
    while bytes.len() < MAX_RESPONSE_BYTES && response.read_part(&mut bytes).await.unwrap_or(false) {}
    serde_json::from_slice(&bytes).unwrap_or_default()
}

async fn in_time<T>(exchange: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(REQUEST_TIMEOUT, exchange).await.map_err(|elapsed| Error::Unreachable(elapsed.into()))?
}

/// Turns one status code into `None`.
fn unless<T>(expected: u16, result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Status { code, .. }) if code == expected => Ok(None),
        other => other.map(Some),
    }
}
