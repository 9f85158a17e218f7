//! Answers `statfs` on a connection whose server is down, so that `df` and monitoring agents do not hang on its mount.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::channel::Channel;
use crate::filesystem::{Attributes, Errno, FileKind, NodeId, Timestamp};
use crate::ledger::REQUEST_BYTES;
use crate::protocol::{self, Header, Operation};
use crate::session::FUSE_NOTIFY_RESEND;

/// The device number of `/dev/fuse`.
const FUSE_DEVICE: u64 = libc::makedev(10, 229);
/// The root of the snapshotter's mount, on which `df` calls `stat` first.
const ROOT: Attributes = Attributes {
    kind: FileKind::Directory,
    permissions: 0o700,
    links: 2,
    uid: 0,
    gid: 0,
    rdev: 0,
    size: 0,
    modified: Timestamp { seconds: 0, nanoseconds: 0 },
    changed: None,
};

/// Answers the waiting `statfs` calls of the snapshotter's mount, and returns all other requests to the kernel's queue. There they wait
/// for the next server, and their callers can be killed, except during this call.
///
/// A server that starts meanwhile may get a request twice, but loses none.
///
/// # Errors
/// The connection has ended, or the kernel cannot take requests back, as before Linux 6.9. No request is taken then.
pub fn answer_statfs(device: OwnedFd) -> io::Result<()> {
    let is_fuse = rustix::fs::fstat(&device)?.st_rdev == FUSE_DEVICE;
    if !is_fuse || poll(&mut [PollFd::new(device.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO)? == 0 {
        return Ok(());
    }
    let (channel, mut request) = (Channel::new(device, 0), vec![0; REQUEST_BYTES]);
    channel.notify(FUSE_NOTIFY_RESEND, &[])?;
    while let Ok(bytes) = nix::unistd::read(channel.device(), &mut request) {
        let Ok((header, body)) = Header::parse(&request[..bytes]) else { break };
        channel.switch_interrupts_off(header.unique);
        let reply = |payload: &[u8]| channel.reply(header.unique, payload);
        match (header.operation(body), header.node) {
            (Ok(Operation::StatFs), _) => reply(&protocol::statistics_reply()),
            (Ok(Operation::GetAttributes), root @ NodeId::ROOT) => {
                reply(&protocol::attributes_reply(root.0, &ROOT))
            }
            (Ok(Operation::GetExtendedStatus), root @ NodeId::ROOT) => {
                reply(&protocol::extended_status_reply(root.0, &ROOT))
            }
            // `df PATH` opens the directory. After this answer, which the server gives too, the kernel does that by itself.
            (Ok(Operation::OpenDirectory), _) => channel.reply_error(header.unique, Errno::NO_SYSTEM_CALL),
            _ => {}
        }
    }
    channel.notify(FUSE_NOTIFY_RESEND, &[])
}
