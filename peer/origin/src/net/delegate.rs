//! Requests to a registry that another host makes with its own login (`docs/adr/0065`).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A cluster runs at most 1,024 preheats, and each has four grants that are remembered. Beyond this, the oldest are forgotten.
const MAX_DELEGATES: usize = 4096;
/// A delegate is remembered for this long after its end, because its responses may still be arriving.
const REMEMBERED_FOR: Duration = Duration::from_secs(300);

/// A host that has a login which this process does not get.
#[async_trait::async_trait]
pub trait Delegate: fmt::Debug + Send + Sync {
    /// The error says why that host gave no response. A refusal is a response.
    async fn send(&self, request: DelegatedRequest) -> Result<DelegatedResponse, String>;

    /// True if a node answers the requests. Unlike the manager, a node is not trusted with the responses.
    fn is_of_node(&self) -> bool {
        false
    }
}

#[derive(Debug, Clone, Default)]
pub struct DelegatedRequest {
    pub registry: String,
    pub repository: String,
    /// The path below `/v2/<repository>/`, with the query of a list of tags.
    pub path: String,
    pub offset: u64,
    /// 0 requests all bytes from `offset` on.
    pub length: u64,
    pub is_head: bool,
}

/// The registry's response. It never contains the login.
pub struct DelegatedResponse {
    pub status: u32,
    pub headers: HashMap<String, String>,
    pub body: BoxStream<'static, io::Result<Bytes>>,
}

impl DelegatedResponse {
    /// A response without a body.
    pub fn bare(status: u32, headers: HashMap<String, String>) -> Self {
        Self { status, headers, body: stream::empty().boxed() }
    }
}

/// The delegates of each repository. Two preheats of one repository have one each, and either may end first.
#[derive(Debug, Default)]
pub(crate) struct Delegates(Mutex<Vec<RepositoryDelegate>>);

#[derive(Debug)]
struct RepositoryDelegate {
    registry: String,
    repository: String,
    delegate: Arc<dyn Delegate>,
    ends: Instant,
}

impl Delegates {
    pub fn add(&self, registry: &str, repository: &str, delegate: Arc<dyn Delegate>, life: Duration) {
        let (mut all, now) = (self.0.lock(), Instant::now());
        all.retain(|known| known.ends + REMEMBERED_FOR > now);
        if all.len() >= MAX_DELEGATES {
            all.remove(0);
        }
        let (registry, repository) = (registry.to_ascii_lowercase(), repository.to_owned());
        all.push(RepositoryDelegate { registry, repository, delegate, ends: now + life });
    }

    pub fn newest(&self, registry: &str, repository: &str) -> Option<Arc<dyn Delegate>> {
        let (all, now) = (self.0.lock(), Instant::now());
        let found =
            all.iter().rfind(|it| it.registry == registry && it.repository == repository && it.ends > now);
        found.map(|it| it.delegate.clone())
    }

    pub fn has_one_of_node(&self, registry: &str, repository: &str) -> bool {
        let (all, now) = (self.0.lock(), Instant::now());
        let mut recent = all.iter().filter(|it| it.ends + REMEMBERED_FOR > now && it.delegate.is_of_node());
        recent.any(|it| it.registry.eq_ignore_ascii_case(registry) && it.repository == repository)
    }

    pub fn end(&self, delegate: &Arc<dyn Delegate>) {
        for known in self.0.lock().iter_mut().filter(|known| Arc::ptr_eq(&known.delegate, delegate)) {
            known.ends = Instant::now();
        }
    }
}
