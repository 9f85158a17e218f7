use std::sync::Arc;
use std::time::Instant;

use d7y_types::{Caller, PackId};
use parking_lot::Mutex;

/// A question of a client that says for whom it asks, until all of it is answered.
#[derive(Debug)]
pub(crate) struct Serving(Mutex<Answers>);

#[derive(Debug)]
struct Answers {
    so_far: Served,
    open: u32,
}

/// The summary of a question's answers.
#[derive(Debug, Clone)]
pub struct Served {
    pub caller: Caller,
    /// The client's peer id, as it says.
    pub asker: Arc<str>,
    pub pack: PackId,
    /// The moment at which the question was read; its answers were handed to the socket by now.
    pub began: Instant,
    pub chunks: u32,
    /// Those of them that are not here, or were taken back before they were sent.
    pub missing: u32,
    /// Of the frames sent.
    pub bytes: u64,
}

impl Serving {
    pub fn new(caller: Caller, asker: &Arc<str>, pack: PackId, chunks: usize) -> Self {
        let (asker, chunks) = (asker.clone(), u32::try_from(chunks).unwrap_or(u32::MAX));
        let so_far = Served { caller, asker, pack, began: Instant::now(), chunks, missing: 0, bytes: 0 };
        Self(Mutex::new(Answers { so_far, open: chunks }))
    }

    /// One chunk more is answered: with a frame of so many bytes, or that it is not here. What the last one yields is
    /// for [`Provider::served`](crate::Provider::served).
    pub fn answered(&self, frame_bytes: Option<u32>) -> Option<Served> {
        let Answers { so_far, open } = &mut *self.0.lock();
        match frame_bytes {
            Some(bytes) => so_far.bytes += u64::from(bytes),
            None => so_far.missing += 1,
        }
        *open -= 1;
        (*open == 0).then(|| so_far.clone())
    }
}
