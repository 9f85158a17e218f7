//! The space that the peer's cache has for the files of one command.

use std::time::Duration;

use d7y_peer_client::LocalClient;
use d7y_peer_config::Config;

use crate::table::amount;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The most bytes of an application's files that the cache can hold at once. Without the peer's answer, that is its configured limit.
pub async fn cache_bytes(config: &Config, application: &str) -> u64 {
    let socket = &config.local.socket;
    let room = match tokio::net::UnixStream::connect(socket).await {
        Ok(_) => LocalClient::new(socket).cache_room(ANSWER_TIMEOUT).await.ok(),
        Err(_) => None,
    };
    let quotas = config.applications.iter().filter(|it| it.name == application).map(|it| it.quota.as_u64());
    quotas.filter(|quota| *quota > 0).fold(room.unwrap_or_else(|| config.store.limit_bytes()), u64::min)
}

/// Tells the user that the files do not fit, and the `consequence`.
pub fn warn(bytes: u64, cache_bytes: u64, consequence: &str) {
    let (bytes, room) = (amount(bytes), amount(cache_bytes));
    eprintln!(
        "d7y: the files have {bytes}, and this node's cache has room for {room}. {consequence} To keep all of them, free disk \
         space or raise store.limit."
    );
}
