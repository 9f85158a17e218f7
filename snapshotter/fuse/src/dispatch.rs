use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use d7y_types::ByteRange;

use crate::channel::Channel;
use crate::filesystem::{DirectorySink, Errno, Filesystem, NodeId, XattrNames};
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
    /// has kept.
    pub(crate) fn handle(&self, request: &[u8]) {
        let noted = self.channel.ledger.get().and_then(|ledger| ledger.note(request));
        self.handle_noted(request, noted);
    }

    /// The same of a request that has been written down.
    pub(crate) fn handle_noted(&self, request: &[u8], noted: Option<Slot>) {
        let Ok((header, body)) = Header::parse(request) else {
            tracing::error!(bytes = request.len(), "cannot answer a FUSE request with a truncated header");
            return;
        };
        self.channel.requests.fetch_add(1, Ordering::Relaxed);
        if header.is_resent() {
            self.channel.resent.fetch_add(1, Ordering::Relaxed);
        }
        match header.operation(body) {
            Ok(Operation::Forget { lookups }) => {
                self.strike(noted);
                self.filesystem.forget(header.node, lookups);
            }
            Ok(Operation::BatchForget(forgets)) => {
                self.strike(noted);
                forgets.for_each(|(node, lookups)| self.filesystem.forget(node, lookups));
            }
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

    /// Of what has no answer.
    fn strike(&self, noted: Option<Slot>) {
        if let (Some(ledger), Some(slot)) = (self.channel.ledger.get(), noted) {
            ledger.strike(slot);
        }
    }

    fn answer(&self, node: NodeId, operation: Operation<'_>, reply: Reply) {
        let filesystem = &self.filesystem;
        match operation {
            Operation::Read { offset, size } => self.read(node, ByteRange::new(offset, size.into()), reply),
            Operation::Lookup { name: b"." } => {
                let later = Arc::clone(filesystem);
                filesystem.open_handle(node, Box::new(move || look_up(&*later, node, b".", reply)));
            }
            Operation::Lookup { name } => look_up(&**filesystem, node, name, reply),
            Operation::GetAttributes => {
                let attributes = filesystem.attributes(node);
                reply.result(
                    attributes.map(|found| protocol::attributes_reply(filesystem.inode_number(node), &found)),
                );
            }
            Operation::GetExtendedStatus => {
                let attributes = filesystem.attributes(node);
                reply.result(
                    attributes
                        .map(|found| protocol::extended_status_reply(filesystem.inode_number(node), &found)),
                );
            }
            Operation::GetFlags { size } => reply.data(protocol::flags_reply(size)),
            Operation::ReadLink => reply.result(filesystem.read_link(node)),
            Operation::ReadDirectory(list) => self.read_directory(node, list, reply),
            Operation::StatFs => {
                reply.result(filesystem.statfs().map(|found| protocol::statistics_reply(&found)))
            }
            Operation::GetXattr { name, size } => match filesystem.get_xattr(node, OsStr::from_bytes(name)) {
                Ok(value) => xattr(&value, size, reply),
                Err(errno) => reply.error(errno),
            },
            Operation::ListXattr { size } => {
                let mut names = XattrNames::default();
                match filesystem.list_xattr(node, &mut names) {
                    Ok(()) => xattr(names.as_bytes(), size, reply),
                    Err(errno) => reply.error(errno),
                }
            }
            Operation::Init(request) => self.init(&request, reply),
            Operation::Open => filesystem.open(node, OpenReply(reply)),
            Operation::Release => {
                reply.data(&[]);
                filesystem.released(node);
            }
            Operation::End => reply.data(&[]),
            Operation::Modify => reply.error(Errno::READ_ONLY),
            Operation::OpenDirectory | Operation::Unsupported => reply.error(Errno::NO_SYSTEM_CALL),
            Operation::Forget { .. } | Operation::BatchForget(_) => unreachable!("have no reply"),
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
        let ListRequest { offset, size, listing } = list;
        let mut buffer = self.channel.buffers.take();
        let room = buffer.len().min(size as usize);
        let mut sink = DirectorySink::new(&*self.filesystem, listing, &mut buffer[..room]);
        let result = self.filesystem.read_directory(node, offset, &mut sink);
        let used = sink.used();
        reply.result(result.map(|()| &buffer[..used]));
    }

    fn init(&self, request: &InitRequest, reply: Reply) {
        let mut also = if self.filesystem.passes_through() { protocol::Capabilities::PASSTHROUGH } else { 0 };
        if self.filesystem.resolves_handles() {
            also |= protocol::Capabilities::EXPORT_SUPPORT;
        }
        if self.filesystem.allows_id_mapping() {
            also |= protocol::Capabilities::ALLOW_IDMAP;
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
fn xattr(value: &[u8], size: u32, reply: Reply) {
    match u32::try_from(value.len()) {
        Ok(bytes) if size == 0 => reply.data(&protocol::xattr_size_reply(bytes)),
        Ok(bytes) if bytes <= size => reply.data(value),
        _ => reply.error(Errno::RANGE),
    }
}
