//! `d7y get` succeeds only if its output was stored, and changes no other file.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::{Value, json};

use super::*;
use crate::program::run;

const QUOTA_BYTES: usize = 100_000;
/// Large enough for a partial file.
const LARGE_BYTES: usize = 2_000_000;

impl Place {
    /// Runs a script in a mount namespace, with the function `get` and the variable `origin`. `share` has a quota of [`QUOTA_BYTES`].
    pub(super) fn on_share(&self, script: &str) -> Ended {
        fs::create_dir_all(self.path("share")).unwrap();
        let share = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/e2e/models/share.py");
        let script = format!(r#"get() {{ "$0" get --peer peer.yaml --timeout 120s "$@"; }}; {script}"#);
        let mut shell = Command::new("unshare");
        shell.args(["-rm", "python3", share, "share", &QUOTA_BYTES.to_string()]);
        shell.args(["sh", "-c", &script, env!("CARGO_BIN_EXE_d7y")]).env("origin", self.origin.host());
        run(shell.current_dir(&self.directory), "")
    }

    /// Publishes `oci://$origin/files:TAG`, whose only layer has these annotations.
    fn add_artifact(&self, tag: &str, content: Vec<u8>, annotations: &Value) {
        let (size, digest) = (content.len(), self.origin.add_blob("files", content).digest.to_string());
        let layer = json!({"mediaType": "application/octet-stream", "digest": digest, "size": size, "annotations": annotations});
        let manifest = json!({"schemaVersion": 2, "config": layer, "layers": [layer]});
        self.origin.add_manifest("files", tag, manifest.to_string());
    }
}

/// Skips the test otherwise.
pub(super) fn can_mount_share() -> bool {
    let probe = Command::new("unshare").args(["-rm", "python3", "-c", "open('/dev/fuse', 'wb')"]).output();
    let can = probe.is_ok_and(|ended| ended.status.success());
    if !can {
        d7y_skip::test("unshare -rm, python3 and /dev/fuse");
    }
    can
}

/// A small archive whose file `a` exceeds the quota.
fn archive() -> Vec<u8> {
    let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_size(LARGE_BYTES as u64);
    header.set_mode(0o644);
    header.set_mtime(0);
    archive.append_data(&mut header, "a", &vec![7; LARGE_BYTES][..]).unwrap();
    zstd::encode_all(&archive.into_inner().unwrap()[..], 1).unwrap()
}

#[test]
fn error_at_close_fails_and_keeps_the_older_file() {
    if !can_mount_share() {
        return;
    }
    let place = Place::new();
    place.origin.add_page("/fits", "newer");
    place.origin.add_page("/small", vec![7; 2 * QUOTA_BYTES]);
    place.origin.add_page("/pub/", r#"<a href="a">a</a>"#);
    place.origin.add_page("/pub/a", vec![7; LARGE_BYTES]);
    let unpacked = json!({"org.opencontainers.image.title": ".", "io.deis.oras.content.unpack": "true"});
    place.add_artifact("archive", archive(), &unpacked);
    for has_peer in [false, true] {
        if has_peer {
            place.start_peer();
        }
        for (command, expected) in [
            ("get http://$origin/fits -o share/a", "0 a newer"),
            ("get http://$origin/small -o share/a", "1 a older"),
            ("get http://$origin/pub/a -o share/a", "1 a older"),
            ("get http://$origin/pub/a -o share/a --transfer-from-peer", "1 a older"),
            ("get -r http://$origin/pub/ -o share", "1 a older"),
            ("get oci://$origin/files:archive -o share", "1 a older"),
            // These two write in place.
            ("get http://$origin/small -o - >share/b", "1 a b older"),
            ("touch share/b b; mount --bind share/b b; get http://$origin/small -o b", "1 a b older"),
        ] {
            let ended = place.on_share(&format!(
                "echo older >share/a; {command}; echo $? $(ls -A share) $(head -c 5 share/a)"
            ));
            assert_eq!(ended.stdout.trim(), expected, "{command}, peer: {has_peer}: {}", ended.stderr);
            assert_eq!(
                ended.stderr.contains("uota exceeded"),
                expected.starts_with('1'),
                "{command}: {ended:?}"
            );
        }
    }
}

#[test]
fn error_at_close_discards_the_partial_file() {
    if !can_mount_share() {
        return;
    }
    let place = Place::new();
    let blob = place.origin.add_blob("files", vec![7; LARGE_BYTES]);
    let _hold = place.origin.withhold(2 * QUOTA_BYTES..LARGE_BYTES);
    let script = format!(
        r#""$0" get --peer peer.yaml --timeout 120s http://$origin/v2/files/blobs/{0} --digest {0} -o share/a &
        until [ "$(stat -c %s share/.d7y-get-*/*.part 2>/dev/null)" = {1} ]; do kill -0 $! || exit; sleep 0.05; done
        kill $!; wait $!; echo $? $(ls -A share)"#,
        blob.digest,
        2 * QUOTA_BYTES
    );
    let ended = place.on_share(&script);
    assert_eq!(ended.stdout, "143\n", "{}", ended.stderr);
}

#[test]
fn links_with_listed_names_are_replaced() {
    let names = ["symbolic", "hard", "dangling", "to-pipe", "directory/inner"];
    for has_peer in [false, true] {
        let place = Place::new();
        if has_peer {
            place.start_peer();
        }
        let content = vec![7; LARGE_BYTES];
        place.origin.add_page(
            "/pub/",
            names.map(|name| format!(r#"<a href="{name}">a</a>"#)).concat().replace("/inner", "/"),
        );
        place.origin.add_page("/pub/directory/", r#"<a href="inner">a</a>"#);
        names.iter().for_each(|name| place.origin.add_page(&format!("/pub/{name}"), content.clone()));
        ["out", "other"].iter().for_each(|name| fs::create_dir(place.path(name)).unwrap());
        fs::write(place.path("blob"), "older").unwrap();
        fs::set_permissions(place.path("blob"), PermissionsExt::from_mode(0o400)).unwrap();
        assert!(Command::new("mkfifo").arg(place.path("pipe")).status().unwrap().success());
        fs::hard_link(place.path("blob"), place.path("out/hard")).unwrap();
        for (link, target) in [
            ("out/symbolic", "blob"),
            ("out/dangling", "absent"),
            ("out/to-pipe", "pipe"),
            ("out/directory", "other"),
            ("other/inner", "blob"),
            ("other/symbolic", "blob"),
            ("symbolic", "blob"),
        ] {
            symlink(place.path(target), place.path(link)).unwrap();
        }
        let url = format!("http://{}/pub/", place.origin.host());
        let one = format!("{url}symbolic");
        for arguments in [&[one.as_str(), "-o", "other"][..], &[&one], &["-r", &url, "-o", "out"]] {
            let mut get = command(["get", "--peer", "peer.yaml"].iter().chain(arguments));
            run(get.current_dir(&place.directory), "").check(0, &[]);
            assert!(fs::read(place.path("blob")).unwrap() == b"older", "{arguments:?}, peer: {has_peer}");
        }
        let listed = names.map(|name| format!("out/{name}"));
        for name in listed.iter().map(String::as_str).chain(["other/inner", "other/symbolic", "symbolic"]) {
            assert!(
                !place.path(name).is_symlink() && fs::read(place.path(name)).unwrap() == content,
                "{name}"
            );
        }
        assert!(!place.path("absent").exists() && place.path("out/directory").is_symlink());
        assert!(!fs::metadata(place.path("out/symbolic")).unwrap().permissions().readonly());
    }
}

#[test]
fn links_that_cannot_be_replaced_are_not_written_through() {
    if !can_mount_share() {
        return;
    }
    let place = Place::new();
    place.origin.add_page("/pub/", r#"<a href="symbolic">a</a> <a href="hard">b</a>"#);
    ["/pub/symbolic", "/pub/hard"].iter().for_each(|path| place.origin.add_page(path, "newer"));
    // Without its capabilities, root cannot change the directory.
    let ended = place.on_share(
        r#"mkdir out; echo older >a; echo older >b; ln -s ../a out/symbolic; ln b out/hard; chmod 555 out
        setpriv --bounding-set -all "$0" get --peer peer.yaml -r http://$origin/pub/ -o out
        echo $? $(cat a b); chmod 755 out"#,
    );
    assert!(ended.stdout == "1 older older\n" && ended.stderr.contains("2 of 2 files"), "{ended:?}");
}

#[test]
fn links_to_a_complete_file_do_not_change_its_mode() {
    for is_symbolic in [false, true] {
        let place = Place::new();
        let annotations = json!({"org.opencontainers.image.title": "a", "org.cncf.model.file.metadata+json": r#"{"mode": 493}"#});
        place.add_artifact("1", b"text".to_vec(), &annotations);
        let [blob, output] = ["blob", "out/a"].map(|name| place.path(name));
        fs::create_dir(place.path("out")).unwrap();
        fs::write(&blob, "text").unwrap();
        if is_symbolic { symlink(&blob, &output) } else { fs::hard_link(&blob, &output) }.unwrap();
        let url = format!("oci://{}/files:1", place.origin.host());
        let mut get = command(["get", &url, "--peer", "peer.yaml", "-o", "out"]);
        run(get.current_dir(&place.directory), "").check(0, &["already complete"]);
        let is_executable = |path| fs::metadata(path).unwrap().permissions().mode() & 0o100 != 0;
        assert_eq!([&blob, &output].map(is_executable), [false, true]);
        assert_eq!(fs::read_to_string(&output).unwrap(), "text");
    }
}
