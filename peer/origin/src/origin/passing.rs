//! Questions of clients that are not about blobs, passed on to their registry: manifests, tags, referrers.

use std::num::NonZeroU32;

use http::{HeaderMap, StatusCode};

use crate::config::RetryConfig;
use crate::error::OriginError;
use crate::net::{Reply, RetryPolicy, Want};
use crate::origin::Origin;
use crate::read::resume::Retry;
use crate::registry::credentials::Login;
use crate::registry::fetch::{Fetcher, Object, ObjectAsk, PassthroughRequest};
use crate::registry::{Challenge, Route, Target};

/// A manifest may have 4 MiB (distribution specification, "Pushing Manifests"); lists of tags and referrers come in pages.
const MAX_ANSWER_BYTES: usize = 8 << 20;
/// One broken connection does not mean that a registry is away.
const HURRIED_ATTEMPTS: NonZeroU32 = NonZeroU32::new(2).expect("not zero");

/// The registry's response, which may be a refusal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PassedOn {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl Origin {
    /// The same origin for somebody else: with his login or none, never with what is configured here. Connections are shared.
    pub fn for_visitor(&self, registry: &str, login: Option<Login>) -> Self {
        self.with_tokens(self.fetcher.tokens.for_visitor(registry, login))
    }

    /// The same origin for somebody who has another answer at hand: it asks once more at most.
    #[must_use]
    pub fn hurried(self) -> Self {
        let attempts = self.retry.attempts.min(HURRIED_ATTEMPTS);
        Self { retry: RetryConfig { attempts, ..self.retry.clone() }, ..self }.without_quota_waits()
    }

    /// Asks the registry as a client has asked.
    ///
    /// # Errors
    /// No response could be obtained.
    pub async fn pass_on(
        &self,
        registry: &str,
        repository: &str,
        question: &PassthroughRequest,
    ) -> Result<PassedOn, OriginError> {
        let mut route = self.route(registry, repository, Object::Passed(question).capability()).await?;
        let attempt = async |route: &mut Route| {
            let (endpoint, retry_policy) = route.next().await?;
            let host = endpoint.name.clone();
            match self.fetcher.pass_on(Target { endpoint, repository }, question, retry_policy).await {
                // It says nothing of the registry.
                Ok(PassedOn { status, .. }) if status.is_server_error() && route.is_at_mirror() => {
                    Err(OriginError::of_status(host, status, None))
                }
                passed => passed,
            }
        };
        route.retry(attempt).await
    }
}

impl Fetcher {
    async fn pass_on(
        &self,
        target: Target<'_>,
        question: &PassthroughRequest,
        retry_policy: &mut RetryPolicy,
    ) -> Result<PassedOn, OriginError> {
        let want = if question.head { Want::Head } else { Want::From(0) };
        let ask = ObjectAsk { object: Object::Passed(question), want };
        let known = self.tokens.current(target);
        let mut reply = self.follow(target, ask, known.as_ref(), retry_policy).await?;
        // Where the client cannot get in it hears how the registry lets people in.
        if let Some(challenge) = Challenge::of(&reply)
            && let Ok(renewed) = self.tokens.renew(target, &challenge, known.as_ref(), retry_policy).await
        {
            reply = self.follow(target, ask, Some(&renewed), retry_policy).await?;
        }
        let Reply { status, headers, body, .. } = reply;
        let body = if question.head {
            Vec::new()
        } else {
            body.read_document(MAX_ANSWER_BYTES, retry_policy).await?
        };
        Ok(PassedOn { status, headers, body })
    }
}
