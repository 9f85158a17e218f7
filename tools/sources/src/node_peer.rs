//! Connects to this node's peer.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use d7y_peer_client::{ClientError, LocalClient};
use d7y_proto::local::Reason;

pub const GROUP_REMEDY: &str =
    "for `d7y get`, ask root to set local.group in the peer's configuration and to add you to that group";
/// A peer that is being restarted is back by then.
const RESTARTED: Duration = Duration::from_secs(1);
/// Beginnings and ends of connections during one call: a restart of the peer makes two.
const MAX_LINK_CHANGES: usize = 20;

/// A client of the peer at this socket, or the sentence that there is none.
pub async fn connect(socket: &Path) -> Result<LocalClient, String> {
    answers(socket).await.map(|()| LocalClient::new(socket))
}

/// Waits for a peer that restarts. After one wait in vain, the process does not wait again until the peer has answered.
pub async fn answers(socket: &Path) -> Result<(), String> {
    static IS_DOWN: AtomicBool = AtomicBool::new(false);
    let deadline = Instant::now() + RESTARTED;
    while let Err(error) = tokio::net::UnixStream::connect(socket).await {
        if error.kind() == ErrorKind::PermissionDenied {
            return Err(format!(
                "permission denied for the peer's socket {}: use sudo, or {GROUP_REMEDY}",
                socket.display()
            ));
        }
        if Instant::now() >= deadline {
            IS_DOWN.store(true, Ordering::Relaxed);
        }
        // Where there is no socket there was no peer a moment ago either.
        if error.kind() == ErrorKind::NotFound || IS_DOWN.load(Ordering::Relaxed) {
            return Err(format!("no peer answers at {} ({error})", socket.display()));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    IS_DOWN.store(false, Ordering::Relaxed);
    Ok(())
}

/// An error that the peer could have sent if it were working.
pub fn unavailable(message: String) -> ClientError {
    ClientError::Refused { reason: Reason::Unavailable, message }
}

/// The text of an error, without the peer's reason code.
pub fn message(error: ClientError) -> String {
    if let ClientError::Refused { message, .. } = error { message } else { error.to_string() }
}

/// A call that passes a descriptor. Whatever forwards a socket drops that, which ends the connection, and the call would be made anew for ever.
pub async fn unless_forwarded<T>(
    client: &LocalClient,
    call: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let mut link = client.link();
    let flapping = async {
        for _ in 0..MAX_LINK_CHANGES {
            link.changed().await.map_err(|_| ClientError::Stopped)?;
        }
        let message = "the connection to the peer keeps closing; through a forwarded socket, only `d7y get \
         --transfer-from-peer` and `d7y task export` can transfer files";
        Err(unavailable(message.into()))
    };
    tokio::select! {
        answer = call => answer,
        flapped = flapping => flapped,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn dead_socket_costs_one_wait_until_the_peer_answers_again() {
        let directory = tempfile::tempdir().unwrap();
        let [dead, live] = ["dead", "live"].map(|name| directory.path().join(name));
        drop(UnixListener::bind(&dead).unwrap());
        let _peer = UnixListener::bind(&live).unwrap();
        assert!(answers(&dead).await.is_err());
        assert!(matches!(answers(&dead).now_or_never(), Some(Err(_))));
        answers(&live).await.unwrap();
        assert_eq!(answers(&dead).now_or_never(), None);
    }
}
