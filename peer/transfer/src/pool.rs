//! Runs further openings on the connections of finished ones, because a TLS handshake costs more than a small file (`docs/adr/0020`).

use std::sync::Arc;
use std::time::Duration;

use d7y_identity::Identity;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::client::{OpenStream, PeerSocket};
use crate::connection::send_hello;
use crate::greeting::ClientError;
use crate::request::Open;
use crate::ticket::AccessKey;
use crate::wire::{Address, Reader};

/// The idle connections that a client keeps to all servers together, and that a server keeps for one host.
pub(crate) const MAX_IDLE: usize = 64;

/// A client's idle connections. Clones share them.
#[derive(Debug, Clone)]
pub struct OpenPool {
    me: Identity,
    lifetime: Duration,
    idle: Arc<Mutex<Vec<Idle>>>,
}

/// A connection, and the task that closes it at the end of its lifetime.
type Idle = (PeerSocket, Reader, AbortOnDropHandle<()>);

impl OpenPool {
    /// Connections are reused until `lifetime` after their handshake.
    pub fn new(me: Identity, lifetime: Duration) -> Self {
        Self { me, lifetime, idle: Arc::default() }
    }

    /// Like [`OpenStream::connect_with`], on an idle connection if there is one. If that is closed, a new one replaces it within the same `timeout`.
    pub async fn open(
        &self,
        address: impl Address,
        open: &Open,
        key: Option<AccessKey>,
        timeout: Duration,
    ) -> Result<OpenStream, ClientError> {
        let (text, deadline) = (address.to_string(), Instant::now() + timeout);
        let fits = |(link, ..): &mut Idle| link.address == text && link.to == open.server_role();
        let idle = self.idle.lock().extract_if(.., fits).next();
        if let Some((link, reader, _)) = idle {
            let reopened = timeout_at(deadline, link.reopen(reader, open, key)).await;
            if let Ok(stream) = reopened.map_err(|_| ClientError::Timeout(text))? {
                return Ok(stream);
            }
        }
        OpenStream::connect_with(address, &self.me, open, key, deadline - Instant::now()).await
    }

    /// Keeps the connection of an opening that has had its outcome, and closes any other.
    pub async fn keep(&self, stream: OpenStream) {
        let Some((link, reader)) = stream.into_idle() else { return };
        let (connected, lifetime, pool) = (link.connected, self.lifetime, Arc::downgrade(&self.idle));
        let said = send_hello(&mut *link.writer.lock().await, "", false, 0).await;
        let mut idle = self.idle.lock();
        if said.is_ok() && connected.elapsed() < lifetime && idle.len() < MAX_IDLE {
            let closing = tokio::spawn(async move {
                sleep_until(connected + lifetime).await;
                let Some(pool) = pool.upgrade() else { return };
                pool.lock().retain(|(link, ..)| link.connected > connected);
            });
            idle.push((link, reader, AbortOnDropHandle::new(closing)));
        }
    }
}
