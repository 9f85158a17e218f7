//! The connection to the peer, and the table of the calls that wait for an answer on it.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot, watch};

use crate::frame::{Frame, FrameError, INTERIM_FLAG};
use crate::socket::{FrameReader, write_frame};

/// Between two attempts to connect: doubles from the first to the second.
const BACK_OFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));

/// The state of the connection to the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    Down,
    /// The number of the connection, from 1: a change means that the peer may have forgotten descriptors and pins.
    Up(u64),
}

pub struct Shared {
    next_id: AtomicU64,
    pub answers: AtomicU64,
    waiting: Mutex<BTreeMap<u64, Waiting>>,
    to_send: mpsc::Sender<u64>,
}

struct Waiting {
    message: Bytes,
    descriptor: Option<Arc<OwnedFd>>,
    /// The connection on which it was last sent; 0 for none.
    sent_on: u64,
    reply: oneshot::Sender<Frame>,
    interim: Option<mpsc::Sender<Frame>>,
}

/// A request that was sent. It leaves the table when it is dropped, answered or not.
pub struct Call {
    shared: Arc<Shared>,
    id: u64,
    answer: oneshot::Receiver<Frame>,
}

impl Call {
    /// The last answer, or `None` if the client has stopped.
    pub async fn answer(&mut self) -> Option<Frame> {
        (&mut self.answer).await.ok()
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.shared.waiting.lock().remove(&self.id);
    }
}

/// Owns the connection: connects, sends, hands out answers, connects again.
pub struct Driver {
    socket: PathBuf,
    shared: Arc<Shared>,
    outgoing: mpsc::Receiver<u64>,
    link: watch::Sender<LinkState>,
    generation: u64,
}

impl Driver {
    pub fn new(socket: &Path, max_calls: usize) -> (Self, Arc<Shared>, watch::Receiver<LinkState>) {
        let ((to_send, outgoing), (link, state)) =
            (mpsc::channel(max_calls), watch::channel(LinkState::Down));
        let (next_id, answers) = (AtomicU64::new(1), AtomicU64::new(0));
        let shared = Arc::new(Shared { next_id, answers, waiting: Mutex::default(), to_send });
        (
            Self { socket: socket.to_owned(), shared: shared.clone(), outgoing, link, generation: 0 },
            shared,
            state,
        )
    }

    pub async fn run(mut self) {
        let mut pause = BACK_OFF.0;
        loop {
            if let Ok(stream) = UnixStream::connect(&self.socket).await {
                self.generation += 1;
                let _ = self.link.send(LinkState::Up(self.generation));
                let answered = self.connected(&stream).await;
                let _ = self.link.send(LinkState::Down);
                if answered {
                    pause = BACK_OFF.0;
                }
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(BACK_OFF.1);
        }
    }

    /// Serves one connection to its end; true when the peer answered anything on it.
    async fn connected(&mut self, stream: &UnixStream) -> bool {
        let mut answered = false;
        let (shared, generation) = (Arc::clone(&self.shared), self.generation);
        let read = async {
            let mut reader = FrameReader::new(stream);
            while let Some(frame) = reader.next().await? {
                answered = true;
                shared.answer(frame);
            }
            Ok(())
        };
        let write = async {
            let unanswered: Vec<u64> = shared.waiting.lock().keys().copied().collect();
            for id in unanswered {
                shared.transmit(stream, id, generation).await?;
            }
            while let Some(id) = self.outgoing.recv().await {
                shared.transmit(stream, id, generation).await?;
            }
            Ok(())
        };
        let ended: Result<(), FrameError> = tokio::select! {
            ended = read => ended,
            ended = write => ended,
        };
        if let Err(error) = ended {
            tracing::debug!(error = &error as &dyn std::error::Error, "the connection to the peer ended");
        }
        answered
    }
}

impl Shared {
    /// Returns `None` if the client has stopped. Interim answers go to `interim` while it has room.
    pub async fn send(
        self: &Arc<Self>,
        message: Bytes,
        descriptor: Option<Arc<OwnedFd>>,
        interim: Option<mpsc::Sender<Frame>>,
    ) -> Option<Call> {
        let ((reply, answer), id) = (oneshot::channel(), self.next_id.fetch_add(1, Ordering::Relaxed));
        self.waiting.lock().insert(id, Waiting { message, descriptor, sent_on: 0, reply, interim });
        let call = Call { shared: self.clone(), id, answer };
        self.to_send.send(id).await.ok().map(|()| call)
    }

    async fn transmit(&self, stream: &UnixStream, id: u64, generation: u64) -> Result<(), FrameError> {
        let Some((message, descriptor)) = self.take_turn(id, generation) else { return Ok(()) };
        write_frame(stream, id, &message, descriptor.as_ref().map(|fd| fd.as_fd())).await
    }

    fn take_turn(&self, id: u64, generation: u64) -> Option<(Bytes, Option<Arc<OwnedFd>>)> {
        let mut waiting = self.waiting.lock();
        let call = waiting.get_mut(&id).filter(|call| call.sent_on != generation)?;
        call.sent_on = generation;
        Some((call.message.clone(), call.descriptor.clone()))
    }

    /// Answers to calls that gave up are dropped, descriptor included.
    fn answer(&self, frame: Frame) {
        self.answers.fetch_add(1, Ordering::Relaxed);
        let mut waiting = self.waiting.lock();
        if let Some(call) = waiting.remove(&frame.id) {
            let _ = call.reply.send(frame);
        } else if let Some(Waiting { interim: Some(interim), .. }) = waiting.get(&(frame.id & !INTERIM_FLAG))
        {
            let _ = interim.try_send(frame);
        }
    }
}
