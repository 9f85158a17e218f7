use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use d7y_types::ByteRange;

use crate::channel::Channel;
use crate::filesystem::{DirectorySink, Errno, Filesystem, NodeId};
use crate::ledger::Slot;
use crate::process;
use crate::protocol::{
    self, ABI_MAJOR, Header, InitRequest, ListRequest, MAX_READ_BYTES, MIN_KERNEL_MINOR, Operation,
};
use crate::reply::{OpenReply, ReadReply, Reply};

/// The bytes of `entry_valid` in `fuse_entry_out`: the seconds for which the kernel keeps a name.
const ENTRY_VALID: std::ops::Range<usize> = 16..24;

/// Turns requests into calls of the filesystem, and its results into replies.
pub(crate) struct Dispatcher {
    pub(crate) channel: Arc<Channel>,
    pub(crate) filesystem: Arc<dyn Filesystem>,
}

impl Dispatcher {
    /// Handles one whole request. It is answered when this returns, except for a READ whose reply the filesystem
    /// has kept. `noted` is its place in the ledger.
    pub(crate) fn handle(&self, request: &[u8], noted: Option<Slot>) {
        let Ok((header, body)) = Header::parse(request) else {
            tracing::error!(bytes = request.len(), "cannot answer a FUSE request with a truncated header");
            return;
        };
        self.channel.requests.fetch_add(1, Ordering::Relaxed);
        match header.operation(body) {
            Ok(Operation::Forget) => self.channel.strike(noted),
            Ok(operation) => {
                self.channel.switch_interrupts_off(header.unique);
                self.answer(header.node, operation, Reply::new(&self.channel, header.unique, noted));
            }
            Err(protocol::Malformed) => {
                tracing::error!(?header, "malformed FUSE request");
                Reply::new(&self.channel, header.unique, noted).error(Errno::INVALID);
            }
        }
    }

    fn answer(&self, node: NodeId, operation: Operation<'_>, reply: Reply) {
        let filesystem = &self.filesystem;
        let number = || filesystem.inode_number(node);
        match operation {
            Operation::Read { offset, size } => self.read(node, ByteRange::new(offset, size.into()), reply),
            Operation::Lookup { name: b"." } => {
                let later = Arc::clone(filesystem);
                filesystem.open_handle(node, Box::new(move || look_up(&*later, node, b".", reply)));
            }
            Operation::Lookup { name } => look_up(&**filesystem, node, name, reply),
            Operation::GetAttributes => reply.result(
                filesystem.attributes(node).map(|found| protocol::attributes_reply(number(), &found)),
            ),
            Operation::GetExtendedStatus => reply.result(
                filesystem.attributes(node).map(|found| protocol::extended_status_reply(number(), &found)),
            ),
            Operation::GetFlags { size } => reply.data(protocol::flags_reply(size)),
            Operation::ReadLink => reply.result(filesystem.read_link(node)),
            Operation::ReadDirectory(list) => self.read_directory(node, list, reply),
            Operation::StatFs => reply.data(&protocol::statistics_reply()),
            Operation::GetXattr { name, size } => {
                xattr(filesystem.get_xattr(node, OsStr::from_bytes(name)), size, reply)
            }
            Operation::ListXattr { size } => xattr(filesystem.list_xattr(node), size, reply),
            Operation::Init(request) => self.init(&request, reply),
            Operation::Open => filesystem.open(node, OpenReply(reply)),
            Operation::Release => {
                reply.data(&[]);
                filesystem.released(node);
            }
            Operation::End => reply.data(&[]),
            Operation::Modify => reply.error(Errno::READ_ONLY),
            Operation::OpenDirectory | Operation::Unsupported => reply.error(Errno::NO_SYSTEM_CALL),
            Operation::Forget => unreachable!("has no reply"),
        }
    }

    fn read(&self, node: NodeId, range: ByteRange, reply: Reply) {
        self.channel.reads.fetch_add(1, Ordering::Relaxed);
        match u32::try_from(range.length) {
            Ok(asked) if asked <= MAX_READ_BYTES => {
                self.filesystem.read(node, range, ReadReply::new(reply, asked))
            }
            // More than was negotiated: an answer cut to our buffers would say that the file ends there.
            _ => reply.error(Errno::INVALID),
        }
    }

    fn read_directory(&self, node: NodeId, list: ListRequest, reply: Reply) {
        let mut buffer = self.channel.buffers.take();
        let room = buffer.len().min(list.size as usize);
        let mut sink = DirectorySink::new(&*self.filesystem, node, list, &mut buffer[..room]);
        let result = self.filesystem.read_directory(node, &mut sink);
        let used = sink.used();
        reply.result(result.map(|()| &buffer[..used]));
    }

    fn init(&self, request: &InitRequest, reply: Reply) {
        let mut also = if self.filesystem.passes_through() { protocol::Capabilities::PASSTHROUGH } else { 0 };
        if self.filesystem.resolves_handles() {
            also |= protocol::Capabilities::EXPORT_SUPPORT;
        }
        let background = self.filesystem.background_reads();
        let (payload, agreed) = protocol::init_reply(request, process::page_bytes(), also, background);
        if request.major != ABI_MAJOR || request.minor < MIN_KERNEL_MINOR {
            let InitRequest { major, minor, .. } = request;
            tracing::error!(major, minor, "the kernel's FUSE is too old");
            return reply.error(Errno::PROTOCOL);
        }
        tracing::debug!(minor = request.minor, ?agreed, "FUSE connection initialised");
        reply.data(&payload);
        // Already set only when a predecessor's INIT was resent; what was agreed is the same.
        let _ = self.channel.negotiated.set(agreed);
    }
}

fn look_up(filesystem: &dyn Filesystem, parent: NodeId, name: &[u8], reply: Reply) {
    reply.result(match filesystem.lookup(parent, OsStr::from_bytes(name)) {
        Ok(Some(entry)) => {
            let mut found = protocol::entry_reply(&entry, filesystem.inode_number(entry.node));
            if filesystem.is_looked_up_each_time(entry.node) {
                found[ENTRY_VALID].fill(0);
            }
            Ok(found)
        }
        Ok(None) => Ok(protocol::negative_entry_reply()),
        Err(errno) => Err(errno),
    });
}

/// A size of 0 asks how large the value is.
fn xattr(value: Result<Vec<u8>, Errno>, size: u32, reply: Reply) {
    reply.result(value.and_then(|value| match u32::try_from(value.len()) {
        Ok(bytes) if size == 0 => Ok(protocol::xattr_size_reply(bytes).into()),
        Ok(bytes) if bytes <= size => Ok(value),
        _ => Err(Errno::RANGE),
    }));
}
