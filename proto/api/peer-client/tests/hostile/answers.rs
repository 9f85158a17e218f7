//! The client, against a peer that says anything.

use std::os::fd::AsFd;
use std::time::Duration;

use d7y_peer_client::{ClientError, LocalClient};
use d7y_proto::local::{self, Reason, Request, Response, request, response::Kind};
use d7y_types::{Compression, Format, LayerRef, Sha256Digest};
use prost::Message;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::net::{UnixListener, UnixStream};

use super::{HAS_DESCRIPTOR, closed, frame, receive, send, soon};
use crate::{LONG, range, start};

struct Wire {
    directory: TempDir,
    listener: UnixListener,
    stream: UnixStream,
}

async fn connected() -> (LocalClient, Wire) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("peer.sock");
    let (listener, client) = (UnixListener::bind(&path).unwrap(), LocalClient::new(&path));
    let (stream, _) = soon(listener.accept()).await.unwrap();
    (client, Wire { directory, listener, stream })
}

impl Wire {
    async fn asked(&mut self) -> (u64, request::Kind) {
        let (id, request): (_, Request) = receive(&mut self.stream).await;
        (id, request.kind.unwrap())
    }

    /// Answers the next request, and returns it.
    async fn answer(&mut self, message: &[u8]) -> request::Kind {
        let (id, asked) = self.asked().await;
        send(&self.stream, &frame(id, 0, message), &[]).await;
        asked
    }

    async fn reconnect(&mut self) {
        self.stream.shutdown().await.unwrap();
        self.stream = soon(self.listener.accept()).await.unwrap().0;
    }
}

fn message(kind: Kind) -> Vec<u8> {
    Response { kind: Some(kind) }.encode_to_vec()
}

fn present(bytes: &[u8]) -> Vec<u8> {
    message(Kind::RangePresent(local::RangePresent { uncached: bytes.to_vec(), ..Default::default() }))
}

fn layer() -> LayerRef {
    LayerRef {
        registry: "registry.example".into(),
        repository: "app".into(),
        digest: Sha256Digest([1; 32]),
        diff_id: Sha256Digest([2; 32]),
        size: 3,
        compression: Compression::Gzip,
        format: Format::Tar,
    }
}

/// One call of each way in which an answer is taken apart.
async fn all_calls(client: &LocalClient) -> [Option<ClientError>; CALLS] {
    [
        client.status(LONG).await.err(),
        client.open_image(Default::default(), LONG).await.err(),
        client.open_layer(&layer(), LONG).await.err(),
        range(client, 0, 1).await.err(),
        client.pin_layers([], LONG).await.err(),
        client.read_blob(&layer(), LONG).await.err(),
        client.put_descriptor("fuse", std::io::stderr().as_fd(), LONG).await.err(),
        client.take_descriptor("fuse", LONG).await.err(),
        client.get_file(Default::default(), LONG, LONG).await.err(),
        client.read_file(Default::default(), LONG).await.err(),
        client.tasks(LONG).await.err(),
    ]
}

const CALLS: usize = 11;

async fn errors_after(answer: &[u8]) -> [Option<ClientError>; CALLS] {
    let (client, mut wire) = connected().await;
    let peer = async {
        for _ in 0..CALLS {
            wire.answer(answer).await;
        }
    };
    tokio::join!(all_calls(&client), peer).0
}

#[tokio::test]
async fn an_answer_of_no_known_kind_is_malformed_and_the_connection_goes_on() {
    // Nothing, no protobuf, and a field of a later version.
    for answer in [&[][..], &[0xff; 3], &[0xfa, 0x7f, 0]] {
        for (call, error) in errors_after(answer).await.into_iter().enumerate() {
            assert!(matches!(error, Some(ClientError::Malformed)), "{answer:?} to call {call}: {error:?}");
        }
    }
}

#[tokio::test]
async fn a_refusal_reaches_every_caller_also_with_a_reason_of_a_later_version() {
    for (reason, expected) in
        [(Reason::Unauthorized.into(), Reason::Unauthorized), (9999, Reason::Unspecified)]
    {
        let refusal = message(Kind::Failure(local::Failure { reason, message: "log in".into() }));
        for (call, error) in errors_after(&refusal).await.into_iter().enumerate() {
            let Some(ClientError::Refused { reason, message }) = error else {
                panic!("call {call}: {error:?}")
            };
            assert_eq!((reason, message.as_str()), (expected, "log in"));
        }
    }
}

#[tokio::test]
async fn a_file_comes_with_its_descriptor_when_it_is_done_and_earlier_only_on_request() {
    let (client, mut wire) = connected().await;
    for (ahead, done, descriptors, is_taken) in [
        (false, false, 0, true),
        (false, true, 1, true),
        (true, false, 1, true),
        (false, false, 1, false),
        (false, true, 0, false),
        (true, true, 0, false),
    ] {
        let progress =
            message(Kind::FileProgress(Box::new(local::FileProgress { done, ..Default::default() })));
        let peer = async {
            let answer = frame(wire.asked().await.0, HAS_DESCRIPTOR * descriptors as u32, &progress);
            send(&wire.stream, &answer, &[std::io::stderr().as_fd()][..descriptors]).await;
        };
        let (got, ()) =
            tokio::join!(client.get_file(local::GetFile { ahead, ..Default::default() }, LONG, LONG), peer);
        let got = got.ok().map(|(progress, file)| (progress.done, usize::from(file.is_some())));
        assert_eq!(got, is_taken.then_some((done, descriptors)), "ahead: {ahead}");
    }
}

