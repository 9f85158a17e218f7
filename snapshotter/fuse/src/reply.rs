use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use d7y_types::ByteRange;

use crate::channel::Channel;
use crate::filesystem::Errno;
use crate::ledger::Slot;
use crate::neighbours::read_with_neighbours;

/// The right, and the duty, to answer one request.
///
/// Dropped unanswered it answers EIO; or, once the server is leaving, leaves the request in the kernel for the next
/// server.
pub(crate) struct Reply {
    channel: Arc<Channel>,
    unique: u64,
    open: bool,
    noted: Option<Slot>,
}

impl Reply {
    pub(crate) fn new(channel: &Arc<Channel>, unique: u64, noted: Option<Slot>) -> Self {
        channel.request_taken();
        Self { channel: Arc::clone(channel), unique, open: true, noted }
    }

    pub(crate) fn data(mut self, payload: &[u8]) {
        self.channel.reply(self.unique, payload);
        self.open = false;
    }

    pub(crate) fn error(mut self, errno: Errno) {
        self.send_error(errno);
    }

    pub(crate) fn result(self, result: Result<impl AsRef<[u8]>, Errno>) {
        match result {
            Ok(payload) => self.data(payload.as_ref()),
            Err(errno) => self.error(errno),
        }
    }

    fn send_error(&mut self, errno: Errno) {
        self.channel.reply_error(self.unique, errno);
        self.open = false;
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if self.open && !self.channel.is_leaving() {
            self.send_error(Errno::IO);
        }
        // What is left to the successor stays noted.
        if !self.open {
            self.channel.strike(self.noted.take());
        }
        self.channel.request_finished();
    }
}

/// The answer to one OPEN, for [`crate::Opens`]. May be kept, as a [`ReadReply`] may.
#[must_use = "a dropped reply answers EIO"]
pub struct OpenReply(pub(crate) Reply);

/// The answer to one READ. May be kept, sent to another thread, and used once.
///
/// Dropping it answers EIO, unless the session is stopping: then the request stays in the kernel, unanswered, for the
/// next server to receive again.
#[must_use = "a dropped reply answers EIO"]
pub struct ReadReply {
    reply: Reply,
    asked: u32,
}

/// A read that a file did not answer. Dropped it answers EIO, as its reply does.
pub struct Unread {
    pub reply: ReadReply,
    pub error: io::Error,
}

impl ReadReply {
    pub(crate) fn new(reply: Reply, asked: u32) -> Self {
        Self { reply, asked }
    }

    /// Answers with bytes from memory. Fewer than asked for say that the file ends there.
    pub fn data(self, bytes: &[u8]) {
        let bytes = &bytes[..bytes.len().min(self.asked as usize)];
        self.reply.data(bytes);
    }

    /// Answers with exactly `range` of `file`: one `pread`, one `writev`, no allocation. May wait for one of the
    /// session's reply buffers.
    ///
    /// Clip `range` to the end of the file served: a shorter range than asked for says that the file served ends
    /// there. When `file` itself ends inside the range, or cannot be read, the reply comes back: the bytes may be had
    /// elsewhere, and a short answer would truncate the file, in the kernel's view, for as long as it is mounted.
    pub fn file(self, file: &File, range: ByteRange) -> Result<(), Unread> {
        self.answer_with(range, |buffer| file.read_exact_at(buffer, range.offset))
    }

    /// As [`Self::file`]. Where several reads of one region miss the page cache, the rest of the region is read too.
    pub fn file_with_neighbours(self, file: &File, range: ByteRange) -> Result<(), Unread> {
        self.answer_with(range, |buffer| read_with_neighbours(file, buffer, range.offset))
    }

    fn answer_with(self, range: ByteRange, read: impl Fn(&mut [u8]) -> io::Result<()>) -> Result<(), Unread> {
        let bytes = range.length.min(u64::from(self.asked)) as usize;
        let channel = Arc::clone(&self.reply.channel);
        let mut buffer = channel.buffers.take();
        match read(&mut buffer[..bytes]) {
            Ok(()) => {
                self.reply.data(&buffer[..bytes]);
                Ok(())
            }
            Err(error) => Err(Unread { reply: self, error }),
        }
    }

    /// Fails the read.
    pub fn error(self, errno: Errno) {
        self.reply.error(errno);
    }
}
