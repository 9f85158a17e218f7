//! What the fuzzer starts from: a few inputs that reach the depths of each parser.

use d7y_image::{BuildOptions, Chunk, ChunkSink, build_layer};
use d7y_proto::local::{self, Request, Response, request, response};
use d7y_proto::{manager as of_manager, scheduler as of_scheduler};
use d7y_types::Compression;
use prost::Message;

use crate::fixture::{Item, compress, layer_ref, push_raw, set_checksum, tar as archive};
use crate::layer;

pub type Seeds = Vec<Vec<u8>>;

pub fn tar() -> Seeds {
    let plain = archives().into_iter().flat_map(|tar| [2, 3].map(|first| [&[first], &tar[..]].concat()));
    let packed = |first, compression| [&[first], &compress(&archive(&tree()), compression)[..]].concat();
    plain.chain([packed(0, Compression::Gzip), packed(1, Compression::Zstd)]).collect()
}

pub fn bootstrap() -> Seeds {
    built().into_iter().map(|(index, _)| index.bootstrap).collect()
}

pub fn index() -> Seeds {
    built().iter().map(|(index, _)| layer::signed(index)).collect()
}

pub fn rebuild() -> Seeds {
    let rest = |choice: u8| {
        let (layer, from) = layer::checkpoint(choice.into());
        [&[choice][..], &layer.blob[from.blob_offset() as usize..]].concat()
    };
    (0..12).map(rest).collect()
}

pub fn chunk() -> Seeds {
    let one = |(chunk, frame): &(Chunk, Vec<u8>)| [&chunk.encode()[..], frame].concat();
    built().iter().flat_map(|(_, frames)| frames.0.iter().map(one)).collect()
}

pub fn transfer() -> Seeds {
    let layer = serde_json::to_vec(&layer_ref(b"blob", b"tar", Compression::Gzip)).expect("plain data");
    let hello = message(1, 0, 3, b"node-1");
    let for_request = [&[7; 16][..], &[1, 0, 0, 0]].concat();
    let requests = [
        message(2, 0, 0, &layer),
        message(8, 0, 1 << 16, b""),
        message(3, 0, 0, &[0; 64]),
        message(4, 0, 0, &[1, 0, 0, 0, 2, 0, 0, 0]),
        message(5, 0, 0, &for_request),
    ];
    let fetching = [
        message(22, 0, 0, &[0xff]),
        message(22, 0, 1, b""),
        message(20, 0, 1, b"frame"),
        message(21, 1, 2, b""),
        message(23, 2, 0, &[3, 0, 0, 0, 2, 0, 0, 0, 9, 0, 0, 0, 1, 0, 0, 0]),
    ];
    let opening = [
        message(16, 0, 0, &[1; 48]),
        message(21, 0, 1, b""),
        message(17, 0, 0, b"index"),
        message(18, 0, 0, b""),
    ];
    vec![hello, requests.concat(), fetching.concat(), opening.concat(), message(19, 0, 4, b"no")]
}

fn message(kind: u8, stream: u32, number: u32, payload: &[u8]) -> Vec<u8> {
    let words = [stream, number, payload.len() as u32];
    let words = words.into_iter().flat_map(u32::to_le_bytes);
    [kind, 0, 0, 0].into_iter().chain(words).chain(payload.iter().copied()).collect()
}

