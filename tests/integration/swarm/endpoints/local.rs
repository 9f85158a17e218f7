//! The local socket, asked what the snapshotter and `d7y` never ask.

use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use d7y_origin::testing::FakeRegistry;
use d7y_proto::local::request::Kind;
use d7y_proto::local::{
    Change, ChangeTask, EnsureRange, File, FileProgress, GetFile, Layer, ListTasks, OfferStarts, OpenImage,
    OpenLayer, PutDescriptor, PutLogin, ReadBlob, ReadFile, Reason, RecordTrace, Request, SetImageLayers,
    Task, response,
};

use super::scripted::{Message, Scripted};
use crate::layer::TestLayer;
use crate::rig::{Cluster, Peer};
use crate::{SOON, refused};

async fn ask(peer: &Peer, kind: Kind) -> Result<response::Kind, Reason> {
    let answer = peer.client.call(Request { kind: Some(kind) }, SOON).await;
    answer.map(|answer| answer.kind.unwrap()).map_err(|error| error.reason())
}

fn wanted(file: File) -> GetFile {
    GetFile { file: Some(file), deadline_ms: SOON.as_millis() as u32, ..GetFile::default() }
}

async fn get(peer: &Peer, file: File) -> FileProgress {
    match ask(peer, Kind::GetFile(wanted(file))).await {
        Ok(response::Kind::FileProgress(progress)) if progress.done => *progress,
        other => panic!("{other:?}"),
    }
}

async fn tasks(peer: &Peer) -> Vec<Task> {
    let (mut all, mut from) = (Vec::new(), 0);
    while let Ok(response::Kind::Tasks(page)) = ask(peer, Kind::ListTasks(ListTasks { from })).await {
        all.extend(page.tasks);
        if page.next == 0 {
            return all;
        }
        from = page.next;
    }
    panic!("no list of tasks");
}

