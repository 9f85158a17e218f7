//! Files: what an HTTP origin has, through the same swarm.

use std::io::Read;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use d7y_chassis::HumanDuration;
use d7y_chassis::config::ByteSize;
use d7y_origin::RegistryConfig;
use d7y_origin::testing::{Access, Ending, FakeRegistry, Turn};
use d7y_peer::{Config, Role};
use d7y_peer_client::ClientError;
use d7y_proto::local::{Change, File, FileProgress, GetFile, Header, ReadFile, Reason};
use d7y_transfer::{Open, Opened};
use d7y_types::LayerRef;
use futures_util::future::join_all;
use sha2::{Digest, Sha256};

use crate::daemon::Scheduler;
use crate::rig::{Cluster, FROM_ORIGIN, Peer, assert_passed_on};
use crate::scheduled::join_with;
use crate::{SOON, blob_requests, refused};

const WAIT: Duration = Duration::from_millis(200);

/// Bytes that repeat nowhere near.
pub fn content(bytes: usize) -> Vec<u8> {
    let mut state = bytes as u64 | 1;
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    let mut out: Vec<u8> =
        std::iter::repeat_with(next).take(bytes.div_ceil(8)).flat_map(u64::to_le_bytes).collect();
    out.truncate(bytes);
    out
}

fn url(file: &LayerRef) -> String {
    format!("http://{}/v2/{}/blobs/{}", file.registry, file.repository, file.digest)
}

pub fn wanted(file: &LayerRef) -> GetFile {
    let file = File { url: url(file), ..File::default() };
    GetFile { file: Some(file), ..GetFile::default() }
}

/// The origin of these tests is on this machine: what other peers name there a peer reads only when its configuration does, too.
pub fn with_origin(role: Role) -> impl FnOnce(&mut Config) {
    move |config| {
        config.role = role;
        config.origin.registries = vec![RegistryConfig::new("127.0.0.1")];
    }
}

impl Peer {
    pub async fn file(&self, wanted: &GetFile) -> Result<Vec<u8>, ClientError> {
        self.get_with_progress(wanted).await.map(|(bytes, _)| bytes)
    }

    async fn get_with_progress(&self, wanted: &GetFile) -> Result<(Vec<u8>, FileProgress), ClientError> {
        let (mut wanted, deadline) = (wanted.clone(), Instant::now() + SOON);
        let mut reports = self.client.file_reports();
        loop {
            let (progress, whole) = reports.next(wanted.clone(), WAIT, SOON).await?;
            if let Some(whole) = whole {
                let mut bytes = Vec::new();
                whole.take(progress.bytes_total).read_to_end(&mut bytes).unwrap();
                return Ok((bytes, progress));
            }
            assert!(Instant::now() < deadline, "{progress:?}");
            wanted.file = progress.file;
        }
    }

