//! Logins that expire, helpers that fail, and odd answers of registries and token services.

use std::time::Duration;

use d7y_origin::testing::{Access, Ending, FakeRegistry, Login, Turn};
use d7y_origin::{Login as Given, Origin, OriginConfig, PassthroughRequest, PullAccess};
use d7y_types::ByteRange;
use futures_util::future::try_join_all;

use crate::access::docker_config;
use crate::{config, content, everything, kind, origin, read, serving};

fn private() -> Access {
    Access::Token { login: Login::Password("robot", "hunter2"), uses: 99 }
}

fn password(password: &str) -> Given {
    Given::Password { user: "robot".into(), password: password.into() }
}

fn hidden(password: &'static str) -> Access {
    Access::Token { login: Login::Hidden("robot", password), uses: 99 }
}

pub async fn skip(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn a_refused_login_of_a_pull_is_suspended_and_the_configured_one_is_used() {
    for access in [private(), Access::Basic("robot", "hunter2"), Access::Expiring("robot", "hunter2")] {
        let (registry, layer) = serving(access.clone(), 10).await;
        let (_dir, origin) = docker_config(&registry.host(), "robot", "hunter2");
        origin.log_in(&registry.host(), "app", password("old"));
        for _ in 0..2 {
            assert_eq!(kind(&read(&origin, &layer, 0).await.1), "ok", "{access:?}");
            registry.end_tokens();
            skip(3600).await;
        }
        let old = Some("Basic cm9ib3Q6b2xk".to_owned());
        assert_eq!(registry.seen().iter().filter(|seen| seen.authorization == old).count(), 1, "{access:?}");
    }
}

#[tokio::test]
async fn a_login_is_replaced_only_by_one_that_gets_the_manifest() {
    let (basic, expiring) = (Access::Basic("robot", "hunter2"), Access::Expiring("robot", "hunter2"));
    for access in [private(), hidden("hunter2"), basic, expiring] {
        let (registry, layer) = serving(access.clone(), 10).await;
        let (origin, host) = (origin(), registry.host());
        registry.add_image("app", "1", &[]);
        origin.log_in(&host, "app", password("wrong"));
        origin.probe(&layer).await.unwrap_err();
        for (version, candidate, is_accepted) in
            [("1", "hunter2", true), ("1", "old", false), ("2", "hunter2", false)]
        {
            let accepted = origin.log_in_if_accepted(&host, "app", version, password(candidate)).await;
            assert_eq!(accepted, is_accepted, "{access:?} {version} {candidate}");
            registry.end_tokens();
            skip(3600).await;
            origin.probe(&layer).await.unwrap();
        }
    }
}

/// A registry can refuse a correct password while its user database is down.
#[tokio::test]
async fn a_refused_login_of_a_pull_is_tried_again_after_growing_pauses() {
    let by_token = |password| Access::Token { login: Login::Password("robot", password), uses: 99 };
    for (refusing, accepting) in [
        (by_token("other"), by_token("hunter2")),
        (Access::Basic("robot", "other"), Access::Basic("robot", "hunter2")),
        (Access::Expiring("robot", "other"), Access::Expiring("robot", "hunter2")),
    ] {
        let (registry, layer) = serving(refusing.clone(), 10).await;
        let origin = origin();
        origin.log_in(&registry.host(), "app", password("hunter2"));
        let login = Some("Basic cm9ib3Q6aHVudGVyMg==".to_owned());
        for (round, pause) in [10, 20, 40, 60, 60].into_iter().enumerate() {
            for _ in 0..2 {
                assert!(kind(&read(&origin, &layer, 0).await.1).starts_with("unauthorized"), "{refusing:?}");
            }
            let attempts = registry.seen().iter().filter(|seen| seen.authorization == login).count();
            assert_eq!(attempts, round + 1, "{refusing:?}");
            skip(pause).await;
        }
        registry.change_access(accepting.clone());
        assert_eq!(kind(&read(&origin, &layer, 0).await.1), "ok", "{refusing:?}");

        // After a success, the first pause is short again.
        registry.change_access(refusing.clone());
        registry.end_tokens();
        assert!(kind(&read(&origin, &layer, 0).await.1).starts_with("unauthorized"), "{refusing:?}");
        registry.change_access(accepting);
        skip(10).await;
        assert_eq!(kind(&read(&origin, &layer, 0).await.1), "ok", "{refusing:?}");
    }
}

#[tokio::test]
async fn a_refused_login_of_a_pull_is_tried_again_if_the_fallback_gets_404() {
    // The anonymous token outlives only the first pause.
    for pause in [10, 3600] {
        let (registry, layer) = serving(hidden("other"), 10).await;
        let origin = origin();
        origin.log_in(&registry.host(), "app", password("hunter2"));
        origin.probe(&layer).await.unwrap_err();
        registry.change_access(hidden("hunter2"));
        let before = registry.seen().len();
        origin.probe(&layer).await.unwrap_err();
        assert_eq!(registry.seen().len(), before + 1, "the login is not tried during its pause");
        skip(pause).await;
        try_join_all((0..8).map(|_| origin.probe(&layer))).await.unwrap();
    }
}

#[tokio::test]
async fn a_new_login_of_a_pull_replaces_a_token_that_gets_404() {
    let (registry, mut layer) = serving(hidden("hunter2"), 10).await;
    let origin = origin();
    origin.probe(&layer).await.unwrap_err();
    origin.log_in(&registry.host(), "app", password("hunter2"));
    origin.probe(&layer).await.unwrap();

    layer.digest.0[0] ^= 1;
    let before = registry.seen().len();
    origin.probe(&layer).await.unwrap_err();
    assert_eq!(registry.seen().len(), before + 1, "a missing blob costs one request");
}

#[tokio::test]
async fn concurrent_reads_all_fall_back_to_the_configured_login() {
    for access in [private(), Access::Basic("robot", "hunter2"), Access::Expiring("robot", "hunter2")] {
        let (registry, layer) = serving(access.clone(), 10).await;
        let (_dir, origin) = docker_config(&registry.host(), "robot", "hunter2");
        origin.log_in(&registry.host(), "app", password("old"));
        let reads = try_join_all((0..8).map(|_| origin.read_part(&layer, ByteRange::new(0, 1)))).await;
        assert!(reads.is_ok(), "{access:?}: {reads:?}");
    }
}

/// ECR answers an expired password with 403.
#[tokio::test]
async fn a_login_of_a_pull_that_expires_while_in_use_falls_back_at_once() {
    let (registry, layer) = serving(Access::Expiring("robot", "old"), 10).await;
    let (_dir, origin) = docker_config(&registry.host(), "robot", "hunter2");
    origin.log_in(&registry.host(), "app", password("old"));
    origin.probe(&layer).await.unwrap();
    registry.change_access(Access::Expiring("robot", "hunter2"));
    try_join_all((0..8).map(|_| origin.probe(&layer))).await.unwrap();
}

#[tokio::test]
async fn a_token_for_a_seed_comes_from_the_configured_login_when_that_of_a_pull_is_refused() {
    let (registry, layer) = serving(private(), 10).await;
    let (_dir, origin) = docker_config(&registry.host(), "robot", "hunter2");
    origin.log_in(&registry.host(), "app", password("old"));
    let granted = try_join_all((0..8).map(|_| origin.pull_access_to(&layer))).await.unwrap();
    assert!(granted.iter().all(|access| matches!(access, PullAccess::Token(_))));
}

#[tokio::test]
async fn a_failing_helper_leaves_public_blobs_readable_and_is_blamed_for_private_ones() {
    let public = Access::Token { login: Login::Anybody, uses: 9 };
    for (access, expected) in
        [(public, "ok"), (private(), "credentials"), (Access::Refused(401), "credentials")]
    {
        let (_registry, layer) = serving(access, 10).await;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, r#"{"credsStore":"d7y-test-absent"}"#).unwrap();
        let origin =
            Origin::new(OriginConfig { docker_config: Some(file.path().into()), ..config() }).unwrap();
        let outcome = read(&origin, &layer, 0).await.1;
        assert_eq!(kind(&outcome), expected);
        assert!(outcome.err().is_none_or(|error| everything(&error).contains("docker-credential-d7y-test")));
    }
}

#[tokio::test]
async fn a_credential_provider_of_the_kubelet_runs_again_only_after_its_cache_duration() {
    let (registry, layer) = serving(Access::Basic("robot", "hunter2"), 10).await;
    let (directory, host) = (tempfile::tempdir().unwrap(), registry.host());
    let (file, requests) = (directory.path().join("providers.yaml"), directory.path().join("requests"));
    let reply = serde_json::json!({ "cacheDuration": "1h0m0s", "auth": { &host: { "username": "robot", "password": "hunter2" } } });
    let provider = serde_json::json!({
        "name": "sh",
        "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
        "matchImages": [format!("{host}/app")],
        "defaultCacheDuration": "0s",
        "args": ["-c", "cat >>$REQUESTS; echo $REPLY_TEXT"],
        "env": [{ "name": "REQUESTS", "value": requests }, { "name": "REPLY_TEXT", "value": reply.to_string() }],
    });
    std::fs::write(&file, format!("kind: CredentialProviderConfig\nproviders:\n- {provider}\n")).unwrap();
    let variable = |name: &str| match name {
        "KUBELET_CREDENTIAL_PROVIDER_CONFIG" => Some(file.display().to_string()),
        "KUBELET_CREDENTIAL_PROVIDER_BIN_DIR" => Some("/bin".to_owned()),
        _ => None,
    };
    Origin::in_environment(config(), &variable).unwrap().probe(&layer).await.unwrap_err();
    let origin =
        Origin::in_environment(OriginConfig { uses_kubelet_providers: true, ..config() }, &variable).unwrap();
    origin.for_visitor(&host, None).probe(&layer).await.unwrap_err();
    origin.probe(&registry.add_blob("other", content(10))).await.unwrap_err();
    for runs in [1, 1, 2] {
        origin.probe(&layer).await.unwrap();
        let image = format!(r#""image":"{host}/app""#);
        assert_eq!(std::fs::read_to_string(&requests).unwrap().matches(&image).count(), runs);
        skip(2000).await;
    }
}

#[tokio::test]
async fn the_token_field_that_is_not_empty_is_used() {
    for answer in [r#"{"token":"","access_token":"GOOD"}"#, r#"{"token":"GOOD","access_token":""}"#] {
        let (registry, layer) = serving(Access::Refused(403), 10).await;
        registry.always_tokens(Turn::Status(200, Vec::new(), answer.into()));
        origin().probe(&layer).await.unwrap_err();
        assert_eq!(registry.seen().pop().unwrap().authorization.as_deref(), Some("Bearer GOOD"), "{answer}");
    }
}

#[tokio::test]
async fn a_manifest_is_requested_by_get_when_head_is_rejected() {
    for status in [403, 405] {
        let registry = FakeRegistry::start_with(private(), Ending::Orderly).await;
        let manifest = registry.add_image("app", "1", &[]);
        registry.manifests_then([Turn::status(status)]);
        let origin = origin().logged_in(&registry.host(), password("hunter2"));
        let access = origin.pull_access(&registry.host(), "app", manifest).await;
        assert!(matches!(access, Ok(PullAccess::Token(_))), "{status}: {access:?}");
        assert_eq!(registry.seen().pop().unwrap().method, "GET");
    }
}

#[tokio::test]
async fn concurrent_ranges_cost_one_challenge() {
    let registry = FakeRegistry::start_with(private(), Ending::Orderly).await;
    let (_dir, origin) = docker_config(&registry.host(), "robot", "hunter2");
    let layers: Vec<_> = (2..12).map(|size| registry.add_blob("app", content(size))).collect();
    try_join_all(layers.iter().map(|layer| origin.read_part(layer, ByteRange::new(0, 1)))).await.unwrap();
    assert_eq!(registry.seen().len(), 2 + layers.len(), "one 401, one token, and the ranges");
}

#[tokio::test]
async fn proofs_in_further_repositories_cost_no_challenge() {
    for (access, tokens) in [(private(), 1), (Access::Basic("robot", "hunter2"), 0)] {
        let registry = FakeRegistry::start_with(access.clone(), Ending::Orderly).await;
        let (_dir, origin) = docker_config(&registry.host(), "robot", "hunter2");
        for (repository, challenges) in [("first", 1), ("second", 0), ("third", 0)] {
            let layers: Vec<_> = (2..7).map(|size| registry.add_blob(repository, content(size))).collect();
            let before = registry.seen().len();
            let proofs = layers.iter().map(|layer| origin.read_sized_part(layer, ByteRange::new(0, 1)));
            try_join_all(proofs).await.unwrap();
            let requests = registry.seen().len() - before;
            assert_eq!(requests, challenges + tokens + layers.len(), "{repository}, {access:?}");
        }
    }
}

#[tokio::test]
async fn a_rate_limit_on_a_manifest_does_not_pause_blobs() {
    let (registry, layer) = serving(Access::Open, 10).await;
    registry.add_image("app", "1", &[]);
    registry.manifests_then([Turn::Status(429, vec![("retry-after", "3600".into())], String::new())]);
    // A pause that is longer than a read may wait fails that read at once.
    let mut config = config();
    config.retry.max_retry_after = Duration::from_secs(3600).into();
    let origin = Origin::new(config).unwrap();
    let request =
        PassthroughRequest { path: "manifests/1".into(), query: None, accept: Vec::new(), head: false };
    let visitor = origin.for_visitor(&registry.host(), None);
    assert_eq!(visitor.pass_on(&registry.host(), "app", &request).await.unwrap().status, 429);
    assert_eq!(kind(&read(&origin, &layer, 0).await.1), "ok");
}

#[tokio::test]
async fn a_prepared_login_is_lent_and_read_with_until_it_is_replaced_or_nearly_over() {
    for (life, replaces, is_reused) in [(300, false, true), (25, false, false), (300, true, false)] {
        let (registry, layer) = serving(private(), 10).await;
        let (origin, host) = (origin(), registry.host());
        registry.set_token_life(life);
        origin.log_in(&host, "app", password("hunter2"));
        origin.prepare_login(&host, "app", "1").await;
        origin.probe(&layer).await.unwrap();
        assert_eq!(registry.seen().len(), 3, "a challenge, a token and the blob");
        if replaces {
            origin.log_in(&host, "app", password("wrong"));
        }
        let access = origin.pull_access_to(&layer).await;
        assert_eq!(matches!(access, Ok(PullAccess::Token(_))), !replaces);
        assert_eq!(registry.seen().len() == 3, is_reused, "{life} {replaces}");
    }
}
