//! A NameNode and a DataNode that answer as those of Hadoop 3.4 do.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use d7y_origin::{FileAccess, RangeUse, RegistryConfig};
use futures_util::StreamExt;
use serde_json::{Value, json};

use super::{
    LARGE, assert_fails, assert_guarded, assert_shared, assert_silent, find, get, origin, read, read_by,
    refusal, site,
};
use crate::endpoints::scripted::{Message, Scripted};
use crate::endpoints::site::Site;
use crate::files::content;

fn parameter<'a>(request: &'a Message, name: &str) -> Option<&'a str> {
    request.target().split(['?', '&']).find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

fn path_of(request: &Message) -> String {
    let mut parts = request.path().strip_prefix("/webhdfs/v1/").unwrap().split('%');
    let first = parts.next().unwrap().as_bytes().to_vec();
    let others = parts.flat_map(|part| [hex::decode(&part[..2]).unwrap(), part[2..].into()]);
    String::from_utf8([first].into_iter().chain(others).flatten().collect()).unwrap()
}

fn status(path: &Path, suffix: &str) -> Value {
    let of = path.metadata().unwrap();
    let (kind, length) = if of.is_dir() { ("DIRECTORY", 0) } else { ("FILE", of.len()) };
    json!({"pathSuffix": suffix, "type": kind, "length": length, "modificationTime": of.mtime() * 1000, "fileId": of.ino(), "owner": "me"})
}

/// Its message quotes the request, token and all.
fn exception(code: &str, name: &str, request: &Message) -> Message {
    Message::new(
        code,
        json!({"RemoteException": {"exception": name, "message": request.target()}}).to_string(),
    )
}

/// Those from which a DataNode was asked for bytes of this file.
fn offsets(data: &Scripted, name: &str) -> Vec<String> {
    let reads = data
        .asked()
        .into_iter()
        .filter(|read| read.path().ends_with(name) && parameter(read, "length") != Some("0"));
    reads.map(|read| parameter(&read, "offset").unwrap().to_owned()).collect()
}

