//! The snapshotter's last starts of containers, which only pass through here on their way to the console.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use d7y_proto::observe::Vitals;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// Less than the scheduler waits.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Half of what a message to the scheduler may have.
const MAX_BYTES: u32 = 2 << 20;

/// The socket of `OfferStarts` in `local.proto`, and the numbers of `SetColdStarts`.
#[derive(Default)]
pub struct Starts {
    socket: Mutex<Option<UnixStream>>,
    cold: Mutex<Vec<u64>>,
}

impl Starts {
    pub fn set_cold(&self, counts: &[u64]) {
        *self.cold.lock() = counts.iter().copied().take(Vitals::COLD_START_CLASSES).collect();
    }

    pub fn cold(&self) -> Vec<u64> {
        self.cold.lock().clone()
    }

    pub fn offered(&self, socket: OwnedFd) -> io::Result<()> {
        let socket = std::os::unix::net::UnixStream::from(socket);
        socket.set_nonblocking(true)?;
        *self.socket.lock() = Some(UnixStream::from_std(socket)?);
        Ok(())
    }

    /// JSON. A socket that does not give it whole is closed, so that another is offered.
    pub async fn ask(&self) -> Option<String> {
        let mut socket = self.socket.lock().take()?;
        let asking = async {
            socket.write_u8(0).await.ok()?;
            let mut json =
                vec![0; socket.read_u32().await.ok().filter(|bytes| *bytes <= MAX_BYTES)? as usize];
            socket.read_exact(&mut json).await.ok()?;
            String::from_utf8(json).ok()
        };
        let json = tokio::time::timeout(ANSWER_TIMEOUT, asking).await.ok()??;
        self.socket.lock().get_or_insert(socket);
        Some(json)
    }
}
