//! Origins other than HTTP servers, through `d7y get`.

mod disk;
mod ftp;
mod hdfs;
mod preheat;
mod sftp;
mod stores;
mod webdav;

use std::time::Duration;

use d7y_origin::{FileAccess, Origin, OriginConfig, OriginError, RangeUse, origin_url};
use d7y_types::{FileRef, FileVersion};
use futures_util::StreamExt;
use serde_json::{Value, json};

use super::site::{Site, gives_by_name, stored_files};
use crate::files::content;
use crate::rig::{FROM_ORIGIN, Peer, loopback_origin};

const LARGE: usize = 3_000_001;
/// Below `www/m`.
const FILES: [(&str, usize); 4] = [("large", LARGE), ("sub/a b+ü%;#?.bin", 5), (".hidden", 2), ("empty", 0)];
const ALL_BYTES: usize = LARGE + 7;

async fn site() -> Site {
    let site = Site::start().await;
    FILES.iter().for_each(|(name, bytes)| drop(site.serve(&format!("m/{name}"), content(*bytes))));
    site
}

/// The bytes that each has read from origins.
async fn read_by<const N: usize>(peers: &[Peer; N]) -> [usize; N] {
    let mut read = [0; N];
    for (bytes, peer) in read.iter_mut().zip(peers) {
        *bytes = peer.metric(FROM_ORIGIN).await as usize;
    }
    read
}

/// Both nodes get `www/m` at this URL, for which the seed alone reads the origin; then a file changes, and keeps its length.
async fn assert_shared(site: &Site, peers: &[Peer; 3], url: &str) {
    let script = format!(
        "get() {{ d7y get --disable-back-to-source \"$@\"; }}
        get --peer one.yaml -r {url} -o first; diff -r first www/m; get --peer two.yaml {url}/; diff -r m www/m
        get --peer two.yaml {url}/ --include '*.bin' -o some; ls some"
    );
    assert_eq!(site.sh(None, &script).await, "sub");
    assert_eq!(read_by(peers).await, [ALL_BYTES, 0, 0]);
    let script = format!(
        "printf no > www/m/.hidden; touch -d 2001-01-01 www/m/.hidden; d7y get --peer one.yaml {url}/.hidden -o -"
    );
    assert_eq!(site.sh(None, &script).await, "no");
    assert_eq!(read_by(peers).await, [ALL_BYTES + 2, 0, 0]);
}

/// Another member gets each file of this peer by its name, unless it was read with a login. There has to be such a file.
async fn assert_guarded(peer: &Peer) {
    let files = stored_files(peer);
    assert!(files.iter().any(|file| file.is_private), "{files:?}");
    for file in files {
        assert_eq!(gives_by_name(peer, &file).await, !file.is_private, "{}", file.url);
    }
}

/// The words with which `d7y get` fails.
async fn refusal(site: &Site, args: &str) -> String {
    site.sh(None, &format!("code=0; d7y get --peer one.yaml -o refused {args} 2>&1 || code=$?; test $code = 1; test ! -f refused")).await
}

/// Gives `d7y` the section `origin` of that peer.
fn tell(site: &Site, peer: &str, origin: &Value) {
    let path = site.path(&format!("{peer}.yaml"));
    let mut config: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    config["origin"] = origin.clone();
    std::fs::write(path, config.to_string()).unwrap();
}

/// `alone.yaml`, with which `d7y` finds no peer and reads origins itself.
fn without_peer(site: &Site, origin: &Value) {
    let config = json!({"local": {"socket": site.path("none")}, "origin": origin});
    std::fs::write(site.path("alone.yaml"), config.to_string()).unwrap();
}

