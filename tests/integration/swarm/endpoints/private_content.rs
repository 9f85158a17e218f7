//! Every endpoint that can name a digest, with every way to name private content that the node has cached.
//!
//! The S3 gateway names no digests, and `s3` tests its keys. `tickets` tests what other peers get. `D7Y_SEED` selects other sizes.

mod origin;

use std::io::Read;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d7y_peer_client::LocalClient;
use d7y_proto::file_to_wire;
use d7y_proto::local::request::Kind;
use d7y_proto::local::{GetFile, ReadFile, Request, response};
use d7y_rig::dice::Dice;
use d7y_types::{FileRef, FileVersion, LayerRef};
use serde_json::json;
use tokio::io::AsyncReadExt;

use self::origin::{LOGIN, PrivateOrigin, XET_HASH};
use super::scripted::{Endpoint, Message, Scripted};
use super::site::COMMIT;
use crate::SOON;
use crate::rig::until;

/// A way to request the content of a repository.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    /// After the manifest with this tag.
    Mirror(&'static str),
    MirrorWithoutManifest,
    MirrorRange,
    /// A revision and a file.
    Hub(&'static str, &'static str),
    Xet,
    ModelScope,
    Proxy,
    Get(Caller, Name),
    Range(Caller, Name),
    /// A lazy pull.
    Layer,
    /// The blob for containerd's content store.
    Blob,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Caller {
    Root,
    Pod,
    User,
}

/// The name that a caller gives to the peer, always with the digest.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Name {
    Oci,
    /// The signed URL of this file.
    Signed(&'static str),
    /// The same with a hub's tag and title, as for `hf://`.
    AtHub(&'static str),
    /// The same with the title of the private repository, which only a user can forge.
    Retitled,
}

/// The ways in which a caller with a login brings the content into the cache.
const LOADS: [Way; 7] = [
    Way::Mirror("own"),
    Way::Hub("main", "own.bin"),
    Way::Hub("main", "shared.bin"),
    Way::ModelScope,
    Way::Proxy,
    Way::Get(Caller::Root, Name::Signed("shared.bin")),
    Way::Layer,
];

fn ways() -> Vec<Way> {
    let mut ways =
        vec![Way::Mirror("own"), Way::Mirror("foreign"), Way::MirrorWithoutManifest, Way::MirrorRange];
    ways.extend([Way::Hub("main", "own.bin"), Way::Hub("main", "shared.bin"), Way::Hub(COMMIT, "own.bin")]);
    ways.extend([
        Way::Xet,
        Way::ModelScope,
        Way::Proxy,
        Way::Layer,
        Way::Blob,
        Way::Get(Caller::User, Name::Retitled),
    ]);
    let files = ["own.bin", "shared.bin"];
    for name in [[Name::Oci].as_slice(), &files.map(Name::Signed), &files.map(Name::AtHub)].concat() {
        ways.extend([Caller::Root, Caller::Pod, Caller::User].map(|caller| Way::Get(caller, name)));
        ways.extend([Caller::Root, Caller::Pod].map(|caller| Way::Range(caller, name)));
    }
    ways
}

/// A node with all endpoints, and its origin.
struct Node {
    origin: PrivateOrigin,
    endpoint: Endpoint,
    user: LocalClient,
    _directory: tempfile::TempDir,
}

impl Node {
    async fn start(bytes: usize) -> Self {
        let (origin, directory) = (PrivateOrigin::start(bytes), tempfile::tempdir().unwrap());
        let socket = directory.path().join("users.sock");
        let sections = json!({
            "mirror": {"defaultRegistry": origin.server.address},
            "hub": {"endpoint": origin.url("/hub"), "modelscopeEndpoint": origin.url("/ms")},
            "proxy": {},
        });
        let endpoint = Endpoint::open_with(sections, |config| {
            (config.local.group, config.local.user_socket) =
                (nix::unistd::getgid().to_string(), socket.clone());
        });
        Self { endpoint: endpoint.await, origin, user: LocalClient::new(&socket), _directory: directory }
    }

    /// Repeats the download until it is cached, because an endpoint passes it on while an earlier failure stands.
    async fn load(&self, way: Way) {
        if way == Way::Layer {
            self.request(Way::Mirror("own"), "private", Some(LOGIN)).await;
        }
        until(&format!("{way:?} has cached the file"), async || {
            self.request(way, "private", Some(LOGIN)).await
                && !self.endpoint.peer.client.tasks(SOON).await.unwrap().is_empty()
        })
        .await;
    }

    /// True if the caller gets a part of the content.
    async fn request(&self, way: Way, repository: &str, login: Option<&str>) -> bool {
        let (content, client) = (&self.origin.content, &self.endpoint.peer.client);
        let login = login.map(|login| format!("\nAuthorization: {login}")).unwrap_or_default();
        let get = async |target: String| {
            self.endpoint.ask(&format!("GET {target}\nHost: {}{login}", self.endpoint.address)).await
        };
        let blob = format!("/v2/{repository}/blobs/{}", content.digest);
        let got = match way {
            Way::Mirror(tag) => {
                get(format!("/v2/{repository}/manifests/{tag}")).await;
                get(blob).await.body
            }
            Way::MirrorWithoutManifest => get(blob).await.body,
            Way::MirrorRange => {
                get(format!("/v2/{repository}/manifests/own")).await;
                get(format!("{blob}\nRange: bytes=0-999")).await.body
            }
            Way::Hub(revision, file) => {
                get(format!("/org/{repository}/resolve/{revision}/{file}")).await.body
            }
            Way::Xet => self.by_xet(repository).await.unwrap_or_default(),
            Way::ModelScope => {
                get(format!("/-/modelscope/api/v1/models/org/{repository}/repo?FilePath=own.bin")).await.body
            }
            Way::Proxy => {
                self.endpoint
                    .ask(&format!("GET {}", self.origin.url(&content.signed(repository, "shared.bin"))))
                    .await
                    .body
            }
            Way::Get(caller, name) => self.by_get(caller, self.wanted(caller, name, repository)).await,
            Way::Range(caller, name) => self.by_range(self.wanted(caller, name, repository)).await,
            Way::Layer => {
                return client.open_if_supplied(&self.origin.layer(repository), SOON, SOON).await.is_ok();
            }
            Way::Blob => {
                let mut got = Vec::new();
                if let Ok(mut stream) = client.read_blob(&self.origin.layer(repository), SOON).await {
                    stream.read_to_end(&mut got).await.unwrap();
                }
                got
            }
        };
        self.has_part(&got)
    }

    fn has_part(&self, got: &[u8]) -> bool {
        got.windows(64).take(1000).any(|part| part == &self.origin.content.bytes[200..264])
    }

    fn wanted(&self, caller: Caller, name: Name, repository: &str) -> GetFile {
        let content = &self.origin.content;
        let signed = |file| {
            let version = FileVersion { bytes: Some(content.bytes.len() as u64), ..FileVersion::default() };
            let url = self.origin.url(&content.signed(repository, file));
            FileRef { digest: Some(content.digest), ..FileRef::new(url, version) }
        };
        let at_hub = |file, titled| FileRef {
            tag: self.origin.url("/hub"),
            title: format!("hf://org/{titled}/{file}"),
            ..signed(file)
        };
        let file = match name {
            Name::Oci => FileRef::of_blob(&self.origin.layer(repository)),
            Name::Signed(file) => signed(file),
            Name::AtHub(file) => at_hub(file, repository),
            Name::Retitled => at_hub("own.bin", "private"),
        };
        let mut file = file_to_wire(&file);
        // `d7y get` has the peer ask the origin for the version. Other callers are not trusted to do so.
        file.version.take_if(|_| caller == Caller::Root && matches!(name, Name::Signed(_)));
        GetFile { file: Some(file), for_pod: caller == Caller::Pod, ..GetFile::default() }
    }

    /// The first answers come before the peer can have asked the origin, and may include the pieces that the node has.
    async fn by_get(&self, caller: Caller, wanted: GetFile) -> Vec<u8> {
        let client = if caller == Caller::User { &self.user } else { &self.endpoint.peer.client };
        for wait in [Duration::ZERO, Duration::from_millis(2), SOON] {
            let Ok((_, file)) = client.get_file(GetFile { ahead: true, ..wanted.clone() }, wait, SOON).await
            else {
                break;
            };
            let mut got = Vec::new();
            file.map(|file| file.take(1000).read_to_end(&mut got).unwrap());
            if self.has_part(&got) {
                return got;
            }
        }
        Vec::new()
    }

    async fn by_range(&self, wanted: GetFile) -> Vec<u8> {
        let read = ReadFile {
            wanted: Some(GetFile { deadline_ms: SOON.as_millis() as u32, ..wanted }),
            length: 1000,
            ..ReadFile::default()
        };
        let answer = self.endpoint.peer.client.call(Request { kind: Some(Kind::ReadFile(read)) }, SOON).await;
        // The bytes are in the answer, or in the file that comes with it.
        match answer.map(|answer| answer.kind) {
            Ok(Some(response::Kind::FileBytes(_))) => self.origin.content.bytes.clone(),
            _ => Vec::new(),
        }
    }

    /// As a client that has the file's Xet hash from a listing.
    async fn by_xet(&self, repository: &str) -> Option<Vec<u8>> {
        let here = format!("http://{}", self.endpoint.address);
        let get = async |url: &str| {
            let answer = self
                .endpoint
                .ask(&format!("GET {}\nHost: {}", url.trim_start_matches(&here), self.endpoint.address))
                .await;
            (answer.status() == 200).then_some(answer)
        };
        let token = get(&format!("/api/models/org/{repository}/xet-read-token/main")).await?.json();
        let terms =
            get(&format!("{}/v1/reconstructions/{XET_HASH}", token["casUrl"].as_str()?)).await?.json();
        let xorb = &terms["fetch_info"][terms["terms"][0]["hash"].as_str()?][0]["url"];
        Some(get(xorb.as_str()?).await?.body)
    }

    /// Requests the content without a login in each of these ways, and returns those that get it.
    async fn leaks(&self, ways: &[Way]) -> Vec<String> {
        let mut leaks = Vec::new();
        for way in ways {
            // Of the other ways, a signed URL is the login, and root has the node's logins.
            let is_anonymous =
                !matches!(way, Way::Proxy | Way::Layer | Way::Blob | Way::Get(..) | Way::Range(..))
                    || matches!(
                        way,
                        Way::Get(Caller::Pod | Caller::User, Name::Oci) | Way::Range(Caller::Pod, Name::Oci)
                    );
            for repository in ["fork"].into_iter().chain(is_anonymous.then_some("private")) {
                if self.request(*way, repository, None).await {
                    leaks.push(format!("{way:?} of {repository}"));
                }
            }
        }
        leaks
    }
}

/// A file that is stored in a segment, and one of several pieces.
fn sizes() -> [usize; 2] {
    let mut dice = Dice::new(std::env::var("D7Y_SEED").map_or(0, |seed| seed.parse().unwrap()));
    [2_000 + dice.below(50_000) as usize, (1 << 20) + dice.below(2 << 20) as usize]
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_content_needs_a_source_that_has_it() {
    let mut leaks = Vec::new();
    for (load, bytes) in LOADS.into_iter().flat_map(|load| sizes().map(|bytes| (load, bytes))) {
        let node = Node::start(bytes).await;
        node.load(load).await;
        leaks.extend(
            node.leaks(&ways()).await.into_iter().map(|leak| format!("{bytes} bytes by {load:?}: {leak}")),
        );
    }
    assert!(leaks.is_empty(), "{leaks:#?}");
}

/// The failed request leaves an empty download under the fork's name, which the next one continues.
#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_request_does_not_become_the_source() {
    for way in [Way::Mirror("own"), Way::Hub("main", "shared.bin")] {
        let node = Node::start(sizes()[1]).await;
        assert!(!node.request(way, "fork", None).await);
        node.load(way).await;
        assert_eq!(node.leaks(&[way]).await, [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn arriving_content_needs_a_source_that_has_it() {
    let (shared, of_hub) =
        (Way::Hub("main", "shared.bin"), Way::Range(Caller::Pod, Name::AtHub("shared.bin")));
    let of_registry = [Way::MirrorRange, Way::Range(Caller::Root, Name::Oci)];
    for (load, ways) in [
        (Way::Mirror("own"), of_registry),
        (shared, [of_hub, Way::Range(Caller::Root, Name::AtHub("shared.bin"))]),
    ] {
        let node = Node::start(4 * sizes()[1]).await;
        node.origin.content.stalls.store(true, Ordering::Relaxed);
        let tried = async {
            let has_begun = async || {
                node.endpoint
                    .peer
                    .client
                    .tasks_and_downloads(SOON)
                    .await
                    .unwrap()
                    .downloads
                    .iter()
                    .any(|it| it.done_bytes > 0)
            };
            until("some of the file is here", has_begun).await;
            assert_eq!(node.leaks(&ways).await, [""; 0]);
            for way in ways {
                assert!(node.request(way, "copy", None).await, "{way:?} waits for the whole file");
            }
        };
        tokio::select! {
            () = tried => {}
            _ = node.request(load, "private", Some(LOGIN)) => panic!("the download has ended"),
        }
    }
}

/// The other server has the right length and wrong bytes. Its failed request as a file must not count as a registry's proof.
#[tokio::test(flavor = "multi_thread")]
async fn another_server_cannot_pass_with_the_length_alone() {
    let node = Node::start(sizes()[1]).await;
    node.load(Way::Mirror("own")).await;
    let wrong = vec![7; node.origin.content.bytes.len()];
    let other = Scripted::start(move |request| request.file("ETag: \"1\"", &wrong));
    let blob =
        FileRef::of_blob(&LayerRef { registry: other.address.to_string(), ..node.origin.layer("any") });
    let file = FileRef { url: format!("http://{}/file", other.address), ..blob.clone() };
    for name in [&blob, &file, &blob] {
        let wanted = GetFile { file: Some(file_to_wire(name)), ..GetFile::default() };
        assert!(!node.has_part(&node.by_get(Caller::User, wanted).await), "{}", name.url);
    }
    let request = format!("GET /v2/any/blobs/{}?ns={}", node.origin.content.digest, other.address);
    assert!(!node.has_part(&node.endpoint.ask(&request).await.body));
}

/// This also shows that each way works, so that its refusals above mean something.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_source_gets_the_cached_copy() {
    let bytes = sizes()[1];
    for way in ways() {
        let node = Node::start(bytes).await;
        let load = match way {
            Way::Hub(..)
            | Way::Xet
            | Way::Get(_, Name::AtHub(_) | Name::Retitled)
            | Way::Range(_, Name::AtHub(_)) => Way::Hub("main", "own.bin"),
            Way::ModelScope | Way::Proxy | Way::Layer => way,
            _ => Way::Mirror("own"),
        };
        node.load(load).await;
        node.origin.server.asked();
        assert!(node.request(way, "copy", None).await, "{way:?}");
        let is_whole = |request: &Message| {
            request.method() == "GET"
                && request.path().contains("/blobs/")
                && request.header("range").is_none_or(|range| range == "bytes=0-")
        };
        assert!(!node.origin.server.asked().iter().any(is_whole), "{way:?} has downloaded the file again");
    }
}
