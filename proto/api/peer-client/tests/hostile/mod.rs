//! Each end of the socket against one that is written by hand, frame by frame.

mod answers;
mod requests;

use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;

use prost::Message;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::UnixStream;

use crate::LONG;

const HAS_DESCRIPTOR: u32 = 1 << 31;

fn frame(id: u64, flag: u32, message: &[u8]) -> Vec<u8> {
    [&(message.len() as u32 | flag).to_le_bytes()[..], &id.to_le_bytes(), message].concat()
}

/// In one message of the socket.
async fn send(stream: &UnixStream, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) {
    let sent = stream.async_io(Interest::WRITABLE, || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(64))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        assert!(descriptors.is_empty() || control.push(SendAncillaryMessage::ScmRights(descriptors)));
        Ok(sendmsg(stream, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)?)
    });
    assert_eq!(sent.await.unwrap(), bytes.len());
}

/// The id and the message of the next frame.
async fn receive<M: Message + Default>(stream: &mut UnixStream) -> (u64, M) {
    let length = soon(stream.read_u32_le()).await.unwrap() & !HAS_DESCRIPTOR;
    let (id, mut message) = (stream.read_u64_le().await.unwrap(), vec![0; length as usize]);
    stream.read_exact(&mut message).await.unwrap();
    (id, M::decode(&message[..]).unwrap())
}

/// Waits until no process has the other end any more; fails where anything comes.
async fn closed(stream: &mut UnixStream) {
    let mut rest = Vec::new();
    // Closed with bytes unread, it is reset.
    let _ = soon(stream.read_to_end(&mut rest)).await;
    assert_eq!(rest, b"");
}

async fn soon<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(LONG, work).await.expect("it has not happened")
}
