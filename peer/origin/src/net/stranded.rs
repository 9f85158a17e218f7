//! Ends the wait for a request that hyper has lost.
//!
//! hyper queues requests for a connection in a tokio channel. If the connection closes while another thread adds a request, that one
//! and all later ones stay in the closed channel, and get neither a response nor an error. A request with a timeout recovers. A
//! forwarded request has none, because it may be a long poll, so it watches its connection instead.

use std::sync::{Arc, Weak};
use std::time::Duration;

use http::{Extensions, Request};
use hyper_util::client::legacy::connect::{CaptureConnection, Connected, capture_connection};

/// Is dropped with the connection that holds it.
#[derive(Default)]
pub(crate) struct Lifetime(Arc<()>);

#[derive(Clone)]
struct Observer(Weak<()>);

impl Lifetime {
    pub fn attach(&self, connected: Connected) -> Connected {
        connected.extra(Observer(Arc::downgrade(&self.0)))
    }
}

/// The result of `send`, or `None` if the request's connection has been closed for `grace` without one. hyper may use that time to
/// repeat the request on a new connection.
pub(crate) async fn unless_stranded<B, F: Future>(
    mut request: Request<B>,
    grace: Duration,
    send: impl FnOnce(Request<B>) -> F,
) -> Option<F::Output> {
    let connection = capture_connection(&mut request);
    let mut response = std::pin::pin!(send(request));
    loop {
        let was_closed = is_closed(&connection);
        match tokio::time::timeout(grace, &mut response).await {
            Ok(result) => return Some(result),
            Err(_) if was_closed && is_closed(&connection) => return None,
            Err(_) => {}
        }
    }
}

fn is_closed(connection: &CaptureConnection) -> bool {
    let mut extras = Extensions::new();
    if let Some(connected) = &*connection.connection_metadata() {
        connected.get_extras(&mut extras);
    }
    extras.get::<Observer>().is_some_and(|observer| observer.0.strong_count() == 0)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::config::OriginConfig;
    use crate::net::payload::StreamedBody;
    use crate::net::transport::{connector, pool};

    const GRACE: Duration = Duration::from_millis(5);

    #[tokio::test]
    async fn a_request_waits_while_its_connection_is_open_and_no_longer() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let request = Request::get(format!("http://{}/", server.local_addr().unwrap()));
        let client = pool().build(connector(&OriginConfig::default().timeouts, &Arc::default()));
        // The race cannot be forced, so the test discards hyper's error instead.
        let lose = async |request| {
            client.request(request).await.unwrap_err();
            std::future::pending::<()>().await;
        };
        let waiting = unless_stranded(request.body(StreamedBody::default()).unwrap(), GRACE, lose);
        let mut waiting = std::pin::pin!(waiting);
        let long_poll = async {
            let (mut connection, _) = server.accept().await.unwrap();
            connection.read_u8().await.unwrap();
            tokio::time::sleep(10 * GRACE).await;
            connection
        };
        tokio::select! {
            _ = &mut waiting => panic!("the wait has ended on an open connection"),
            connection = long_poll => drop(connection),
        }
        assert_eq!(tokio::time::timeout(Duration::from_secs(60), waiting).await, Ok(None));
    }
}