fn origin() -> (Scripted, File) {
    let origin = Scripted::start(|request: &Message| request.file("ETag: \"1\"", b"0123456789"));
    let url = format!("http://{}/a", origin.address);
    (origin, File { url, ..File::default() })
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_malformed_is_refused_as_invalid() {
    let cluster = Cluster::new();
    let node = cluster.start_lazy("node", &[]).await;
    let (digest, short) = (vec![1; 32], vec![1; 31]);
    for kind in [
        Kind::OpenImage(OpenImage { manifest_digest: short.clone(), ..OpenImage::default() }),
        Kind::OpenImage(OpenImage {
            manifest_digest: digest.clone(),
            layers: vec![Layer::default()],
            ..OpenImage::default()
        }),
        Kind::OpenLayer(OpenLayer::default()),
        Kind::OpenLayer(OpenLayer { layer: Some(Layer::default()), ..OpenLayer::default() }),
        Kind::CheckAccess(d7y_proto::local::CheckAccess {
            layers: vec![Layer::default()],
            ..Default::default()
        }),
        Kind::ReadBlob(ReadBlob::default()),
        Kind::RecordTrace(RecordTrace { manifest_digest: short.clone(), ..RecordTrace::default() }),
        // Taken in part, the list would have the layers of images dropped.
        Kind::SetImageLayers(SetImageLayers { digests: vec![digest, short], layers: Vec::new() }),
        Kind::SetImageLayers(SetImageLayers { digests: Vec::new(), layers: vec![Layer::default()] }),
        Kind::ChangeLayers(d7y_proto::local::ChangeLayers { removed: vec![vec![1]], ..Default::default() }),
        Kind::OfferBlob(Default::default()),
        Kind::PutLogin(PutLogin::default()),
        Kind::PutDescriptor(PutDescriptor { name: "fuse".into() }),
        Kind::OfferStarts(OfferStarts {}),
    ] {
        assert_eq!(ask(&node, kind.clone()).await.err(), Some(Reason::Invalid), "{kind:?}");
    }
    assert_eq!(refused(node.client.call(Request { kind: None }, SOON).await).0, Reason::Invalid);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_lies_within_its_file_and_has_4_mib_at_most() {
    let ((_origin, file), cluster) = (origin(), Cluster::new());
    let node = cluster.start_lazy("node", &[]).await;
    let known = get(&node, file).await.file.unwrap();
    let mut large = known.clone();
    large.version.as_mut().unwrap().bytes = Some(8 << 20);
    for (file, offset, length, is_valid) in [
        (&known, 0, 10, true),
        (&known, 9, 1, true),
        (&known, 9, 2, false),
        (&known, 5, 0, false),
        (&known, u64::MAX, 2, false),
        (&large, 0, (4 << 20) + 1, false),
    ] {
        let read = ReadFile {
            waits_for_digest: false,
            wanted: Some(wanted(file.clone())),
            offset,
            length,
            waits_far_ahead: true,
            is_saved: false,
        };
        let refusal = ask(&node, Kind::ReadFile(read)).await.err();
        assert_eq!(refusal, (!is_valid).then_some(Reason::Invalid), "{length} at {offset}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn asking_for_what_is_here_fetches_nothing() {
    let ((origin, file), cluster) = (origin(), Cluster::new());
    let node = cluster.start_lazy("node", &[]).await;
    let known = get(&node, file).await.file.unwrap();
    origin.asked();
    for (tag, expected) in [("", None), ("another task", Some(Reason::NotFound))] {
        let only_here = GetFile { only_here: true, ..wanted(File { tag: tag.into(), ..known.clone() }) };
        assert_eq!((ask(&node, Kind::GetFile(only_here)).await.err(), &*origin.methods()), (expected, ""));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_of_a_task_is_fit_for_a_terminal() {
    let ((_origin, file), cluster) = (origin(), Cluster::new());
    let node = cluster.start_lazy("node", &[]).await;
    let titles =
        [("a\u{1b}[2J\u{9b}\r\nb".to_owned(), "a[2Jb".to_owned()), ("€".repeat(1000), "€".repeat(170))];
    for (number, (title, expected)) in titles.into_iter().enumerate() {
        get(&node, File { title, tag: number.to_string(), ..file.clone() }).await;
        let names: Vec<_> = tasks(&node).await.into_iter().map(|task| task.name).collect();
        assert!(names.contains(&expected), "{names:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_file_is_changed_and_only_in_a_way_that_is_known() {
    let ((_origin, file), registry, cluster) = (origin(), FakeRegistry::start().await, Cluster::new());
    let (layer, node) = (TestLayer::random(1, 1000), cluster.start_lazy("node", &[]).await);
    let reference = layer.push(&registry);
    node.assert_reads(&reference, &layer).await;
    get(&node, file).await;
    let before = tasks(&node).await;
    let id = |is_layer| before.iter().find(|task| task.is_layer == is_layer).unwrap().id.clone();
    for (id, change, expected) in [
        (id(true), Change::Remove as i32, Some(Reason::Invalid)),
        (id(true), Change::Pin as i32, Some(Reason::Invalid)),
        (id(false), 77, Some(Reason::Invalid)),
        ("../layers".into(), Change::Remove as i32, Some(Reason::NotFound)),
        (id(false), Change::Remove as i32, None),
        (id(false), Change::Pin as i32, Some(Reason::NotFound)),
    ] {
        assert_eq!(
            ask(&node, Kind::ChangeTask(ChangeTask { id: id.clone(), change })).await.err(),
            expected,
            "{change} of {id}"
        );
    }
    let left: Vec<_> = tasks(&node).await.into_iter().map(|task| (task.id, task.pinned)).collect();
    assert_eq!(left, [(id(true), false)]);

    let digest = reference.task().0.to_vec();
    let wrapping =
        EnsureRange { digest, offset: u64::MAX, length: 2, deadline_ms: 1000, ..EnsureRange::default() };
    assert_eq!(ask(&node, Kind::EnsureRange(wrapping)).await.err(), Some(Reason::Invalid));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_fd_store_takes_no_new_name_and_still_replaces_an_old_one() {
    let cluster = Cluster::new();
    let node = cluster.start_lazy("node", &[]).await;
    let put = async |name: &str, mark: u8| {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&[mark], 0).unwrap();
        node.client.put_descriptor(name, file.as_fd(), SOON).await.map_err(|error| error.reason())
    };
    let mark_of = async |name: &str| {
        let (file, mut mark) =
            (std::fs::File::from(node.client.take_descriptor(name, SOON).await.unwrap()?), [0]);
        file.read_exact_at(&mut mark, 0).unwrap();
        Some(mark[0])
    };
    // As many as `FileDescriptorStoreMax=` of the unit.
    for number in 0..8 {
        put(&format!("fuse-{number}"), number).await.unwrap();
    }
    assert_eq!([put("fuse-8", 8).await, put("fuse-0", 9).await], [Err(Reason::Invalid), Ok(())]);
    for (name, expected) in [("fuse-0", Some(9)), ("fuse-0", Some(9)), ("fuse-7", Some(7)), ("fuse-8", None)]
    {
        assert_eq!(mark_of(name).await, expected, "{name}");
    }
}
