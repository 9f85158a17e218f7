//! From a name to the layers.

use d7y_origin::image::{ImageError, ImageName, Platform};
use d7y_origin::testing::{Access, Ending, FakeRegistry, Login, Turn};
use d7y_origin::{Login as Given, Origin, OriginConfig, OriginError, RetryConfig};
use d7y_types::{Compression, LayerRef, Sha256Digest};

fn origin() -> Origin {
    let retry = RetryConfig { attempts: 1.try_into().unwrap(), ..RetryConfig::default() };
    let config =
        OriginConfig { retry, docker_config: Some("/nonexistent".into()), ..OriginConfig::default() };
    Origin::new(config).unwrap()
}

fn name(registry: &FakeRegistry, rest: &str) -> ImageName {
    format!("{}/{rest}", registry.host()).parse().unwrap()
}

fn layers(registry: &FakeRegistry) -> Vec<LayerRef> {
    [&b"one"[..], b"two"]
        .map(|content| LayerRef {
            compression: Compression::Gzip,
            diff_id: Sha256Digest([content[0]; 32]),
            ..registry.add_blob("team/app", content)
        })
        .into()
}

#[tokio::test]
async fn an_index_leads_to_the_layers_of_one_platform() {
    let registry = FakeRegistry::start().await;
    let layers = layers(&registry);
    let manifest = registry.add_image("team/app", "amd64", &layers);
    let index = format!(
        r#"{{"manifests":[{{"digest":"{manifest}","size":1,"platform":{{"os":"linux","architecture":"amd64"}}}}]}}"#
    );
    let index = registry.add_manifest("team/app", "1", index);
    let platform: Platform = "linux/amd64".parse().unwrap();
    for tag in ["team/app:1".to_owned(), "team/app:amd64".to_owned(), format!("team/app@{index}")] {
        let image = origin().image(&name(&registry, &tag), &platform).await.unwrap();
        assert_eq!((image.manifest, &image.layers), (manifest, &layers), "{tag}");
    }
    let arm = origin().image(&name(&registry, "team/app:1"), &"linux/arm64".parse().unwrap()).await;
    let sentence = arm.unwrap_err().to_string();
    assert!(sentence.ends_with("has no manifest for linux/arm64; it has linux/amd64"), "{sentence}");
}

