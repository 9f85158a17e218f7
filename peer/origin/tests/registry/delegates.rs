//! Requests that another origin makes with its login.

use std::sync::Arc;
use std::time::Duration;

use d7y_origin::testing::{Access, FakeRegistry, Login, Turn};
use d7y_origin::{Delegate, DelegatedRequest, DelegatedResponse, Login as Given, Origin};
use d7y_types::ByteRange;

use crate::logins::skip;
use crate::{assert_reads, content, kind, origin, serving};

const BASIC: Access = Access::Basic("robot", "hunter2");
const LIFE: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Holder(Origin);

#[async_trait::async_trait]
impl Delegate for Holder {
    async fn send(&self, request: DelegatedRequest) -> Result<DelegatedResponse, String> {
        Ok(self.0.answer_delegated(&request).await)
    }
}

/// A node that refuses every request.
#[derive(Debug)]
struct Node;

#[async_trait::async_trait]
impl Delegate for Node {
    async fn send(&self, _: DelegatedRequest) -> Result<DelegatedResponse, String> {
        Ok(DelegatedResponse::bare(401, Default::default()))
    }

    fn is_of_node(&self) -> bool {
        true
    }
}

#[tokio::test]
async fn a_delegate_of_a_node_is_reported_until_some_time_after_its_end() {
    let ((registry, layer), reader) = (serving(BASIC, 10).await, origin());
    reader.add_delegate(&registry.host(), "app", holder(&registry, "hunter2"), LIFE);
    reader.add_delegate(&registry.host(), "other", Arc::new(Node), LIFE);
    assert!(!reader.has_node_delegate(&layer));
    reader.add_delegate(&registry.host(), "app", Arc::new(Node), LIFE);
    reader.probe(&layer).await.unwrap();
    assert!(reader.has_node_delegate(&layer), "its refusal has ended it");
    skip(301).await;
    assert!(!reader.has_node_delegate(&layer));
}

fn holder(registry: &FakeRegistry, password: &str) -> Arc<Holder> {
    let login = Given::Password { user: "robot".into(), password: password.into() };
    Arc::new(Holder(origin().logged_in(&registry.host(), login)))
}

#[tokio::test]
async fn a_delegate_opens_one_repository_and_nothing_of_it_counts_as_public() {
    let hidden = Access::Token { login: Login::Hidden("robot", "hunter2"), uses: 99 };
    for access in [BASIC, Access::Expiring("robot", "hunter2"), hidden] {
        let (registry, layer) = serving(access, 300_000).await;
        let reader = origin();
        reader.add_delegate(&registry.host(), "app", holder(&registry, "hunter2"), LIFE);
        // The newer one is refused, and does not hide the one that works.
        reader.add_delegate(&registry.host(), "app", holder(&registry, "old"), LIFE);
        assert_reads(&reader, &layer, &content(300_000)).await;
        let part = reader.read_sized_part(&layer, ByteRange::new(7, 9)).await.unwrap();
        assert_eq!(part, content(300_000)[7..16]);
        assert!(!reader.was_anonymous(&layer) && !reader.is_public(&layer).await.unwrap());
        reader.probe(&registry.add_blob("other", content(10))).await.unwrap_err();
    }
}

#[tokio::test]
async fn a_delegate_passes_a_redirect_on_and_reads_no_byte_of_the_blob() {
    let ((registry, layer), storage) = (serving(BASIC, 300_000).await, FakeRegistry::start().await);
    storage.add_page("/signed", content(300_000));
    registry.always(Turn::Redirect(format!("http://{}/signed", storage.host())));
    let (reader, holder) = (origin(), holder(&registry, "hunter2"));
    reader.add_delegate(&registry.host(), "app", holder.clone(), LIFE);
    assert_reads(&reader, &layer, &content(300_000)).await;
    assert_eq!(holder.0.stats().len(), 1, "it has asked only the registry");
    assert!(storage.seen().iter().all(|seen| seen.authorization.is_none()));
}

#[tokio::test]
async fn a_delegate_is_not_asked_after_its_life_or_for_a_public_blob() {
    for (access, life, expected) in [(Access::Open, LIFE, "ok"), (BASIC, Duration::ZERO, "unauthorized 401")]
    {
        let (registry, layer) = serving(access, 10).await;
        let (reader, holder) = (origin(), holder(&registry, "hunter2"));
        reader.add_delegate(&registry.host(), "app", holder.clone(), life);
        assert_eq!(kind(&reader.probe(&layer).await), expected);
        assert!(holder.0.stats().is_empty());
    }
}

#[tokio::test]
async fn a_delegate_refuses_a_path_outside_the_repository() {
    let (registry, _) = serving(BASIC, 10).await;
    let holder = holder(&registry, "hunter2");
    for path in
        ["manifests/../../other/manifests/1", "manifests/..", "manifests/%2e%2e", "blobs/uploads/", ""]
    {
        let request = DelegatedRequest {
            registry: registry.host(),
            repository: "app".into(),
            path: path.into(),
            ..DelegatedRequest::default()
        };
        assert_eq!(holder.0.answer_delegated(&request).await.status, 404, "{path}");
    }
    assert!(registry.seen().is_empty());
}