pub fn local() -> Seeds {
    let layer = d7y_peer_client::layer_to_wire(&layer_ref(b"blob", b"tar", Compression::Gzip));
    let digest = vec![7; 32];
    let runs = vec![local::TraceRun { layer: digest.clone(), first_chunk: 1, chunks: 2 }];
    let asked = [
        request::Kind::OpenImage(local::OpenImage {
            manifest_digest: digest.clone(),
            reference: "registry.example/app:1".into(),
            layers: vec![layer.clone()],
            wants_blobs: true,
        }),
        request::Kind::OfferBlob(local::OfferBlob { layer: Some(layer.clone()) }),
        request::Kind::OpenLayer(local::OpenLayer {
            layer: Some(layer.clone()),
            deadline_ms: 1,
            supply_deadline_ms: 2,
        }),
        request::Kind::EnsureRange(local::EnsureRange {
            digest: digest.clone(),
            offset: 1,
            length: 2,
            deadline_ms: 3,
            request_id: 4,
            span_id: 5,
            unreadable: true,
        }),
        request::Kind::PutDescriptor(local::PutDescriptor { name: "fuse".into() }),
        request::Kind::RecordTrace(local::RecordTrace {
            manifest_digest: digest.clone(),
            runs,
            layers: Vec::new(),
            start_ms: 900,
        }),
        request::Kind::NoteStarts(local::NoteStarts { lasts_ms: 750 }),
        request::Kind::PinLayers(local::PinLayers { digests: vec![digest.clone()] }),
        request::Kind::GetStatus(local::GetStatus::default()),
        request::Kind::ChangeLayers(local::ChangeLayers {
            added: vec![digest.clone()],
            checksum: digest.clone(),
            ..Default::default()
        }),
        request::Kind::SetImageLayers(local::SetImageLayers {
            digests: vec![digest.clone()],
            layers: vec![layer.clone()],
        }),
        request::Kind::ReadBlob(local::ReadBlob::default()),
    ];
    let failure = local::Failure { reason: local::Reason::Misnamed.into(), message: "no".into() };
    let status = local::LayerStatus { digest, chunks: 1, ..Default::default() };
    let answered = [
        response::Kind::Failure(failure),
        response::Kind::RangePresent(local::RangePresent {
            uncached: vec![1; 40],
            source: 2,
            parent: "10.0.0.1:4000".into(),
        }),
        response::Kind::Status(local::Status { layers: vec![status], ..Default::default() }),
    ];
    let requests = asked.map(|kind| Request { kind: Some(kind) }.encode_to_vec());
    let responses = answered.map(|kind| Response { kind: Some(kind) }.encode_to_vec());
    let messages = [&requests[..], &responses[..]].concat();
    let frame = |message: &Vec<u8>| {
        let length = (message.len() as u32).to_le_bytes();
        [&length[..], &9_u64.to_le_bytes(), message].concat()
    };
    let all = messages.iter().flat_map(frame).collect();
    messages.iter().map(frame).chain([all]).collect()
}

pub fn challenge() -> Seeds {
    texts(&[
        r#"Bearer realm="https://a/token",service="s",scope="repository:x/y:pull""#,
        "Basic realm=x, Bearer realm=https://a/token\nNegotiate YWJj/+==, Basic",
        r#"Basic realm="x, Bearer realm=\"https://evil/\"""#,
        "Bearer e30.eyJhY2Nlc3MiOlt7InR5cGUiOiJyZXBvc2l0b3J5IiwibmFtZSI6IngveSIsImFjdGlvbnMiOlsicHVsbCJdfV19.s",
    ])
}

pub fn docker_config() -> Seeds {
    texts(&[
        r#"{"auths":{"https://index.docker.io/v1/":{"auth":"dTpw"},"registry.example:5000":{"identitytoken":"t"}}}"#,
        r#"{"auths":{"https://registry.example:5000/v2/":{"username":"u","password":"p"}},"credsStore":"pass"}"#,
        r#"{"credHelpers":{"registry.example:5000":"ecr-login"},"auths":{"docker.io":null}}"#,
    ])
}

