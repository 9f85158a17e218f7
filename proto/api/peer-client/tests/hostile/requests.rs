//! The server, against a client that sends anything.

use std::fs::{self, Permissions};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::Ordering;

use d7y_peer_client::LocalClient;
use d7y_proto::local::{self, Request, Response, request::Kind};
use prost::Message;
use rustix::fs::fstat;
use rustix::process::Uid;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

use super::{HAS_DESCRIPTOR, closed, frame, receive, send, soon};
use crate::{HELD, Running, range, start};

fn put(name: &str) -> Vec<u8> {
    Request { kind: Some(Kind::PutDescriptor(local::PutDescriptor { name: name.into() })) }.encode_to_vec()
}

fn held() -> Vec<u8> {
    let range = local::EnsureRange { offset: HELD, ..Default::default() };
    Request { kind: Some(Kind::EnsureRange(range)) }.encode_to_vec()
}

fn calls(running: &Running) -> usize {
    running.peer.calls.load(Ordering::SeqCst)
}

async fn called(running: &Running, times: usize) {
    while calls(running) < times {
        soon(running.peer.arrived.notified()).await;
    }
}

#[tokio::test]
async fn each_frame_gets_its_own_descriptor_wherever_the_stream_is_cut() {
    let directory = tempfile::tempdir().unwrap();
    let running = start(directory.path());
    let mut stream = UnixStream::connect(&running.path).await.unwrap();
    let [first, second] = ["a", "b"].map(|name| frame(1, HAS_DESCRIPTOR, &put(name)));
    let rest = |cut: usize| [&first[cut..], &frame(2, 0, &put("none"))].concat();
    for cut in 1..=first.len() {
        let files = [(); 2].map(|()| tempfile::tempfile().unwrap());
        // The kernel ends a read behind a message with descriptors.
        send(&stream, &first[..cut], &[files[0].as_fd()]).await;
        send(&stream, &rest(cut), &[]).await;
        send(&stream, &second, &[files[1].as_fd()]).await;
        for _ in 0..3 {
            receive::<Response>(&mut stream).await;
        }
        let parked = running.peer.parked.lock();
        let found = ["a", "b"].map(|name| fstat(&parked[name]).unwrap().st_ino);
        assert_eq!((found, parked.len()), (files.map(|file| fstat(file).unwrap().st_ino), 2), "cut at {cut}");
    }
}

#[tokio::test]
async fn a_flood_of_descriptors_ends_its_connection_and_none_stays_open() {
    let directory = tempfile::tempdir().unwrap();
    let running = start(directory.path());
    let request = frame(1, HAS_DESCRIPTOR, &put("flood"));
    for (messages, each) in [(1, 64), (9, 1), (3, 3)] {
        let mut stream = UnixStream::connect(&running.path).await.unwrap();
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        for byte in request.chunks(1).take(messages) {
            send(&stream, byte, &vec![theirs.as_fd(); each]).await;
        }
        drop(theirs);
        closed(&mut stream).await;
        closed(&mut ours).await;
    }
    assert_eq!(range(&LocalClient::new(&running.path), 1, 1).await.unwrap(), [1]);
}

#[tokio::test]
async fn a_request_that_is_cut_short_reaches_no_handler() {
    let directory = tempfile::tempdir().unwrap();
    let running = start(directory.path());
    let request = frame(1, 0, &held());
    for cut in 1..request.len() {
        let mut stream = UnixStream::connect(&running.path).await.unwrap();
        send(&stream, &request[..cut], &[]).await;
        stream.shutdown().await.unwrap();
        closed(&mut stream).await;
    }
    assert_eq!(calls(&running), 0);
}

#[tokio::test]
async fn the_work_for_a_client_that_has_left_is_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let running = start(directory.path());
    let stream = UnixStream::connect(&running.path).await.unwrap();
    // The handler has the descriptor for as long as it lives.
    let (mut ours, theirs) = UnixStream::pair().unwrap();
    send(&stream, &frame(1, HAS_DESCRIPTOR, &held()), &[theirs.as_fd()]).await;
    called(&running, 1).await;
    drop((theirs, stream));
    closed(&mut ours).await;
}

#[tokio::test]
async fn one_connection_has_only_so_many_requests_handled_and_holds_up_no_other() {
    const MOST: usize = 1024;
    let directory = tempfile::tempdir().unwrap();
    let running = start(directory.path());
    let mut stream = UnixStream::connect(&running.path).await.unwrap();
    let requests: Vec<u8> = (0..MOST as u64 + 10).flat_map(|id| frame(id, 0, &held())).collect();
    stream.write_all(&requests).await.unwrap();
    called(&running, MOST).await;
    assert_eq!(range(&LocalClient::new(&running.path), 1, 1).await.unwrap(), [1]);
    assert_eq!(calls(&running), MOST + 1);
    running.peer.release.notify_one();
    receive::<Response>(&mut stream).await;
    called(&running, MOST + 2).await;
}

#[tokio::test]
async fn another_user_is_not_answered_though_the_socket_lets_him_in() {
    let directory = tempfile::tempdir().unwrap();
    let running = start(directory.path());
    for path in [directory.path(), &running.path] {
        fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
    }
    // To the kernel each thread has a user of its own.
    let path = running.path.clone();
    let connect = std::thread::spawn(move || {
        rustix::process::geteuid().is_root().then_some(())?;
        rustix::thread::set_thread_uid(Uid::from_raw(65_534)).ok()?;
        std::os::unix::net::UnixStream::connect(path).ok()
    });
    let Some(stream) = connect.join().unwrap() else { return d7y_skip::test("a second user") };
    rustix::io::write(&stream, &frame(1, 0, &put("fuse"))).unwrap();
    stream.set_nonblocking(true).unwrap();
    closed(&mut UnixStream::from_std(stream).unwrap()).await;
    assert_eq!(calls(&running), 0);
}
