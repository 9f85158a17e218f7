//! `d7y image` on files that other tools made.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use d7y_origin::testing::FakeRegistry;
use sha2::{Digest, Sha256};

use crate::program::{Ended, d7y};

fn kept(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto/image/tests/foreign").join(name)
}

fn image(verb: &str, file: &Path) -> Ended {
    d7y(["image", verb, file.to_str().unwrap()])
}

#[test]
fn the_format_of_a_file_is_told_by_its_bytes() {
    for (name, format) in [("files.tar", "tar"), ("files.erofs", "erofs"), ("v3.tar.gz", "nydus")] {
        let ended = d7y(["image", "inspect", "-o", "json", kept(name).to_str().unwrap()]);
        let shown: serde_json::Value = serde_json::from_str(&ended.stdout).expect(&ended.stderr);
        assert!(shown["layers"][0]["format"].as_str().unwrap().contains(format), "{name}: {shown}");
    }
    let paths = |name| {
        let listed = image("tree", &kept(name)).stdout;
        Vec::from_iter(listed.lines().skip(1).map(|line| line.split_whitespace().nth(4).unwrap().to_owned()))
    };
    assert!(paths("files.tar").len() > 3);
    assert_eq!(paths("files.tar"), paths("files.erofs"));
}

#[test]
fn the_blobs_of_a_bootstrap_lie_beside_it() {
    let dir = tempfile::tempdir().unwrap();
    let (bootstrap, mut blob) = (dir.path().join("image.boot"), fs::read(kept("batch.blob")).unwrap());
    let beside = dir.path().join(d7y_types::Sha256Digest(Sha256::digest(&blob).into()).to_hex());
    fs::copy(kept("batch.boot"), &bootstrap).unwrap();
    let is_refused_for = |why: &str| {
        let ended = image("check", &bootstrap);
        assert!(ended.code == Some(1) && ended.stdout.contains(why), "{ended:?}");
    };
    is_refused_for(beside.to_str().unwrap());
    assert!(Command::new("mkfifo").arg(&beside).status().unwrap().success());
    is_refused_for("not a regular file");
    fs::remove_file(&beside).unwrap();
    fs::write(&beside, &blob).unwrap();
    let ended = image("check", &bootstrap);
    assert!(ended.code == Some(0) && ended.stdout.contains("chunks match their digests"), "{ended:?}");
    blob[20] ^= 1;
    fs::write(&beside, &blob).unwrap();
    is_refused_for("does not match its digest");
}

#[test]
fn what_is_no_layer_is_refused_with_a_sentence() {
    let dir = tempfile::tempdir().unwrap();
    let (misnamed, deep) = (dir.path().join("a".repeat(64)), dir.path().join("deep"));
    fs::copy(kept("files.tar"), &misnamed).unwrap();
    let mut tar = tar::Builder::new(fs::File::create(&deep).unwrap());
    for number in 0..40 {
        let path = format!("{number}/{}f", "d/".repeat(2000));
        tar.append_file(path, &mut fs::File::open(kept("README.md")).unwrap()).unwrap();
    }
    tar.finish().unwrap();
    for (file, why) in [
        (misnamed, "does not match its name"),
        (deep, "too many to list"),
        (kept("none"), "No such file"),
        (kept(""), "not a regular file"),
        (kept("README.md"), "it is not a tar, an EROFS image"),
        (kept("encrypted.boot"), "encrypted"),
    ] {
        image("tree", &file).fails(1, why);
    }
}

/// The layer is an empty tar, so nothing is pushed.
#[tokio::test(flavor = "multi_thread")]
async fn index_says_that_it_covers_one_platform() {
    let (registry, dir) = (FakeRegistry::start().await, tempfile::tempdir().unwrap());
    let entries = ["amd64", "arm64", "s390x"].map(|architecture| {
        let digest = registry.add_image("app", architecture, &[registry.add_blob("app", vec![0; 1024])]);
        let platform = serde_json::json!({"os": "linux", "architecture": architecture});
        serde_json::json!({"digest": digest, "size": 1, "platform": platform})
    });
    let all = serde_json::json!({"schemaVersion": 2, "manifests": entries});
    registry.add_manifest("app", "1", all.to_string());
    let [key, peer] = ["index.key", "peer.yaml"].map(|name| dir.path().join(name).display().to_string());
    fs::write(&key, "7".repeat(64)).unwrap();
    fs::write(&peer, format!("origin: {{registries: [{{host: '{}', scheme: http}}]}}", registry.host()))
        .unwrap();
    let image = format!("{}/app:1", registry.host());
    d7y(["image", "index", &image, "--key", &key, "--peer", &peer])
        .check(0, &["has no data", "covers only linux/"]);
}