/// They serve `www`, and the bytes of `www/home` to `me` alone. The DataNode's answers pass through `change`.
fn hadoop(site: &Site, change: impl Fn(Message) -> Message + Send + Sync + 'static) -> [Scripted; 2] {
    let (top, blocks) = (site.path("www"), site.path("www"));
    let data = Scripted::start(move |request| {
        let [from, length] =
            ["offset", "length"].map(|name| parameter(request, name).unwrap().parse::<usize>().unwrap());
        if length == 0 {
            return Message::new("200", "");
        }
        change(Message::new(
            "200",
            &std::fs::read(blocks.join(path_of(request))).unwrap()[from..from + length],
        ))
    });
    let data_address = data.address;
    let name = Scripted::start(move |request| {
        let (path, login) =
            (top.join(path_of(request)), ["user.name", "delegation"].map(|name| parameter(request, name)));
        match (login, parameter(request, "op").unwrap()) {
            ([_, Some(token)], _) if !["s3cret", "of-another"].contains(&token) => {
                exception("403", "InvalidToken", request)
            }
            ([None, None | Some("of-another")], "OPEN") if path.starts_with(top.join("home")) => {
                exception("403", "AccessControlException", request)
            }
            _ if !path.exists() => exception("404", "FileNotFoundException", request),
            (_, "GETFILESTATUS") => Message::new("200", json!({"FileStatus": status(&path, "")}).to_string()),
            (_, "LISTSTATUS") => {
                let entries = path.read_dir().unwrap().flatten();
                let all: Vec<_> =
                    entries.map(|entry| status(&entry.path(), entry.file_name().to_str().unwrap())).collect();
                Message::new("200", json!({"FileStatuses": {"FileStatus": all}}).to_string())
            }
            (_, "OPEN") => {
                Message::new(&format!("307\nLocation: http://{data_address}{}", request.target()), "")
            }
            _ => exception("400", "IllegalArgumentException", request),
        }
    });
    [name, data]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_is_read_once_and_a_token_stays_with_its_node() {
    let site = site().await;
    site.serve("home/a", content(70_000));
    let [name, data] = hadoop(&site, |answer| answer);
    let peers = site.swarm(|config| config.origin.registries = vec![RegistryConfig::new("127.0.0.1")]).await;
    let top = format!("hdfs://{}", name.address);
    assert_shared(&site, &peers, &format!("{top}/m")).await;
    assert_eq!(offsets(&data, "/large"), ["0"]);
    let [before, ..] = read_by(&peers).await;
    let script = format!(
        "get() {{ d7y get --disable-back-to-source {top}/home/ -o got$1 --peer $1.yaml; cmp got$1/a www/home/a; }}
        HADOOP_USER_NAME=me get one; HDFS_DELEGATION_TOKEN=s3cret get two"
    );
    site.sh(None, &script).await;
    assert_eq!(read_by(&peers).await, [before + 70_000, 0, 70_000]);
    assert_guarded(&peers[2]).await;
    let other = format!("! d7y get --peer two.yaml {top}/home/a --hdfs-delegation-token of-another 2>&1");
    assert!(site.sh(None, &other).await.contains("AccessControlException"), "it is on that node");
    for (path, words) in [("home/a", "--hdfs-delegation-token"), ("none", "check the path"), ("m", "use -r")]
    {
        let said = refusal(&site, &format!("{top}/{path}")).await;
        assert!(said.contains(words), "{path}: {said}");
    }
    let script = format!(
        "get {top}/home/a --hdfs-delegation-token s3cret; get {top}/home/a --hdfs-delegation-token s3cret2 && exit 1"
    );
    assert_silent(&site, &script, "s3cret").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_that_is_cut_goes_on_where_it_stood() {
    let (site, is_cut) = (site().await, AtomicBool::new(false));
    let cut_once = move |answer: Message| match is_cut.swap(true, Ordering::Relaxed) {
        false => Message::new(&format!("200\nContent-Length: {LARGE}"), &answer.body[..100_000]),
        true => answer,
    };
    let ([name, data], origin) = (hadoop(&site, cut_once), origin(|_| {}));
    let file = find(&origin, &format!("webhdfs://{}/m/large", name.address)).await.unwrap();
    assert!(read(&origin, &file, &FileAccess::default()).await.unwrap() == content(LARGE));
    site.serve("m/large", content(LARGE + 1));
    assert_fails(read(&origin, &file, &FileAccess::default()).await, "has changed; request it again");
    assert_eq!(offsets(&data, "/large"), ["0", "100000"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_replaced_as_it_is_opened_gives_no_byte() {
    let site = site().await;
    let (large, other) = (site.path("www/m/large"), site.path("www/other"));
    let new = site.serve("other", vec![7; LARGE]);
    let replace = move |_| {
        std::fs::rename(&other, &large).unwrap();
        Message::new("200", new.clone())
    };
    let ([name, _data], origin) = (hadoop(&site, replace), origin(|_| {}));
    let file = find(&origin, &format!("hdfs://{}/m/large", name.address)).await.unwrap();
    let mut stream = origin.download_file(&file, &FileAccess::default(), 0, RangeUse::default()).unwrap();
    assert_fails(stream.next().await.unwrap(), "has changed; request it again");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_other_bytes_are_taken_for_the_file() {
    let site = site().await;
    let chunked = "200\nTransfer-Encoding: chunked";
    for (head, body, words) in [
        ("200", "a page of a proxy", "a different range"),
        (chunked, "3\r\nabc\r\n0\r\n\r\n", "more bytes"),
        (chunked, "2\r\nab\r\n1\r\nc\r\n0\r\n\r\n", "more bytes"),
        (chunked, "0\r\n\r\n", "ends at byte 0 of 2"),
        ("307\nLocation: file:///etc/passwd", "", "missing or invalid URL"),
        ("307\nLocation: http://127.0.0.2:0/", "", "a cloud's metadata"),
    ] {
        let ([name, _data], origin) = (hadoop(&site, move |_| Message::new(head, body)), origin(|_| {}));
        let file = find(&origin, &format!("hdfs://{}/m/.hidden", name.address)).await.unwrap();
        assert_fails(read(&origin, &file, &FileAccess::of_stranger()).await, words);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_node_that_cannot_be_used_is_told_from_a_missing_file() {
    let long = "n".repeat(256);
    let listing =
        |name: &str| json!({"FileStatuses": {"FileStatus": [status(Path::new("/"), name)]}}).to_string();
    let standby = json!({"RemoteException": {"exception": "StandbyException"}}).to_string();
    for (code, body, words) in [
        ("200", listing(".."), "leads out"),
        ("200", listing("a/../../b"), "leads out"),
        ("200", listing(&long), "too long"),
        ("200", listing(""), "not a directory"),
        ("200", "<html>".into(), "is not valid WebHDFS"),
        ("403", standby, "the active NameNode"),
        ("404", "This is the port for RPC.".into(), "9870"),
    ] {
        let name = Scripted::start(move |_| Message::new(code, body.clone()));
        let listed = origin(|_| {})
            .list_directory(&format!("hdfs://{}/a", name.address), &FileAccess::default())
            .await;
        assert_fails(listed, words);
        assert_eq!(name.methods(), "GET", "it is not asked again");
    }
    let one = listing(&long[1..]);
    let name = Scripted::start(move |_| Message::new("200", one.clone()));
    let list = async |depth| {
        let url = format!("hdfs://{}{}", name.address, format!("/{}", &long[1..]).repeat(depth));
        origin(|_| {}).list_directory(&url, &FileAccess::default()).await
    };
    assert_eq!(list(62).await.unwrap().len(), 1);
    assert_fails(list(63).await, "lists a name");
    let endless = Scripted::start(|_| Message::new("200", vec![b' '; 1 << 20]));
    assert_fails(
        get(&origin(|_| {}), &format!("hdfs://{}/a", endless.address)).await,
        "larger than 65536 bytes",
    );
}
