//! The body of a request, which can be sent any number of times.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;

/// The body of a request or an answer that is passed on while it comes.
pub type StreamedBody = UnsyncBoxBody<Bytes, io::Error>;

/// Of a file, read at once.
const PART_BYTES: u64 = 1 << 20;

#[derive(Clone)]
pub(crate) enum Payload {
    Held(Bytes),
    /// So many of its first bytes.
    File(Arc<File>, u64),
}

impl Payload {
    pub const NONE: Self = Self::Held(Bytes::new());

    pub fn bytes(&self) -> u64 {
        match self {
            Self::Held(held) => held.len() as u64,
            Self::File(_, bytes) => *bytes,
        }
    }

    pub fn body(&self) -> StreamedBody {
        let (file, bytes) = match self.clone() {
            Self::Held(held) => return Full::new(held).map_err(|never| match never {}).boxed_unsync(),
            Self::File(file, bytes) => (file, bytes),
        };
        let offsets = stream::iter((0..bytes).step_by(PART_BYTES as usize));
        let parts = offsets.then(move |at| read(file.clone(), at, PART_BYTES.min(bytes - at)));
        StreamBody::new(parts).boxed_unsync()
    }
}

async fn read(file: Arc<File>, at: u64, bytes: u64) -> io::Result<Frame<Bytes>> {
    let mut part = vec![0; bytes as usize];
    let read = move || file.read_exact_at(&mut part, at).map(|()| Frame::data(part.into()));
    tokio::task::spawn_blocking(read).await?
}
