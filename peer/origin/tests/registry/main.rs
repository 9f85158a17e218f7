//! The registry client against registries: a misbehaving one in this process, Debian's docker-registry, and TLS.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics, also in its helpers")]

mod access;
mod answers;
mod blobs;
mod certs;
mod delegates;
mod files;
mod forward;
mod grant;
mod hub;
mod image;
mod logins;
mod parts;
mod proxies;
mod public;
mod published;
mod quotas;
mod ranged;
mod real;
mod redirects;
mod resuming;
mod scripted;
mod tls;

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use d7y_origin::testing::{Access, Ending, FakeRegistry};
use d7y_origin::{Origin, OriginConfig, OriginError, RetryConfig, Timeouts, TreeFault};
use d7y_types::LayerRef;

/// Tries again at once, and sees no credentials but those of the test.
fn config() -> OriginConfig {
    let ms = Duration::from_millis;
    OriginConfig {
        docker_config: Some(PathBuf::from("/nonexistent/config.json")),
        retry: RetryConfig {
            attempts: 3.try_into().unwrap(),
            initial_delay: ms(2).into(),
            max_delay: ms(5).into(),
            max_retry_after: ms(30).into(),
            max_quota_wait: Duration::ZERO.into(),
        },
        ..OriginConfig::default()
    }
}

fn origin() -> Origin {
    Origin::new(config()).unwrap()
}

/// For registries that stall; a busy machine must still be faster than this.
fn quick_retries() -> OriginConfig {
    let limit = Some(Duration::from_millis(700).into());
    let timeouts = Timeouts { response: limit, idle: limit, ..Timeouts::default() };
    OriginConfig { timeouts, ..config() }
}

/// Bytes that differ at every place where a mistake could shift them.
fn content(bytes: usize) -> Bytes {
    (0..bytes as u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 24) as u8).collect()
}

/// All that comes from `offset` on, and how it ended.
async fn read(origin: &Origin, layer: &LayerRef, offset: u64) -> (Vec<u8>, Result<(), OriginError>) {
    let mut received = Vec::new();
    let mut stream = match origin.open_blob(layer, offset).await {
        Ok(stream) => stream,
        Err(error) => return (received, Err(error)),
    };
    while let Some(next) = stream.next().await {
        match next {
            Ok(bytes) => received.extend_from_slice(&bytes),
            Err(error) => {
                assert!(stream.next().await.is_none(), "a stream went on after {error}");
                return (received, Err(error));
            }
        }
    }
    assert!(stream.next().await.is_none(), "a stream went on after its end");
    (received, Ok(()))
}

/// Reads all of a blob, which has to be `expected`.
async fn assert_reads(origin: &Origin, layer: &LayerRef, expected: &[u8]) {
    let (received, outcome) = read(origin, layer, 0).await;
    assert_eq!((kind(&outcome), received == expected), ("ok".into(), true), "{outcome:?}");
}

/// A registry whose repository `app` has one blob, [`content`] of this length.
async fn serving(access: Access, bytes: usize) -> (FakeRegistry, LayerRef) {
    let registry = FakeRegistry::start_with(access, Ending::Orderly).await;
    let layer = registry.add_blob("app", content(bytes));
    (registry, layer)
}

/// The kind of an outcome, for tables.
fn kind(outcome: &Result<(), OriginError>) -> String {
    let Err(error) = outcome else { return "ok".to_owned() };
    let kind = match error {
        OriginError::Unauthorized { status, .. } => return format!("unauthorized {}", status.as_u16()),
        OriginError::Refused { status, .. } => return format!("refused {}", status.as_u16()),
        OriginError::Timeout { wait, .. } => return format!("timeout {wait:?}"),
        OriginError::Redirect { fault, .. } => return format!("redirect {fault:?}"),
        OriginError::Protocol { fault, .. } => return format!("protocol {fault:?}"),
        OriginError::Credentials { .. } => "credentials",
        OriginError::NotFound { .. } => "not-found",
        OriginError::NoImage { .. } => "no-image",
        OriginError::RateLimited { .. } | OriginError::FileRateLimited { .. } => "rate-limited",
        OriginError::Truncated { .. } | OriginError::NotResumable { .. } => "truncated",
        OriginError::TooLong { .. } => "too-long",
        OriginError::Connect { .. } => "connect",
        OriginError::Tls { .. } => "tls",
        OriginError::Address { .. } => "address",
        OriginError::NoFile { .. } | OriginError::Tree { fault: TreeFault::Absent, .. } => "no-file",
        OriginError::NoAccess { .. } | OriginError::Tree { fault: TreeFault::Denied, .. } => "no-access",
        OriginError::Changed { .. } => "changed",
        OriginError::Tree { fault: TreeFault::Passing, .. } => "refused",
        OriginError::Tree { fault: TreeFault::Unusable, .. } => "protocol",
        OriginError::Url(_) => "url",
        OriginError::Name(_) => "name",
        OriginError::BeyondEnd { .. } => "beyond-end",
    };
    kind.to_owned()
}

/// Everything that a log could show of an error.
fn everything(error: &OriginError) -> String {
    let mut text = format!("{error:?} {error}");
    let mut cause = error.source();
    while let Some(error) = cause {
        text += &format!(" {error}");
        cause = error.source();
    }
    text
}