/// A small file that is moved to a newer segment meanwhile is on two pages.
#[tokio::test]
async fn tasks_are_listed_page_by_page_and_once_each() {
    let (client, mut wire) = connected().await;
    let peer = async {
        for (from, ids, next) in [(0, &["a", "b"][..], 9), (9, &[], 4), (4, &["b", "c"], 0)] {
            let tasks = ids.iter().map(|id| local::Task { id: (*id).into(), ..Default::default() }).collect();
            let asked =
                wire.answer(&message(Kind::Tasks(local::Tasks { tasks, next, downloads: Vec::new() }))).await;
            assert_eq!(asked, request::Kind::ListTasks(local::ListTasks { from }));
        }
    };
    let (tasks, ()) = tokio::join!(client.tasks(LONG), peer);
    assert_eq!(tasks.unwrap().into_iter().map(|task| task.id).collect::<Vec<_>>(), ["a", "b", "c"]);
}

#[tokio::test]
async fn the_peer_is_told_the_deadlines_and_one_too_long_for_the_wire_does_not_wrap() {
    let (client, mut wire) = connected().await;
    let (layer, second) = (layer(), Duration::from_secs(1));
    for (deadline, supply, expected) in [
        (LONG, 2 * LONG, (20_000, 40_000)),
        (LONG, second, (20_000, 20_000)),
        (second, Duration::from_millis((1 << 32) + 5), (1000, u32::MAX)),
    ] {
        let (_, asked) = tokio::join!(client.open_if_supplied(&layer, deadline, supply), wire.answer(&[]));
        let request::Kind::OpenLayer(open) = asked else { panic!("{asked:?}") };
        assert_eq!((open.deadline_ms, open.supply_deadline_ms), expected);
    }
}

#[tokio::test]
async fn an_answer_to_no_call_is_dropped_with_its_descriptor() {
    let (client, mut wire) = connected().await;
    let (mut ours, theirs) = UnixStream::pair().unwrap();
    let peer = async {
        let (id, _) = wire.asked().await;
        send(&wire.stream, &frame(id + 1, HAS_DESCRIPTOR, &present(b"stray")), &[theirs.as_fd()]).await;
        send(&wire.stream, &[frame(id, 0, &present(b"own")), frame(id, 0, &present(b"again"))].concat(), &[])
            .await;
    };
    assert_eq!(tokio::join!(range(&client, 0, 3), peer).0.unwrap(), b"own");
    drop(theirs);
    closed(&mut ours).await;
}

#[tokio::test]
async fn half_an_answer_is_forgotten_with_its_connection() {
    let (client, mut wire) = connected().await;
    let peer = async {
        let first = wire.asked().await;
        let answer = frame(first.0, 0, &present(b"half"));
        for bytes in [5, 12, answer.len() - 1] {
            send(&wire.stream, &answer[..bytes], &[]).await;
            wire.reconnect().await;
            assert_eq!(wire.asked().await, first);
        }
        send(&wire.stream, &frame(first.0, 0, &present(b"whole")), &[]).await;
    };
    assert_eq!(tokio::join!(range(&client, 0, 5), peer).0.unwrap(), b"whole");
}

/// An old list of pins would replace a newer one.
#[tokio::test]
async fn a_call_that_has_given_up_is_not_sent_to_the_successor() {
    let (client, mut wire) = connected().await;
    tokio::select! {
        ended = client.pin_layers([], LONG) => panic!("{ended:?}"),
        _ = wire.asked() => {}
    }
    wire.reconnect().await;
    let (_, asked) = tokio::join!(client.status(LONG), wire.answer(&[]));
    assert_eq!(asked, request::Kind::GetStatus(local::GetStatus::default()));
}

#[tokio::test]
async fn a_descriptor_is_sent_to_the_successor_too() {
    let (client, mut wire) = connected().await;
    let file = tempfile::tempfile().unwrap();
    let peer = async {
        wire.asked().await;
        let successor = start(wire.directory.path());
        wire.stream.shutdown().await.unwrap();
        successor
    };
    let (parked, successor) = tokio::join!(client.put_descriptor("fuse", file.as_fd(), LONG), peer);
    parked.unwrap();
    let inode = rustix::fs::fstat(&successor.peer.parked.lock()["fuse"]).unwrap().st_ino;
    assert_eq!(inode, rustix::fs::fstat(&file).unwrap().st_ino);
}

#[tokio::test]
async fn the_connection_ends_with_the_last_handle() {
    let (client, mut wire) = connected().await;
    let last = client.clone();
    drop(client);
    let answer = present(b"still");
    assert_eq!(tokio::join!(range(&last, 0, 5), wire.answer(&answer)).0.unwrap(), b"still");
    drop(last);
    closed(&mut wire.stream).await;
}
