use std::time::Duration;

use d7y_chassis::Backoff;
use d7y_identity::{Component, Identity, channel};
use tonic::transport::{Channel, Endpoint};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// For the start of a response. hyper never answers a request that it loses while the connection closes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Between two attempts to reach a manager.
pub(crate) fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(200), Duration::from_secs(5))
}

/// Connects to the manager at `host:port`; the error is a sentence.
pub async fn connect(manager: &str, identity: &Identity) -> Result<Channel, String> {
    let endpoint = Endpoint::from_shared(format!("http://{manager}"))
        .map_err(|error| chain(&error))?
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(RESPONSE_TIMEOUT)
        .http2_keep_alive_interval(Duration::from_secs(10))
        .keep_alive_timeout(Duration::from_secs(5));
    channel(&endpoint, identity, Component::Manager).await.map_err(|error| {
        format!("cannot connect; start d7y-manager there or correct manager.address: {}", chain(&error))
    })
}

/// An error and all its causes in one line.
pub(crate) fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    // A status would show its cause too, and as a debugger does.
    let said = |error: &(dyn std::error::Error + 'static)| {
        let message = error.downcast_ref().map(tonic::Status::message).filter(|message| !message.is_empty());
        message.map_or_else(|| error.to_string(), str::to_owned)
    };
    causes.map(said).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_stream_is_told_in_words() {
        let mut status = tonic::Status::unknown("cannot read a body");
        status.set_source(std::sync::Arc::new(std::io::Error::other("it hung up")));
        assert_eq!(chain(&status), "cannot read a body: it hung up");
    }
}