pub fn image_document() -> Seeds {
    let digest = format!("sha256:{}", "0a".repeat(32));
    let platform = |os: &str, rest: &str| {
        format!(r#"{{"digest":"{digest}","size":1,"platform":{{"os":"{os}","architecture":"amd64"{rest}}}}}"#)
    };
    let layer = |media_type: &str| {
        format!(r#"{{"mediaType":"application/vnd.{media_type}","digest":"{digest}","size":7}}"#)
    };
    let (linux, variant) = (platform("linux", ""), platform("linux", r#","variant":"v2""#));
    let gzip = layer("docker.image.rootfs.diff.tar.gzip");
    texts(&[
        format!(r#"{{"schemaVersion":2,"manifests":[{linux},{variant},{}]}}"#, platform("unknown", "")),
        format!(r#"{{"config":{},"layers":[{gzip},{gzip}]}}"#, layer("oci.image.config.v1+json")),
        format!(r#"{{"config":{gzip},"layers":[{}]}}"#, layer("oci.image.layer.v1.tar+zstd")),
        format!(r#"{{"rootfs":{{"type":"layers","diff_ids":["{digest}","{digest}"]}}}}"#),
    ])
}

pub fn image_name() -> Seeds {
    let digest = format!("sha256:{}", "0a".repeat(32));
    texts(&[
        "registry.example:5000/team/app:1.2",
        "https://harbor/v2/team/app/manifests/1.2",
        &format!("[::1]:5000/app:1@{digest}"),
        "linux/arm64/v8",
    ])
}

pub fn reply_head() -> Seeds {
    texts(&[
        "bytes 5-9/10",
        "bytes 0-0/*",
        "https://user:password@storage.example/a?X-Signature=b#c",
        "../../b/../c",
        "//storage.example:443/a",
        "http://[::1]:5000/",
        "ftp://user:password@files.example:2121//a%20b/../c",
        "hdfs://namenode/a?user.name=b",
        "file:///mnt/a",
        "Entering Passive Mode (10,0,0,1,25,46) (|||6446|)",
        "type=cdir; /a\r\nsize=5;type=file; b\r\n",
        "total 1\r\nlrwxrwxrwx 1 0 0 1 Dec 26 08:00 a -> b\r\n",
    ])
}

pub fn hosts_toml() -> Seeds {
    texts(&[
        "server = \"https://registry-1.docker.io\"\nca = \"/etc/ca.pem\"\n\
         [host.\"https://harbor.example/v2/hub\"]\ncapabilities = [\"pull\", \"resolve\"]\noverride_path = true\n\
         ca = [\"a.pem\"]\nclient = [[\"c.pem\", \"c.key\"], [\"d.pem\"]]\nskip_verify = true\ndial_timeout = \"3s\"\n\
         [host.\"https://harbor.example/v2/hub\".header]\nx-key = [\"secret\"]\n",
        "[host]\n\"a\" = {}\n[[host.b]]\n",
    ])
}

/// `fuse_in_header` and what follows it.
pub fn fuse() -> Seeds {
    let request = |opcode: u32, body: &[u8]| {
        let length = (40 + body.len()) as u32;
        let (words, long) = ([length, opcode].map(u32::to_ne_bytes), [1_u64, 2].map(u64::to_ne_bytes));
        [words.concat(), long.concat(), vec![0; 16], body.to_vec()].concat()
    };
    let words = |words: &[u32]| words.iter().flat_map(|word| word.to_ne_bytes()).collect::<Vec<_>>();
    vec![
        request(26, &words(&[7, 40, 131_072, 1 << 30, 128, 0, 0, 0])),
        request(1, b"name\0"),
        request(15, &words(&[0, 0, 4096, 0, 131_072, 0, 0, 0, 0, 0])),
        request(22, &[&words(&[64, 0])[..], b"security.capability\0"].concat()),
        request(42, &words(&[2, 0, 1, 0, 1, 0, 2, 0, 1, 0])),
        request(44, &words(&[0, 0, 0, 0, 4096, 0, 0, 0, 0, 0])),
    ]
}

pub fn scheduler() -> Seeds {
    use of_scheduler::peer_message::Message as Said;
    let digest = vec![7; 32];
    let layer = d7y_peer_client::layer_to_wire(&layer_ref(b"blob", b"tar", Compression::Gzip));
    let announce = of_scheduler::Announce {
        peer_id: "node".into(),
        address: "10.0.0.1:4000".into(),
        role: of_scheduler::Role::Seed.into(),
        ..Default::default()
    };
    let said = [
        Said::Announce(announce),
        Said::Open(of_scheduler::OpenTask { task: digest.clone() }),
        Said::Inventory(of_scheduler::Inventory { task: digest.clone(), state: 2 }),
        Said::PublishTrace(of_scheduler::PublishTrace { image: digest.clone(), body: vec![1, 2, 3] }),
    ];
    let said = said.map(|message| of_scheduler::PeerMessage { message: Some(message) }.encode_to_vec());
    let grant = of_scheduler::PullGrant {
        registry: "registry.example".into(),
        repository: "app".into(),
        authorization: "Bearer token".into(),
        lives_ms: 1000,
        ..Default::default()
    };
    let order = of_scheduler::PreheatRequest {
        job: "1".into(),
        image: digest,
        layers: vec![layer],
        peers: vec!["node".into()],
        grant: Some(grant),
        ..Default::default()
    };
    let orders = [[&[1], &order.encode_to_vec()[..]].concat()];
    said.iter().map(|message| [&[0], &message[..]].concat()).chain(orders).collect()
}

pub fn manager() -> Seeds {
    let peer =
        |name: &str, role: i32| of_manager::Peer { name: name.into(), role, address: "10.0.0.1:4000".into() };
    let peers = of_manager::Peers { peers: vec![peer("a", 1), peer("a", 2), peer("", 1)] };
    let job = r#"{"type":"preheat","bio":"b","clusters":["default"],"args":{"type":"image","scope":"all_peers","percentage":5,
        "url":"https://harbor/v2/team/app/manifests/1.2","platform":"linux/arm64","timeout":9,"username":"u","password":"p",
        "headers":{"Authorization":"Basic dTpw"}}}"#;
    let settings = r#"{"log.level":"info,d7y_store=debug","store.limit":"200GiB","store.scrub.interval":"1day","store.scrub.rate":null}"#;
    vec![
        [&[0], &peers.encode_to_vec()[..]].concat(),
        [&[1], job.as_bytes()].concat(),
        [&[2], settings.as_bytes()].concat(),
    ]
}

pub fn trace() -> Seeds {
    let run =
        |layer: u8, first_chunk, chunks| local::TraceRun { layer: vec![layer; 32], first_chunk, chunks };
    let runs = vec![run(7, 0, 2), run(8, 100, 70_000), run(9, 1, 1), run(7, u32::MAX, u32::MAX)];
    vec![local::RecordTrace { manifest_digest: vec![1; 32], runs, ..Default::default() }.encode_to_vec()]
}

pub fn proxy() -> Seeds {
    texts(&[
        "http://h:81/a.deb?sig=1&sv=2\nx-dragonfly-filter: a&b\nrange: bytes=1-5\nif-range: \"1\"\netag: \"1\"",
        "[::1]:443\netag: W/\"1\"\ncontent-length: 9\ncache-control: max-age=5, public\nage: 3\nvary: accept\nconnection: a",
        "https://h./%2e/\netag: a\ncontent-length: 9\ndate: Thu, 24 Dec 2026 10:00:00 GMT\nexpires: Fri, 31 Dec 9999 23:59:59 GMT",
    ])
}

pub fn s3() -> Seeds {
    texts(&[
        "/b/k?X-Amz-Credential=id/1/r/s3/aws4_request&X-Amz-Date=19700101T000000Z&X-Amz-Expires=9&X-Amz-SignedHeaders=a;b&X-Amz-Signature=00",
        "/b/%2e.k?AWSAccessKeyId=id&Expires=9&Signature=AA%3D%3D&x-amz-acl=private&versionId=1\nx-amz-copy-source: b/a+b?versionId=1",
        "/b/k\nauthorization: AWS4-HMAC-SHA256 Credential=id/1/r/s3/aws4_request, SignedHeaders=a, Signature=00\nx-amz-date: 19700101T000000Z\n\
         x-amz-content-sha256: STREAMING-AWS4-HMAC-SHA256-PAYLOAD\nx-amz-decoded-content-length: 1\n\n1;chunk-signature=00\r\na\r\n",
        "/b/k\nx-amz-content-sha256: STREAMING-UNSIGNED-PAYLOAD-TRAILER\nx-amz-trailer: x-amz-checksum-crc32\n\
         x-amz-decoded-content-length: 3\n\n1\r\na\r\n2\r\nbc\r\n0\r\nx-amz-checksum-crc32:AA==\r\n\r\n",
    ])
}

pub fn mirror() -> Seeds {
    let digest = "sha256:".to_owned() + &"7".repeat(64);
    let asked = |path: &str, range: &str| format!("{path}/blobs/{digest}\n{range}").into_bytes();
    vec![
        asked("/v2/library/nginx", "bytes=0-99"),
        asked("/v2/registry.example:5000/team/app", "bytes=-5"),
        asked("/v2/app", "bytes=7-"),
    ]
}

pub fn filter() -> Seeds {
    texts(&[
        r#"labels."containerd.io/snapshot.ref"==sha256:aa,parent!="a\"b""#,
        "name~=|^default/[0-9]+/|",
        "kind==committed,labels.a.b",
    ])
}

pub fn config() -> Seeds {
    texts(&[
        "name: test\nserver:\n  listen: 127.0.0.1:0 # any\nheartbeat: {interval: 5s}\nsettle: 2m\nlog: {level: debug}\n",
        "a: &x [1, 'b', null]\nb: *x\nc: |\n  text\n",
    ])
}

fn texts(texts: &[impl AsRef<[u8]>]) -> Seeds {
    texts.iter().map(|text| text.as_ref().to_vec()).collect()
}

#[derive(Default)]
struct Frames(Vec<(Chunk, Vec<u8>)>);

impl ChunkSink for Frames {
    fn chunk(&mut self, _: u32, chunk: &Chunk, frame: &[u8], _: &[u8]) -> std::io::Result<()> {
        self.0.push((*chunk, frame.to_vec()));
        Ok(())
    }
}

fn built() -> Vec<(d7y_image::LayerIndex, Frames)> {
    let build = |tar: &[u8]| {
        let mut frames = Frames::default();
        let spec = layer_ref(tar, tar, Compression::None);
        let index = build_layer(&spec, tar, &mut frames, &BuildOptions::default()).expect("a good layer");
        (index, frames)
    };
    archives().iter().map(|tar| build(tar)).collect()
}

fn archives() -> Seeds {
    let sparse = Item::file("GNUSparseFile.0/f", "abcde")
        .pax("GNU.sparse.name", "f")
        .pax("GNU.sparse.size", "20000")
        .pax("GNU.sparse.map", "3,2,10000,3");
    let many: Vec<_> = (0..200).map(|n| Item::file(format!("d/{n:03}"), vec![n as u8; n * 20])).collect();
    vec![archive(&[]), archive(&tree()), archive(&[sparse]), archive(&many), old_dialects()]
}

/// One of everything.
fn tree() -> Vec<Item> {
    vec![
        Item::dir("etc").mode(0o755).mtime("1700000000.5"),
        Item::file("etc/passwd", "root:x:0:0\n").owner(1000, 3_000_000),
        Item::symlink("etc/localtime", "../usr/share/zoneinfo/UTC"),
        Item::hardlink("etc/shadow", "etc/passwd"),
        Item::file("usr/bin/ping", vec![0x90; 9000]).xattr("security.capability", [1, 0, 0, 2]),
        Item::file(format!("deep/{}", "long/".repeat(40)), ""),
        Item::new(b'3', "dev/null").device(1, 3),
        Item::new(b'4', "dev/sda").device(8, 0),
        Item::new(b'6', "dev/log"),
        Item::file("var/.wh.gone", ""),
        Item::file("var/cache/.wh..wh..opq", ""),
        Item::file("zeros", vec![0; 70_000]),
    ]
}

/// GNU long names, and a sparse file as old tar wrote it.
fn old_dialects() -> Vec<u8> {
    let mut out = Vec::new();
    let name = [&b"n".repeat(150)[..], b"\0"].concat();
    let long = Item { data: name.clone(), ..Item::new(b'L', "././@LongLink") };
    push_raw(&mut out, &crate::fixture::header(&long, name.len(), 0), &name);
    push_raw(&mut out, &crate::fixture::header(&Item::new(b'0', "n"), 3, 0), b"abc");
    let mut sparse = crate::fixture::header(&Item::new(b'S', "f"), 5, 0);
    sparse[257..265].copy_from_slice(b"ustar  \0");
    sparse[386..434].copy_from_slice(b"00000000003\x0000000000002\x0000000000012\x0000000000003\0");
    sparse[483..495].copy_from_slice(b"00000000024\0");
    set_checksum(&mut sparse);
    push_raw(&mut out, &sparse, b"abcde");
    out.extend([0; 1024]);
    out
}