    /// Waits until so much of a file is here.
    pub async fn get_part(&self, wanted: &GetFile, bytes: u64) -> GetFile {
        let (mut wanted, deadline) = (wanted.clone(), Instant::now() + SOON);
        loop {
            let (progress, whole) = self.client.get_file(wanted.clone(), WAIT / 4, SOON).await.unwrap();
            assert!(whole.is_none() && Instant::now() < deadline, "{progress:?}");
            wanted.file = progress.file;
            if progress.bytes_done >= bytes {
                return wanted;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_cost_the_origin_one_copy_of_a_file() {
    let origin = FakeRegistry::start().await;
    for bytes in [0, 1, 4096, 70_001, 20 << 20] {
        let content = content(bytes);
        let file = origin.add_blob("files", content.clone());
        let cluster = Cluster::new();
        let seed = cluster.start_with("seed", &[], with_origin(Role::Seed)).await;
        let one = cluster.start("one", Role::Node, &[&seed]).await;
        let two = cluster.start("two", Role::Node, &[&seed]).await;
        let wanted = wanted(&file);
        let (one_has, two_has) = tokio::join!(one.get_with_progress(&wanted), two.file(&wanted));
        let (one_has, progress) = one_has.unwrap();
        assert!(one_has == content && two_has.unwrap() == content, "{bytes} bytes");
        assert_eq!(progress.digest, Sha256::digest(&content)[..]);
        let [seed_read, one_read, two_read] =
            [seed.metric(FROM_ORIGIN).await, one.metric(FROM_ORIGIN).await, two.metric(FROM_ORIGIN).await];
        assert_eq!((seed_read, one_read, two_read), (bytes as f64, 0.0, 0.0));
    }
}

/// While it is still being read, each node has it from the one that came before it.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_file_is_passed_on_from_node_to_node() {
    const BYTES: usize = 16 << 20;
    let (cluster, origin, content, file) = Cluster::new().with_file(BYTES).await;
    let seed = cluster.start_with("seed", &[], with_origin(Role::Seed)).await;
    let mut nodes = Vec::new();
    for name in ["one", "two", "three", "four"] {
        nodes.push(cluster.start(name, Role::Node, &[&seed]).await);
    }
    let rest = origin.withhold(BYTES / 2..BYTES);
    let wanted = wanted(&file);
    join_all(nodes.iter().map(|node| node.get_part(&wanted, BYTES as u64 / 3))).await;
    assert_passed_on(&nodes).await;
    drop(rest);
    for has in join_all(nodes.iter().map(|node| node.file(&wanted))).await {
        assert!(has.unwrap() == content);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_line_branches_at_a_node_and_not_at_the_seed() {
    const BYTES: usize = 8 << 20;
    let (cluster, origin, content, file) = Cluster::new().with_file(BYTES).await;
    let seed = cluster.start_with("seed", &[], with_origin(Role::Seed)).await;
    let (rest, wanted, mut nodes) = (origin.withhold(BYTES / 2..BYTES), wanted(&file), Vec::new());
    let shared = seed.get_part(&wanted, 1).await.file.unwrap();
    // The third line begins behind the first node, whose address sorts before those that fill the first two lines.
    for (name, others) in [("fork", 0), ("one", 58), ("two", 0)] {
        let node = cluster.start(name, Role::Node, &[&seed]).await;
        node.get_part(&wanted, BYTES as u64 / 4).await;
        nodes.push(node);
        for port in 1..=others {
            let relay = Some(format!("127.0.0.9:{port}"));
            let open = Open { relay, ..Open::new(d7y_proto::file_from_wire(shared.clone()).unwrap()) };
            let mut stream = seed.opening("other", &open).await;
            while !matches!(stream.next(SOON).await.unwrap(), Opened::Elsewhere(_) | Opened::Staged { .. }) {}
        }
    }
    nodes[2].assert_metric("d7y_peer_received_bytes_total{source=\"seed\"}", 0.0).await;
    drop(rest);
    assert!(nodes[2].file(&wanted).await.unwrap() == content);
}

/// The second reader goes on where the first one's signed pieces end.
#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_dies_midway_costs_the_origin_little_more_than_one_copy() {
    const BYTES: usize = 12 << 20;
    let (cluster, origin, content, file) = Cluster::with_quick_fallback().with_file(BYTES).await;
    // The seed is not further ahead on a busy machine.
    let rest = origin.withhold(BYTES / 3 + (512 << 10)..BYTES);
    let seed = cluster.start_with("seed", &[], with_origin(Role::Seed)).await;
    let node = cluster.start("node", Role::Node, &[&seed]).await;
    let wanted = node.get_part(&wanted(&file), BYTES as u64 / 3).await;
    let of_seed = seed.metric(FROM_ORIGIN).await;
    seed.crash().await;
    drop(rest);
    assert!(node.file(&wanted).await.unwrap() == content);
    let ratio = (of_seed + node.metric(FROM_ORIGIN).await) / BYTES as f64;
    assert!((1.0..=1.05).contains(&ratio), "{ratio:.2} copies");
}

/// One of them reads on, and the other one takes its word.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_whose_seed_dies_midway_read_the_rest_once() {
    const BYTES: usize = 12 << 20;
    let (cluster, origin, content, file) = Cluster::new().with_file(BYTES).await;
    let rest = origin.withhold(BYTES / 3 + (512 << 10)..BYTES);
    let scheduler = Scheduler::start().await;
    let seed = join_with(&cluster, scheduler.address, "seed", with_origin(Role::Seed)).await;
    let one = join_with(&cluster, scheduler.address, "one", |_| {}).await;
    let two = join_with(&cluster, scheduler.address, "two", |_| {}).await;
    let wanted = one.get_part(&wanted(&file), BYTES as u64 / 3).await;
    two.get_part(&wanted, BYTES as u64 / 3).await;
    let of_seed = seed.metric(FROM_ORIGIN).await;
    seed.crash().await;
    drop(rest);
    let (one_has, two_has) = tokio::join!(one.file(&wanted), two.file(&wanted));
    assert!(one_has.unwrap() == content && two_has.unwrap() == content);
    let bytes = of_seed + one.metric(FROM_ORIGIN).await + two.metric(FROM_ORIGIN).await;
    let ratio = bytes / BYTES as f64;
    assert!((1.0..=1.05).contains(&ratio), "{ratio:.2} copies");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_is_killed_goes_on_where_it_stood() {
    const BYTES: usize = 12 << 20;
    let (cluster, origin, content, file) = Cluster::new().with_file(BYTES).await;
    let rest = origin.withhold(BYTES / 2..BYTES);
    let node = cluster.start("node", Role::Node, &[]).await;
    // All that the origin sends: a thread that still waited for a write would outlive the crash of this runtime, and keep the store locked.
    let wanted = node.get_part(&wanted(&file), BYTES as u64 / 2).await;
    node.crash().await;
    drop(rest);
    let node = cluster.start("node", Role::Node, &[]).await;
    assert!(node.file(&wanted).await.unwrap() == content);
    let again = node.metric(FROM_ORIGIN).await / BYTES as f64;
    assert!(again < 0.75, "{again:.2} copies after the restart");
    assert_eq!(blob_requests(&origin), 3, "one question, and two reads");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_changes_midway_is_refused_and_then_had_anew() {
    let origin = FakeRegistry::start().await;
    let (old, new) = (content(9 << 20), content((9 << 20) + 8));
    let file = origin.add_blob("files", old);
    origin.then([Turn::Stall(3 << 20)]);
    let cluster = Cluster::new();
    let node = cluster
        .start_with("node", &[], |config| config.origin.timeouts.idle = Some(Duration::from_secs(2).into()))
        .await;
    let began = node.client.get_file(wanted(&file), Duration::ZERO, SOON).await.unwrap().0;
    origin.change_blob(&file, new.clone());
    let (reason, message) = refused(
        node.file(&GetFile { file: began.file, ..GetFile::default() }).await.map(|bytes| bytes.len()),
    );
    assert_eq!(reason, Reason::Misnamed, "{message}");
    assert!(node.file(&wanted(&file)).await.unwrap() == new);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_digest_is_held_against_the_bytes() {
    let (cluster, _origin, content, file) = Cluster::new().with_file(200_000).await;
    let node = cluster.start("node", Role::Node, &[]).await;
    let with = |digest: Vec<u8>| {
        let file = File { url: url(&file), digest, ..File::default() };
        GetFile { file: Some(file), ..GetFile::default() }
    };
    let (reason, message) = refused(node.file(&with(vec![7; 32])).await.map(|bytes| bytes.len()));
    assert_eq!(reason, Reason::Misnamed, "{message}");
    assert!(node.file(&with(file.digest.0.to_vec())).await.unwrap() == content);
    assert!(node.file(&with(file.digest.0.to_vec())).await.unwrap() == content, "from the disk");
}

#[tokio::test(flavor = "multi_thread")]
async fn odd_origins_are_read_as_curl_would() {
    let content = content(18 << 20);
    let odd = [
        ("gives no parts", vec![Turn::IgnoreRange(usize::MAX); 9]),
        ("breaks off", vec![Turn::Cut(1 << 20), Turn::Cut(100_000), Turn::status(503)]),
        ("claims an encoding", vec![Turn::Encoded; 5]),
    ];
    for (what, turns) in odd {
        let origin = FakeRegistry::start().await;
        let file = origin.add_blob("files", content.clone());
        origin.then(turns);
        let cluster = Cluster::new();
        let node = cluster.start("node", Role::Node, &[]).await;
        assert!(node.file(&wanted(&file)).await.unwrap() == content, "{what}");
    }
}

/// Who may read is for the origin to say, each time; and what opens the file goes to nobody else.
#[tokio::test(flavor = "multi_thread")]
async fn a_private_file_is_given_to_who_may_read_it() {
    let origin = FakeRegistry::start_with(Access::Basic("me", "secret"), Ending::Orderly).await;
    let content = content(100_000);
    let file = origin.add_blob("files", content.clone());
    let cluster = Cluster::new();
    let seed = cluster.start_with("seed", &[], with_origin(Role::Seed)).await;
    let node = cluster.start("node", Role::Node, &[&seed]).await;
    let (reason, message) = refused(node.file(&wanted(&file)).await.map(|bytes| bytes.len()));
    assert_eq!(reason, Reason::Unauthorized, "{message}");
    let header = Header { name: "Authorization".into(), value: "Basic bWU6c2VjcmV0".into() };
    let with_header = GetFile { headers: vec![header], ..wanted(&file) };
    assert!(node.file(&with_header).await.unwrap() == content);
    assert_eq!(seed.metric(FROM_ORIGIN).await, 0.0, "the seed cannot read it");
    assert!(node.file(&wanted(&file)).await.is_err(), "whoever else asks on this node cannot either");
}

#[tokio::test(flavor = "multi_thread")]
async fn outage_gives_a_cached_file_only_for_its_digest_or_with_the_setting() {
    let origin = FakeRegistry::start().await;
    let contents = [content(100_000), content(100)];
    let urls = contents.clone().map(|content| origin.add_blob("files", content));
    let by_digest = |number: usize| {
        let mut wanted = wanted(&urls[number]);
        wanted.file.as_mut().unwrap().digest = Sha256::digest(&contents[number]).to_vec();
        wanted
    };
    let cluster = Cluster::new();
    let quick = |config: &mut Config| config.origin.retry.attempts = 1.try_into().unwrap();
    let node = cluster.start_with("node", &[], quick).await;
    for (number, content) in contents.iter().enumerate() {
        assert!(node.file(&wanted(&urls[number])).await.unwrap() == *content);
        assert!(node.file(&by_digest(number)).await.unwrap() == *content);
    }
    node.crash().await;
    drop(origin);
    crate::rig::until("the origin is gone", async || {
        tokio::net::TcpStream::connect(&*urls[0].registry).await.is_err()
    })
    .await;
    let node = cluster.start_with("node", &[], quick).await;
    for (number, content) in contents.iter().enumerate() {
        let refusal = node.file(&wanted(&urls[number])).await.map(drop).unwrap_err().to_string();
        assert!(refusal.contains("fetch.serveOutdatedFiles"), "{refusal}");
        let (bytes, progress) = node.get_with_progress(&by_digest(number)).await.unwrap();
        assert!(bytes == *content && !progress.stale);
    }
    node.crash().await;
    let outdated = |config: &mut Config| {
        quick(config);
        config.fetch.serve_outdated_files = true;
    };
    let node = cluster.start_with("node", &[], outdated).await;
    for (url, content) in urls.iter().zip(&contents) {
        let (bytes, progress) = node.get_with_progress(&wanted(url)).await.unwrap();
        assert!(bytes == *content && progress.stale);
    }
}

/// From the origin, and from another peer.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_comes_no_faster_than_it_may() {
    let (cluster, _origin, content, file) = Cluster::new().with_file(6 << 20).await;
    let first = cluster.start("first", Role::Node, &[]).await;
    let second = cluster.start("second", Role::Node, &[&first]).await;
    let slowly = GetFile { rate: 4 << 20, ..wanted(&file) };
    for peer in [&first, &second] {
        let began = Instant::now();
        assert!(peer.file(&slowly).await.unwrap() == content);
        assert!(began.elapsed() > Duration::from_secs(1), "{:?}", began.elapsed());
    }
}

/// Two files at once: a rate is that of the host.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2025_59348_each_rate_of_a_host_holds_all_its_files_back() {
    let with = async |rate: fn(&mut Config) -> &mut ByteSize, is_seeded: bool| {
        let (origin, cluster) = (FakeRegistry::start().await, Cluster::new());
        let files = [1 << 20, (1 << 20) + 8].map(|bytes| wanted(&origin.add_blob("files", content(bytes))));
        let limited = |role| {
            move |config: &mut Config| {
                with_origin(role)(config);
                config.fetch.origin_fallback_after = HumanDuration::from_secs(60);
                *rate(config) = ByteSize::mib(1);
            }
        };
        let seed = cluster.start_with("seed", &[], limited(Role::Seed)).await;
        let node = cluster.start_with("node", &[&seed], limited(Role::Node)).await;
        join_all(files.iter().filter(|_| is_seeded).map(|file| seed.file(file))).await;
        let began = Instant::now();
        assert!(join_all(files.iter().map(|file| node.file(file))).await.iter().all(Result::is_ok));
        assert!(began.elapsed() >= Duration::from_secs(2), "{:?}", began.elapsed());
    };
    tokio::join!(
        with(|config| &mut config.rates.back_to_source, false),
        with(|config| &mut config.rates.upload, false),
        with(|config| &mut config.rates.download, false),
        with(|config| &mut config.rates.download, true),
    );
}

/// At rest, after a restart, they are announced to nobody, and found by whoever opens them.
#[tokio::test(flavor = "multi_thread")]
async fn small_files_are_served_from_segments_and_never_damaged() {
    let origin = FakeRegistry::start().await;
    let contents = [content(1024), vec![0; 5000], content(65_536)];
    let blobs = contents.each_ref().map(|content| origin.add_blob("files", content.clone()));
    let get_all = async |peer: &Peer| {
        for (blob, content) in blobs.iter().zip(&contents) {
            let (_, device) = peer.client.get_file(wanted(blob), SOON, SOON).await.unwrap();
            let mut bytes = Vec::new();
            device.unwrap().read_to_end(&mut bytes).unwrap();
            let (own, padding) = bytes.split_at(content.len());
            assert!(own == content && padding.iter().all(|byte| *byte == 0), "and no other task's bytes");
        }
    };
    let cluster = Cluster::new();
    let seed = cluster.start_with("seed", &[], with_origin(Role::Seed)).await;
    get_all(&seed).await;
    let segment = std::fs::read_dir(seed.store.join("segments")).unwrap().next().unwrap().unwrap().path();
    seed.crash().await;
    let mut bytes = std::fs::read(&segment).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(segment, bytes).unwrap();

    let seed = cluster.start_with("seed", &[], with_origin(Role::Seed)).await;
    let node = cluster.start_with("node", &[&seed], |_| {}).await;
    let as_a_mount = ReadFile { wanted: Some(wanted(&blobs[0])), length: 1024, ..ReadFile::default() };
    let (device, mut read) = (node.client.read_file(as_a_mount, SOON).await.unwrap().1.unwrap(), [0; 1024]);
    device.read_exact_at(&mut read, 0).unwrap();
    assert!(read == contents[0][..] && device.metadata().unwrap().len() == 4096);
    get_all(&node).await;
    assert_eq!((seed.metric(FROM_ORIGIN).await, node.metric(FROM_ORIGIN).await), (65_536.0, 0.0));
    assert_eq!(std::fs::read_dir(node.store.join("layers")).unwrap().count(), 0);

    let listed = async |peer: &Peer| {
        let mut tasks = peer.client.tasks(SOON).await.unwrap();
        tasks.sort_by_key(|task| task.bytes);
        tasks
    };
    assert_eq!(listed(&node).await.len(), 3);
    node.crash().await;
    let node = cluster.start("node", Role::Node, &[]).await;
    let tasks = listed(&node).await;
    node.client.change_task(&tasks[0], Change::Pin, SOON).await.unwrap();
    node.client.change_task(&tasks[1], Change::Remove, SOON).await.unwrap();
    node.crash().await;
    let node = cluster.start("node", Role::Node, &[]).await;
    let left: Vec<_> = listed(&node).await.iter().map(|task| (task.bytes, task.pinned)).collect();
    assert_eq!(left, [(1024, true), (65_536, false)]);
    get_all(&node).await;
    node.assert_metric(FROM_ORIGIN, 5000.0).await;
}
