//! `d7y task import`, `export` and `stat`, and files over a forwarded socket.

use std::os::unix::fs::FileExt;
use std::time::Duration;

use d7y_chassis::config::ByteSize;
use d7y_origin::testing::{Access, FakeRegistry};
use d7y_peer::{Config, FileTrust, Role};
use d7y_proto::file_to_wire;
use d7y_proto::local::{GetFile, ImportFile, Reason};
use d7y_types::{FileRef, Sha256Digest};
use sha2::{Digest, Sha256};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use super::site::Site;
use crate::SOON;
use crate::daemon::Scheduler;
use crate::files::content;
use crate::layer::TestLayer;
use crate::rig::fallback_after;

/// `at NODE WORDS` is `d7y` there; `refused TEXT COMMAND` fails with that text; `told TEXT NODE TASK` waits until `stat` says so.
const WORDS: &str = r#"at() { d7y "${@:2}" --peer $1.yaml; }; sum() { echo sha256:$(sha256sum < $1 | cut -c-64); }
    refused() { if "${@:2}" 2> said; then false; fi; cat said >&2; grep -qF -- "$1" said; }
    told() { until (at $2 task stat $3 2>&1 || true) | grep -E "$1" >&2; do sleep 0.05; done; }"#;

async fn sh(site: &Site, script: &str) -> String {
    site.sh(None, &format!("{WORDS}\n{script}")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_outlives_its_node_at_a_seed() {
    let (site, scheduler) = (Site::start().await, Scheduler::start().await);
    for (name, bytes) in [("large", (9 << 20) + 1), ("small", 5), ("empty", 0)] {
        site.serve(name, content(bytes));
    }
    let strict = |config: &mut Config| config.index_trust.files = FileTrust::Listed;
    let _seed = site.join(&scheduler, "seed", |config| config.role = Role::Seed).await;
    let (one, _two) =
        (site.join(&scheduler, "one", |_| {}).await, site.join(&scheduler, "two", strict).await);
    let import = "refused 'no reachable peer' at two task export $(sum www/large) -o out
        for name in large small empty; do
            test $(at one task import www/$name 2> said) = $(sum www/$name); cat said >&2; grep 'copies at seed' said
        done
        test $(at one task import /proc/version) = $(sum /proc/version)
        refused '1 of the 2 copies' at one task import www/small --replicas 2
        at one task stat small | grep '^until .*unpinned'
        for name in large small; do told '^here .*pinned' seed $(sum www/$name); done
        at two task stat $(sum www/large) | grep -v ^id";
    let said = sh(&site, import).await;
    assert!(said.ends_with("here     nothing\nholders  2 complete, 0 partial: seed (seed), one"), "{said}");
    one.crash().await;
    let export = "for name in large small empty; do
            at two task export $(sum www/$name) -o out; cmp out www/$name
            at two task export $(sum www/$name | cut -c8-20) -o - | cmp - www/$name
        done
        told 'partial: seed .seed., two$' two $(sum www/large)";
    sh(&site, export).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_named_as_the_digest_of_another_is_not_exported_for_it() {
    let (site, scheduler) = (Site::start().await, Scheduler::start().await);
    site.serve("real", content(7));
    let _node = site.join(&scheduler, "one", |_| {}).await;
    let script = "name=$(sum www/real | cut -c8-); echo other > $name; at one task import $name
        refused 'no reachable peer' at one task export sha256:$name -o out
        at one task import www/real; at one task export sha256:$name -o out; cmp out www/real";
    sh(&site, script).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_without_a_seed_is_there_for_as_long_as_its_node_is() {
    let (site, scheduler) = (Site::start().await, Scheduler::start().await);
    site.serve("a", content(3 << 20));
    site.serve("b", content(7));
    let (one, _two) =
        (site.join(&scheduler, "one", |_| {}).await, site.join(&scheduler, "two", |_| {}).await);
    sh(&site, "at one task import www/a; at one task import www/b 2>&1 | grep 'no seed has a copy'").await;
    one.crash().await;
    let gone = "told 'knows of no peer' two $(sum www/a); refused 'no reachable peer' at two task export $(sum www/a) -o out
        test ! -e out";
    sh(&site, gone).await;
    // As after a reboot of its machine.
    for task in std::fs::read_dir(site.path("one/layers")).unwrap() {
        std::fs::write(task.unwrap().path().join("boot"), "another boot").unwrap();
    }
    let _one = site.join(&scheduler, "one", |_| {}).await;
    let back = "for name in a b; do
            told 'partial: one' two $(sum www/$name); at two task export $(sum www/$name) -o - | cmp - www/$name
        done
        at one task ls | grep -c 'yes$'";
    assert_eq!(sh(&site, back).await, "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_ends_when_the_last_holder_dies_in_the_middle() {
    let (site, scheduler) = (Site::start().await, Scheduler::start().await);
    site.serve("a", content(16 << 20));
    let one = site.join(&scheduler, "one", |config| config.rates.upload = ByteSize::mib(1)).await;
    let two = site.join(&scheduler, "two", fallback_after(Duration::from_secs(2))).await;
    sh(&site, "at one task import www/a").await;
    let dying = async {
        two.wait_for_metric("d7y_peer_received_bytes_total", 1.0).await;
        one.crash().await;
    };
    let export = "refused 'no reachable peer' at two task export $(sum www/a) -o out; ls -A | grep -c '^out\\|d7y-get' || true";
    assert_eq!(tokio::join!(sh(&site, export), dying).0, "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_is_killed_while_the_peer_reads_leaves_all_or_nothing() {
    let (site, _node) = Site::with_node(|_| {}).await;
    site.serve("a", content(48 << 20));
    let script = "d7y task import www/a --peer node.yaml & importing=$!
        { set +x; } 2> /dev/null; until compgen -G 'node/staging/*/device' || compgen -G 'node/layers/*'; do :; done; set -x
        kill -9 $importing || true; wait $importing || true
        test -z \"$(at node task ls | sed 1d | grep -v '100 %')\"
        at node task import www/a; at node task export a -o - | cmp - www/a
        test -z \"$(find node/staging -name device)\"; at node task ls | sed 1d | grep -c 'yes$'";
    assert!(sh(&site, script).await.ends_with("\n1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_imported_but_the_file_that_was_hashed() {
    let (site, node) = Site::with_node(|config| config.store.limit = ByteSize::mib(2)).await;
    let file = site.serve("a", content(300_000));
    site.serve("huge", content(3 << 20));
    // Changed in place, grown, and cut, between the command's reading and the peer's.
    for hashed in [vec![1; file.len()], file[..299_999].to_vec(), [&file[..], b"x"].concat()] {
        let import = ImportFile {
            digest: Sha256::digest(&hashed).to_vec(),
            bytes: hashed.len() as u64,
            ..ImportFile::default()
        };
        let imported =
            node.client.import_file(import, std::fs::File::open(site.path("www/a")).unwrap(), SOON).await;
        assert_eq!(imported.map_err(|error| error.reason()), Err(Reason::Misnamed), "{}", hashed.len());
    }
    let script = "refused 'has changed during' at node task import /proc/sys/kernel/random/uuid
        refused 'digest mismatch' at node task import www/a --digest $(sum www/huge)
        refused 'no free space' at node task import www/huge
        mkfifo pipe; refused 'not a regular file' at node task import pipe; refused 'not a regular file' at node task import www
        refused 'no reachable peer' at node task export $(sum www/a) -o out
        refused 'has no scheduler' at node task stat $(sum www/a)
        at node task ls -o json";
    assert_eq!(sh(&site, script).await, "[]");

    let id = FileRef::imported(Sha256Digest(Sha256::digest(&file).into())).task().to_hex();
    sh(&site, "at node task import www/a --digest $(sum www/a) 2>&1 | grep 'need a scheduler to find it'")
        .await;
    sh(&site, "at node task export a -o out; cmp out www/a; rm out").await;
    let device =
        std::fs::OpenOptions::new().write(true).open(node.store.join("layers").join(id).join("device"));
    device.unwrap().write_all_at(b"rot", 100_000).unwrap();
    let damaged = "refused damaged at node task export a -o - > out; test ! -s out
        at node task import www/a; at node task export a -o - | cmp - www/a";
    sh(&site, damaged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_takes_a_login_is_not_exported_and_a_digest_opens_nothing_at_another_node() {
    let (site, scheduler, registry) =
        (Site::start().await, Scheduler::start().await, FakeRegistry::start().await);
    site.serve("a", content(5 << 20));
    site.serve("login/b", content(70_000));
    let (one, _two) =
        (site.join(&scheduler, "one", |_| {}).await, site.join(&scheduler, "two", |_| {}).await);
    let layer = TestLayer::random(1, 1000);
    let reference = layer.push(&registry);
    one.assert_reads(&reference, &layer).await;
    let blob = registry.add_blob("private", content(80_000));
    registry.change_access(Access::Basic("me", "pw"));
    let login = d7y_proto::local::Header { name: "Authorization".into(), value: "Basic bWU6cHc=".into() };
    let file = Some(file_to_wire(&FileRef::of_blob(&blob)));
    one.file(&GetFile { file, headers: vec![login], ..GetFile::default() }).await.unwrap();
    let (layer, blob) = (reference.digest, blob.digest);
    let script = format!(
        "at one get $HTTP/a; at one get $HTTP/a --digest $(sum a); at one get $HTTP/login/b -H 'Authorization: x'
        at one task export $HTTP/a -o out; cmp out a
        refused 'requires a login' at one task export $(sum b) -o out
        refused 'requires a login' at one task export {blob} -o out
        refused 'pull its image' at one task export {layer} -o out
        refused 'several files' at one task export $HTTP/ -o out
        for name in $HTTP/a $(sum a) {layer}; do told 'holders  1 complete, 0 partial: one$' two $name; done
        for name in $(sum a) $(sum b) {blob} {layer}; do refused 'no reachable peer' at two task export $name -o out; done
        at one task stat $HTTP/a | grep -q '^until    space is needed; not used for [0-9]'
        at two task stat $HTTP/a -o json | tr -d ' \n'"
    );
    let json = sh(&site, &script).await;
    assert!(json.contains(r#""peers":[{"name":"one","seed":false,"whole":true}]"#), "{json}");
}

/// Passes on bytes and no descriptors, as socat and ssh do.
fn forward(site: &Site, from: &str, to: &str) -> AbortOnDropHandle<()> {
    let (listener, to) = (UnixListener::bind(site.path(from)).unwrap(), site.path(to));
    AbortOnDropHandle::new(tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = UnixStream::connect(&to).await.unwrap();
            connections.spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    }))
}

#[tokio::test(flavor = "multi_thread")]
async fn files_come_through_a_socket_that_passes_no_descriptors() {
    let site = Site::start().await;
    for (name, bytes) in [("large", (8 << 20) + 1), ("even", 4 << 20), ("small", 5), ("empty", 0)] {
        site.serve(&format!("pub/{name}"), content(bytes));
    }
    let _peers = site.swarm(|_| {}).await;
    let _forwarder = forward(&site, "far.sock", "one.sock");
    let script = "get() { d7y get -e far.sock --disable-back-to-source \"$@\"; }
        get --transfer-from-peer -r $HTTP/pub -o out; diff -r out www/pub
        get --transfer-from-dfdaemon $HTTP/pub/large -o - | cmp - www/pub/large
        d7y task export -e far.sock $HTTP/pub/large -o - | cmp - www/pub/large
        export D7Y_PEER__LOCAL__SOCKET=$PWD/far.sock
        (refused 'forwarded socket' d7y task import www/pub/small) & importing=$!
        mkdir other; cd other; refused transfer-from-peer d7y get --disable-back-to-source $HTTP/pub/small; wait $importing";
    sh(&site, script).await;
}
