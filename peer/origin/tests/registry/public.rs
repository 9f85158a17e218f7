//! The question whether anybody may read a blob.

use std::time::Duration;

use d7y_origin::Origin;
use d7y_origin::testing::{Access, Ending, FakeRegistry, Login, Turn};

use crate::{config, content, origin, read};

#[tokio::test]
async fn it_is_asked_once_and_answered_by_the_blobs_length() {
    let anybody = Access::Token { login: Login::Anybody, uses: 9 };
    // The answer, if there is one, and the requests for it, with those for tokens.
    let table = [
        (Access::Open, Turn::Serve, Some(true), 1),
        (anybody, Turn::Serve, Some(true), 3),
        (Access::Open, Turn::IgnoreRange(usize::MAX), Some(true), 1),
        (Access::Open, Turn::Status(200, vec![], "<html>log in</html>".into()), Some(false), 1),
        (Access::Open, Turn::ContentRange("bytes 0-0/1".into()), Some(false), 1),
        (Access::Basic("robot", "hunter2"), Turn::Serve, Some(false), 1),
        (Access::Refused(401), Turn::Serve, Some(false), 3),
        (Access::Open, Turn::status(503), None, 1),
    ];
    for (row, (access, turn, expected, requests)) in table.into_iter().enumerate() {
        let registry = FakeRegistry::start_with(access, Ending::Orderly).await;
        let blob = registry.add_blob("team/app", content(5000));
        registry.always(turn);
        assert_eq!(
            (origin().is_public(&blob).await.ok(), registry.seen().len()),
            (expected, requests),
            "row {row}"
        );
    }
}

#[tokio::test]
async fn a_limit_for_strangers_holds_up_no_read() {
    let (registry, mut config) = (FakeRegistry::start().await, config());
    config.retry.max_retry_after = Duration::from_secs(100).into();
    let (origin, blob) = (Origin::new(config).unwrap(), registry.add_blob("team/app", content(5000)));
    registry.then([Turn::Status(429, vec![("retry-after", "100".into())], String::new())]);
    assert!(origin.is_public(&blob).await.is_err());
    let read = tokio::time::timeout(Duration::from_secs(50), read(&origin, &blob, 0)).await;
    read.expect("it waits for the strangers' limit").1.unwrap();
}
