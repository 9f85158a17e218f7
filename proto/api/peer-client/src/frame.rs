use std::collections::VecDeque;
use std::os::fd::OwnedFd;

use bytes::{Buf, Bytes, BytesMut};
use d7y_chassis::buffers::Buffer;
use prost::Message;

/// The largest message of a frame, in bytes: a trace of 65,536 runs and the longest list of pinned layers fit.
pub const MAX_FRAME_BYTES: usize = 16 << 20;
pub(crate) const HEADER_BYTES: usize = 12;
const DESCRIPTOR_FLAG: u32 = 1 << 31;
/// In the id of an answer, says that more answers to the same request follow.
pub(crate) const INTERIM_FLAG: u64 = 1 << 63;

/// The reason that a connection was given up.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error("failed to read or write the peer's Unix socket")]
    Io(#[from] std::io::Error),
    #[error(
        "a message of {0} bytes on the peer's Unix socket is larger than the {MAX_FRAME_BYTES} bytes allowed"
    )]
    TooLarge(usize),
    #[error("the connection to the peer's Unix socket ended in the middle of a message")]
    CutShort,
    #[error("a message on the peer's Unix socket came with the wrong number of file descriptors")]
    Descriptors,
}

/// One message, not yet decoded.
#[derive(Debug)]
pub(crate) struct Frame {
    pub id: u64,
    pub message: Bytes,
    pub descriptor: Option<OwnedFd>,
}

impl Frame {
    /// Takes a frame off the buffer, and its descriptor off the queue. Takes nothing while the frame is incomplete.
    pub fn take(
        buffer: &mut BytesMut,
        descriptors: &mut VecDeque<OwnedFd>,
    ) -> Result<Option<Self>, FrameError> {
        let Some(mut header) = buffer.get(..HEADER_BYTES) else { return Ok(None) };
        let (length, id) = (header.get_u32_le(), header.get_u64_le());
        let message_bytes = (length & !DESCRIPTOR_FLAG) as usize;
        if message_bytes > MAX_FRAME_BYTES {
            return Err(FrameError::TooLarge(message_bytes));
        }
        if buffer.len() < HEADER_BYTES + message_bytes {
            return Ok(None);
        }
        let descriptor = match length & DESCRIPTOR_FLAG {
            0 => None,
            _ => Some(descriptors.pop_front().ok_or(FrameError::Descriptors)?),
        };
        buffer.advance(HEADER_BYTES);
        Ok(Some(Self { id, message: buffer.split_to(message_bytes).freeze(), descriptor }))
    }
}

/// The header of a frame. [`encode`] has made the message, and so has checked its length.
pub(crate) fn header(id: u64, message: &[u8], has_descriptor: bool) -> [u8; HEADER_BYTES] {
    let flag = if has_descriptor { DESCRIPTOR_FLAG } else { 0 };
    let mut out = [0; HEADER_BYTES];
    out[..4].copy_from_slice(&(message.len() as u32 | flag).to_le_bytes());
    out[4..].copy_from_slice(&id.to_le_bytes());
    out
}

pub(crate) fn encode(message: &impl Message) -> Result<Bytes, FrameError> {
    let bytes = message.encoded_len();
    if bytes > MAX_FRAME_BYTES {
        return Err(FrameError::TooLarge(bytes));
    }
    // A new allocation for each range of a file would cost a page fault for every page.
    let mut buffer = Buffer::new(bytes);
    message.encode(&mut &mut buffer[..]).expect("the buffer has the message's length");
    Ok(buffer.freeze())
}
