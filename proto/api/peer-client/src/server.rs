use std::future::Future;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::{Stop, UnderWay};
use d7y_proto::local::{Failure, Reason, Request, Response, response};
use prost::Message;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::frame::{FrameError, INTERIM_FLAG, encode};
use crate::socket::{FrameReader, write_frame};

/// Requests of one connection that may be in the handler at once; further ones wait in the socket. Page faults
/// of a whole node come over one connection, so this bounds how many can wait for the swarm together.
const MAX_IN_FLIGHT: usize = 1024;
/// Connections at once: one snapshotter, a few tools, and one for each `d7y mount`.
const MAX_CONNECTIONS: usize = 4096;
/// Interim answers are dropped while this many answers wait for a client that does not read, because each may hold a descriptor.
const MAX_WAITING_REPORTS: usize = 256;
/// A request gets interim answers for this long. A client cannot cancel one, so this bounds the work for a caller that has given up.
const MAX_REPORTING: Duration = Duration::from_secs(30);

/// The response to a request, with the descriptor that accompanies it, if any.
pub struct Answer {
    pub response: Response,
    /// Sent as a duplicate; the handler's own copy is closed after that.
    pub descriptor: Option<OwnedFd>,
    /// Makes this an interim answer. The server may drop it instead, and the client then has to ask again.
    pub next: Option<Pin<Box<dyn Future<Output = Answer> + Send>>>,
    /// Kept until the connection ends, or until another of its answers has a guard.
    pub guard: Option<Arc<()>>,
}

impl Answer {
    pub fn of(kind: response::Kind) -> Self {
        Self { response: Response { kind: Some(kind) }, descriptor: None, next: None, guard: None }
    }

    /// A refusal; the message says in one sentence what failed and what to do.
    pub fn failure(reason: Reason, message: impl Into<String>) -> Self {
        Self::of(response::Kind::Failure(Failure { reason: reason.into(), message: message.into() }))
    }
}

/// The peer's side of the socket. Each request runs as its own task; the task is dropped when its connection ends,
/// because the client sends again what was not answered.
pub trait Handler: Send + Sync + 'static {
    /// True when the socket's permissions alone decide who is answered.
    const ADMITS_OTHER_USERS: bool = false;

    fn handle(&self, request: Request, descriptor: Option<OwnedFd>) -> impl Future<Output = Answer> + Send;
}

/// Answers requests until it is told to stop, in two steps: see [`Stop`]. Only processes of root and of this process's
/// own user are answered, unless the handler admits others.
pub async fn serve<H: Handler>(listener: UnixListener, handler: Arc<H>, stop: Stop) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            () = stop.closing.cancelled() => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => {}
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => {
                    connections.spawn(connection(stream, Arc::clone(&handler), stop.clone()));
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection on the peer's Unix socket");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
    let Stop { stopping, under_way, .. } = stop;
    drop((listener, under_way));
    stopping.cancelled().await;
    connections.shutdown().await;
}

/// Keeps a lack of descriptors from turning the accept loop into a busy one.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

async fn connection<H: Handler>(stream: UnixStream, handler: Arc<H>, stop: Stop) {
    if !H::ADMITS_OTHER_USERS
        && let Err(error) = authorise(&stream)
    {
        tracing::warn!(%error, "refused a connection on the peer's Unix socket");
        return;
    }
    let (answers, mut outgoing) = mpsc::channel::<Answered>(MAX_IN_FLIGHT);
    let write = async {
        let mut guard = None;
        while let Some(Answered { id, mut answer, under_way }) = outgoing.recv().await {
            guard = answer.guard.take().or(guard);
            write_answer(&stream, id, answer).await?;
            drop(under_way);
        }
        Ok(())
    };
    let result = tokio::select! {
        result = read_requests(&stream, handler, answers, stop) => result,
        result = write => result,
    };
    if let Err(error) = result {
        tracing::warn!(
            error = &error as &dyn std::error::Error,
            "a connection on the peer's Unix socket was closed"
        );
    }
}

struct Answered {
    id: u64,
    answer: Answer,
    under_way: Option<UnderWay>,
}

/// Requests that arrive after the close are answered too, as long as the shutdown waits for something else: a reader would
/// wait longer for the successor.
async fn read_requests<H: Handler>(
    stream: &UnixStream,
    handler: Arc<H>,
    answers: mpsc::Sender<Answered>,
    Stop { closing, stopping, under_way }: Stop,
) -> Result<(), FrameError> {
    let mut reader = FrameReader::new(stream);
    let in_flight = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
    let mut tasks = JoinSet::new();
    let mut under_way = Some(under_way);
    loop {
        let frame = tokio::select! {
            frame = reader.next() => frame?,
            () = closing.cancelled(), if under_way.is_some() => {
                under_way = None;
                continue;
            }
        };
        let Some(frame) = frame else { return Ok(()) };
        while tasks.try_join_next().is_some() {}
        let Ok(permit) = Arc::clone(&in_flight).acquire_owned().await else { return Ok(()) };
        let (handler, answers, under_way) = (Arc::clone(&handler), answers.clone(), under_way.clone());
        let (closing, stopping) = (closing.clone(), stopping.clone());
        tasks.spawn(async move {
            let mut answer = match Request::decode(frame.message) {
                Ok(request) => handler.handle(request, frame.descriptor).await,
                Err(_) => {
                    Answer::failure(Reason::Invalid, "failed to decode the request on the peer's Unix socket")
                }
            };
            let until = answer.next.is_some().then(|| Instant::now() + MAX_REPORTING);
            while let Some(next) = answer.next.take()
                && !closing.is_cancelled()
                && Some(Instant::now()) < until
            {
                if MAX_IN_FLIGHT - answers.capacity() < MAX_WAITING_REPORTS {
                    let _ =
                        answers.try_send(Answered { id: frame.id | INTERIM_FLAG, answer, under_way: None });
                }
                answer = next.await;
            }
            // It may say no more than that its work has ended with this process. The connection closes, and the caller asks the
            // successor; told of a failure, a snapshotter would leave the layer to containerd.
            if !stopping.is_cancelled() {
                let _ = answers.send(Answered { id: frame.id, answer, under_way }).await;
            }
            drop(permit);
        });
    }
}

async fn write_answer(stream: &UnixStream, id: u64, answer: Answer) -> Result<(), FrameError> {
    let message = match encode(&answer.response) {
        Err(FrameError::TooLarge(_)) => {
            let refusal = Answer::failure(Reason::Internal, "the response exceeds the maximum frame size");
            encode(&refusal.response)?
        }
        encoded => encoded?,
    };
    write_frame(stream, id, &message, answer.descriptor.as_ref().map(|fd| fd.as_fd())).await
}

fn authorise(stream: &UnixStream) -> std::io::Result<()> {
    let uid = stream.peer_cred()?.uid();
    match uid == 0 || uid == rustix::process::geteuid().as_raw() {
        true => Ok(()),
        false => Err(std::io::Error::other(format!("user {uid} may not use this socket"))),
    }
}
