//! The numbers of cold starts by their time, told to the peer for the console.

use std::time::Duration;

use d7y_peer_client::LocalClient;

use crate::layers::starts::Starts;

/// As often as the peer beats by default.
const EVERY: Duration = Duration::from_secs(5);

/// Tells each change, and a peer that has restarted all again; never ends.
pub(crate) async fn tell(peer: &LocalClient, starts: &Starts) {
    let (link, mut told) = (peer.link(), None);
    loop {
        tokio::time::sleep(EVERY).await;
        let (connection, counts) = (*link.borrow(), starts.cold());
        if counts.iter().all(|count| *count == 0) || told == Some((connection, counts)) {
            continue;
        }
        if peer.set_cold_starts(counts.to_vec(), EVERY).await.is_ok() {
            told = Some((connection, counts));
        }
    }
}