/// Runs a script beside a daemon (`loud.yaml`) that logs all that it can. No secret is in its log, its store, or in what the script says.
async fn assert_silent(site: &Site, script: &str, secrets: &str) {
    let config = json!({
        "peerId": "loud", "standalone": true, "log": {"level": "trace"}, "cluster": crate::rig::in_cluster(),
        "store": {"directory": site.path("loud"), "keepFreePercent": 0}, "local": {"socket": site.path("loud.sock")},
        "transfer": {"listen": "127.0.0.1:0"}, "observability": {"listen": ["127.0.0.1:0"]},
        "indexTrust": {"signingKeyFile": site.path("loud.key")},
    });
    std::fs::write(site.path("loud.yaml"), config.to_string()).unwrap();
    let script = format!(
        "setpriv --pdeathsig KILL d7y-peer --config loud.yaml > loud.log 2>&1 &
        until test -S loud.sock; do kill -0 $! || {{ cat loud.log; false; }}; sleep 0.05; done
        get() {{ (set +x; d7y get --peer loud.yaml --disable-back-to-source \"$@\" 2>> said); }}
        {script}
        d7y task ls --peer loud.yaml -o json >> said; grep -q 127.0.0.1 said; grep -q 'index is ready' loud.log
        grep -rlaE '{secrets}' loud loud.log said seed one two || true"
    );
    assert_eq!(site.sh(None, &script).await, "");
}

/// A client that does not wait long between attempts.
fn origin(change: impl FnOnce(&mut OriginConfig)) -> Origin {
    let mut config = loopback_origin();
    config.retry.initial_delay = Duration::from_millis(1).into();
    change(&mut config);
    Origin::in_environment(config, &|_| None).unwrap()
}

async fn find(origin: &Origin, url: &str) -> Result<FileRef, OriginError> {
    Ok(FileRef::new(url.into(), origin.find_file(url, &FileAccess::default()).await?))
}

async fn read(origin: &Origin, file: &FileRef, access: &FileAccess) -> Result<Vec<u8>, OriginError> {
    let (mut stream, mut whole) = (origin.download_file(file, access, 0, RangeUse::default())?, Vec::new());
    while let Some(bytes) = stream.next().await {
        whole.extend_from_slice(&bytes?);
    }
    Ok(whole)
}

async fn get(origin: &Origin, url: &str) -> Result<Vec<u8>, OriginError> {
    read(origin, &find(origin, url).await?, &FileAccess::default()).await
}

fn assert_fails<T>(ended: Result<T, OriginError>, words: &str) {
    let said = ended.err().map(|error| error.to_string());
    assert!(said.as_ref().is_some_and(|said| said.contains(words)), "{said:?} lacks {words:?}");
}

#[test]
fn a_url_is_written_in_one_way_and_without_its_secrets() {
    for (given, expected) in [
        ("FILE://localhost/a//b/../c d+/", Ok("file:///a/c%20d%2B")),
        ("file:///a/%2e%2e/%2E%2E/b%ff", Ok("file:///b%FF")),
        ("ftp://me:s3cret@Files.Example:21//a", Ok("ftp://files.example//a")),
        ("ftp://h//", Ok("ftp://h//")),
        ("ftp://h", Ok("ftp://h/")),
        ("hdfs://NameNode:1/a?user.name=b+c", Ok("hdfs://namenode:1/a?user.name=b%20c")),
        ("file://a/b", Err("file:///PATH")),
        ("file:///a/..%2fb", Err("escaped slash")),
        ("file:///a%00", Err("NUL")),
        ("file:///a#b", Err("%23")),
        ("hdfs:///a", Err("no host")),
        ("hdfs://h/a?delegation=s3cret", Err("--hdfs-delegation-token")),
        ("hdfs://h/a?op=DELETE", Err("%3F")),
        ("ftp://me:s3cret/@h/a", Err("port")),
    ] {
        let found = origin_url(given).map(|(url, _)| url);
        assert!(!format!("{found:?}").contains("s3cret"), "{found:?}");
        match expected {
            Ok(url) => assert_eq!(found.unwrap(), url),
            Err(words) => assert_fails(found, words),
        }
    }
}

#[tokio::test]
async fn what_a_client_of_the_proxy_has_named_is_read_by_http_only() {
    let origin = origin(|config| config.file_roots = vec!["/etc".into()]);
    for url in ["file:///etc/passwd", "ftp://127.0.0.1/a", "hdfs://127.0.0.1/a"] {
        let file = FileRef { is_proxied: true, ..FileRef::new(url.into(), FileVersion::default()) };
        assert_fails(read(&origin, &file, &FileAccess::default()).await, "is not a valid file URL");
    }
}

#[tokio::test]
async fn another_peer_has_no_server_of_this_machine_asked() {
    let origin = origin(|config| config.registries.clear());
    for url in ["ftp://127.0.0.1:1/a", "ftp://localhost:1/a", "hdfs://127.0.0.1:1/a", "swebhdfs://0x7f.1:1/a"]
    {
        let file = FileRef::new(url.into(), FileVersion::default());
        assert_fails(read(&origin, &file, &FileAccess::of_stranger()).await, "an address of this machine");
    }
}
