//! Connections that have left HTTP behind: by CONNECT, or by an upgrade.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::{InspectReader, InspectWriter};

/// Of a tunnel, each way: one TLS record and a part of the next.
const BUFFER_BYTES: usize = 32 << 10;

/// The time since a byte has passed. Keep-alive finds a machine that has gone, but no program that holds a place and says nothing.
#[derive(Clone)]
pub struct Silence {
    limit: Duration,
    since: Arc<Mutex<Instant>>,
}

impl Silence {
    pub fn new(limit: Duration) -> Self {
        Self { limit, since: Arc::new(Mutex::new(Instant::now())) }
    }

    /// The client's side, whose bytes of both ways break the silence.
    pub async fn client(
        &self,
        upgrade: OnUpgrade,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<>> {
        let client = TokioIo::new(upgrade.await.map_err(io::Error::other)?);
        let since = self.since.clone();
        let heard = move |_: &[u8]| *since.lock() = Instant::now();
        Ok(InspectReader::new(InspectWriter::new(client, heard.clone()), heard))
    }

    /// Does the work until it ends, or the silence has reached its limit.
    pub async fn bound(&self, work: impl Future<Output = io::Result<()>>) -> io::Result<()> {
        let mut work = std::pin::pin!(work);
        loop {
            let left = self.limit.checked_sub(self.since.lock().elapsed()).ok_or(io::ErrorKind::TimedOut)?;
            if let Ok(ended) = tokio::time::timeout(left, &mut work).await {
                return ended;
            }
        }
    }

    /// Copies both ways until both have ended.
    pub async fn splice(
        self,
        client: OnUpgrade,
        mut origin: impl AsyncRead + AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut client = self.client(client).await?;
        let copying =
            tokio::io::copy_bidirectional_with_sizes(&mut client, &mut origin, BUFFER_BYTES, BUFFER_BYTES);
        self.bound(async { copying.await.map(drop) }).await
    }
}
