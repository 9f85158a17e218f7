//! Tells a busy peer from one that is gone.
//!
//! A peer that lacks CPU time misses deadlines. It is mute only while it answers no request at all, not even one that has timed out.

use std::time::Instant;

use d7y_peer_client::{ClientError, LinkState, LocalClient};
use d7y_peer_core::policy::DELIVERY_FAULT_STANDS;
use parking_lot::Mutex;

pub struct Liveness {
    peer: LocalClient,
    /// The state in which a request has failed without an answer, and when.
    silence: Mutex<Option<(Contact, Instant)>>,
}

/// The connection, and the number of answers so far.
type Contact = (LinkState, u64);

/// Marks a timeout during which the peer has answered other requests.
#[derive(Debug, thiserror::Error)]
#[error("d7y-peer is busy")]
pub struct Late;

impl Liveness {
    pub fn new(peer: LocalClient, has_socket: bool) -> Self {
        Self { peer, silence: Mutex::new((!has_socket).then(|| ((LinkState::Down, 0), Instant::now()))) }
    }

    pub fn contact(&self) -> Contact {
        (*self.peer.link().borrow(), self.peer.answers())
    }

    pub fn is_mute(&self) -> bool {
        self.silence.lock().is_some_and(|(then @ (link, _), since)| {
            then == self.contact() && (link == LinkState::Down || since.elapsed() < DELIVERY_FAULT_STANDS)
        })
    }

    /// Records the failure of a request that began in the given state, and returns its error.
    pub fn note_failure(&self, error: ClientError, (link_before, answers_before): Contact) -> anyhow::Error {
        let now @ (link, answers) = self.contact();
        match error {
            ClientError::Refused { .. } => {}
            ClientError::Deadline(_) if link != LinkState::Down && answers != answers_before => {
                return anyhow::Error::new(error).context(Late);
            }
            _ => {
                // A peer that was restarted meanwhile has not had its time.
                let had_time = [link_before, LinkState::Down].contains(&link);
                *self.silence.lock() = had_time.then(|| (now, Instant::now()));
            }
        }
        error.into()
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::sync::Arc;
    use std::time::Duration;

    use d7y_peer_client::{Answer, Handler, Stop, serve};
    use d7y_proto::local::{Done, GetCacheRoom, ReadFile, Request, request, response};
    use tokio::net::UnixListener;
    use tokio::sync::Notify;

    use super::*;

    const LONG: Duration = Duration::from_secs(20);

    /// Answers a read when it is notified, and all other requests at once.
    struct SlowReads(Notify);

    impl Handler for SlowReads {
        async fn handle(&self, request: Request, _: Option<OwnedFd>) -> Answer {
            if matches!(request.kind, Some(request::Kind::ReadFile(_))) {
                self.0.notified().await;
            }
            Answer::of(response::Kind::Done(Done {}))
        }
    }

    #[tokio::test]
    async fn peer_is_mute_only_while_it_answers_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let (socket, peer) = (directory.path().join("peer.sock"), Arc::new(SlowReads(Notify::new())));
        let stop =
            Stop { closing: Default::default(), stopping: Default::default(), under_way: Arc::new(()) };
        tokio::spawn(serve(UnixListener::bind(&socket).unwrap(), peer.clone(), stop));
        let client = LocalClient::new(&socket);
        let liveness = Liveness::new(client.clone(), true);
        let read = async || client.read_file(ReadFile::default(), Duration::ZERO).await.unwrap_err();

        let before = liveness.contact();
        let other = Request { kind: Some(request::Kind::GetCacheRoom(GetCacheRoom {})) };
        let (missed, other) = tokio::join!(read(), client.call(other, LONG));
        other.unwrap();
        assert!(liveness.note_failure(missed, before).is::<Late>());
        assert!(!liveness.is_mute());

        let before = liveness.contact();
        assert!(!liveness.note_failure(read().await, before).is::<Late>());
        assert!(liveness.is_mute());

        // The answer to a read that has timed out ends the silence.
        peer.0.notify_one();
        while liveness.contact() == before {
            tokio::task::yield_now().await;
        }
        assert!(!liveness.is_mute());
    }
}