#[tokio::test]
async fn blobs_that_are_no_layers_are_passed_over_as_by_containerd() {
    let registry = FakeRegistry::start().await;
    let layers = layers(&registry);
    let descriptor = |media_type: &str, blob: &LayerRef| {
        format!(r#"{{"mediaType":"{media_type}","digest":"{}","size":{}}}"#, blob.digest, blob.size)
    };
    let tar = descriptor("application/vnd.oci.image.layer.v1.tar+gzip", &layers[0]);
    let other = descriptor("application/vnd.in-toto+json", &layers[1]);
    let diff_id = format!(r#""{}""#, layers[0].diff_id);
    for (blobs, diff_ids, expected) in [
        (format!("{other},{tar},{other}"), &*diff_id, Some((layers[..1].to_vec(), 2))),
        (format!("{other},{tar}"), "", None),
        (other.clone(), "", None),
    ] {
        let config = format!(r#"{{"rootfs":{{"type":"layers","diff_ids":[{diff_ids}]}}}}"#);
        let config =
            descriptor("application/vnd.oci.image.config.v1+json", &registry.add_blob("team/app", config));
        registry.add_manifest(
            "team/app",
            "1",
            format!(r#"{{"schemaVersion":2,"config":{config},"layers":[{blobs}]}}"#),
        );
        let image = origin().image(&name(&registry, "team/app:1"), &Platform::own()).await;
        assert_eq!(image.ok().map(|image| (image.layers, image.other_blobs)), expected, "{blobs}");
    }
}

fn index(entries: &[(Sha256Digest, Option<&str>)]) -> String {
    let entries = entries.iter().map(|(digest, architecture)| {
        let platform = architecture
            .map(|architecture| format!(r#","platform":{{"os":"linux","architecture":"{architecture}"}}"#));
        format!(r#"{{"digest":"{digest}","size":1{}}}"#, platform.unwrap_or_default())
    });
    format!(r#"{{"manifests":[{}]}}"#, entries.collect::<Vec<_>>().join(","))
}

#[tokio::test]
async fn indexes_of_indexes_and_such_without_platforms() {
    let registry = FakeRegistry::start().await;
    let layers = layers(&registry);
    let manifest = registry.add_image("team/app", "plain", &layers);
    let other = registry.add_image("team/app", "other", &layers[..1]);
    let inner = registry.add_manifest(
        "team/app",
        "inner",
        index(&[(other, Some("arm64")), (manifest, Some("amd64"))]),
    );
    let silent = registry.add_manifest("team/app", "silent", index(&[(manifest, None)]));
    let empty = registry.add_manifest("team/app", "empty", index(&[]));
    let mut deep = manifest;
    for level in 0..9 {
        deep = registry.add_manifest("team/app", &format!("deep{level}"), index(&[(deep, None)]));
    }
    for (tag, entries, expected) in [
        ("nested", vec![(inner, None)], Some(manifest)),
        ("an index that says its platform", vec![(inner, Some("amd64"))], Some(manifest)),
        ("silent twice", vec![(empty, None), (silent, None)], Some(manifest)),
        ("only for others", vec![(manifest, Some("arm64"))], None),
        ("too deep", vec![(deep, None)], None),
    ] {
        let digest = registry.add_manifest("team/app", "asked", index(&entries));
        let name = name(&registry, &format!("team/app@{digest}"));
        let found = origin().image(&name, &"linux/amd64".parse().unwrap()).await;
        match expected {
            Some(manifest) => assert_eq!(found.unwrap().manifest, manifest, "{tag}"),
            None => assert!(matches!(found.unwrap_err(), ImageError::Platform { .. }), "{tag}"),
        }
    }
    for level in [1, 2, 3] {
        let name = name(&registry, &format!("team/app:deep{level}"));
        assert!(origin().image(&name, &"linux/amd64".parse().unwrap()).await.is_ok(), "{level}");
    }
}

/// Cut, or with other bytes: asked for again, a few times; then the reason is the true one.
#[tokio::test]
async fn a_manifest_that_comes_damaged_is_asked_for_again() {
    let cut = Turn::Cut(20);
    let damaged = Turn::Status(200, vec![], r#"{"schemaVersion":"#.to_owned());
    for (turn, expected) in [
        (cut, "ended the response at byte 20"),
        (damaged, "the manifest of"),
        (Turn::RedirectToSelf, "redirects in a loop"),
        (Turn::Length(5 << 20), "larger than 4 MiB"),
    ] {
        let registry = FakeRegistry::start().await;
        let digest = registry.add_image("team/app", "1", &layers(&registry));
        let name = name(&registry, &format!("team/app@{digest}"));
        let mut config = crate::config();
        config.retry.attempts = 4.try_into().unwrap();
        let origin = Origin::new(config).unwrap();
        registry.manifests_then([turn.clone(), turn.clone()]);
        origin.image(&name, &Platform::own()).await.unwrap();
        // The only blob that is read is the config.
        registry.then([Turn::Flip(5), Turn::Flip(5)]);
        origin.image(&name, &Platform::own()).await.unwrap();
        registry.always_manifests(turn.clone());
        let error = origin.image(&name, &Platform::own()).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{turn:?}: {error}");
    }
}

#[tokio::test]
async fn what_is_wrong_with_an_image_is_said() {
    let registry = FakeRegistry::start().await;
    let own = Platform::own();
    let missing = origin().image(&name(&registry, "team/app:2"), &own).await.unwrap_err();
    assert!(matches!(&missing, ImageError::Origin(OriginError::NoImage { name, .. }) if name == "2"));
    assert!(missing.to_string().contains("has no image 2 in team/app"), "{missing}");
    registry.add_manifest("team/app", "bad", r#"{"schemaVersion":1}"#);
    let bad = origin().image(&name(&registry, "team/app:bad"), &own).await.unwrap_err();
    assert!(matches!(bad, ImageError::Malformed { document: "manifest", .. }), "{bad}");
    let digest = Sha256Digest([7; 32]);
    registry.add_manifest("team/app", &digest.to_string(), "{}");
    let forged = origin().image(&name(&registry, &format!("team/app@{digest}")), &own).await.unwrap_err();
    assert!(matches!(forged, ImageError::Digest { .. }), "{forged}");
}

#[tokio::test]
async fn a_given_login_opens_a_private_image() {
    for (access, login) in [
        (
            Access::Token { login: Login::Password("robot", "secret"), uses: 100 },
            Given::Password { user: "robot".into(), password: "secret".into() },
        ),
        (
            Access::Basic("robot", "secret"),
            Given::Password { user: "robot".into(), password: "secret".into() },
        ),
        (Access::Basic("robot", "secret"), Given::Authorization("Basic cm9ib3Q6c2VjcmV0".into())),
    ] {
        let registry = FakeRegistry::start_with(access, Ending::Orderly).await;
        registry.add_image("team/app", "1", &layers(&registry));
        let (name, own) = (name(&registry, "team/app:1"), Platform::own());
        let anonymous = origin();
        let refused = anonymous.image(&name, &own).await.unwrap_err();
        assert!(matches!(refused, ImageError::Origin(OriginError::Unauthorized { .. })), "{refused}");
        let elsewhere = anonymous.logged_in("other.example", login.clone()).image(&name, &own).await;
        assert!(elsewhere.is_err(), "the login is for another registry");
        let image = anonymous.logged_in(&registry.host(), login).image(&name, &own).await.unwrap();
        assert_eq!(image.layers.len(), 2);
    }
}

/// Docker Hub counts a GET of a manifest as a pull, and a scheduled preheat resolves the same name on each run.
#[tokio::test]
async fn a_remembered_manifest_is_read_again_only_after_it_changed() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use sha2::{Digest, Sha256};

    use crate::scripted::{Reply, Server};

    // The size of the only layer, or 0 if access is refused.
    let size = Arc::new(AtomicU64::new(0));
    let now = size.clone();
    let server = Server::start(move |_| {
        let size = now.load(Ordering::Relaxed);
        let blob = serde_json::json!({"mediaType": "a/b", "digest": Sha256Digest([1; 32]).to_string(), "size": size});
        let body = serde_json::json!({"schemaVersion": 2, "config": blob, "layers": [blob]}).to_string();
        let digest = Sha256Digest(Sha256::digest(&body).into()).to_string();
        Reply::new(if size == 0 { 403 } else { 200 }, body).with("docker-content-digest", digest)
    });
    let (origin, name) =
        (origin().remembering_manifests(), format!("{}/app:1", server.host).parse().unwrap());
    for (published, methods) in [(1, "GET"), (1, "HEAD"), (2, "HEAD GET"), (2, "HEAD"), (0, "HEAD GET")] {
        size.store(published, Ordering::Relaxed);
        let before = server.asked().len();
        let found =
            origin.artifact(&name, &Platform::own()).await.map_or(0, |(_, layers)| layers[0].blob.size);
        let asked: Vec<_> = server.asked().into_iter().skip(before).map(|asked| asked.method).collect();
        assert_eq!((found, &*asked.join(" ")), (published, methods));
    }
}
