//! The snapshotter's last starts of containers, which only pass through here on their way to the console.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// Less than the scheduler waits.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Half of what a message to the scheduler may have.
const MAX_BYTES: u32 = 2 << 20;

/// The socket of `OfferStarts` in `local.proto`.
#[derive(Default)]
pub struct Starts(Mutex<Option<UnixStream>>);

impl Starts {
    pub fn offered(&self, socket: OwnedFd) -> io::Result<()> {
        let socket = std::os::unix::net::UnixStream::from(socket);
        socket.set_nonblocking(true)?;
        *self.0.lock() = Some(UnixStream::from_std(socket)?);
        Ok(())
    }

    /// JSON. A socket that does not give it whole is closed, so that another is offered.
    pub async fn ask(&self) -> Option<String> {
        let mut socket = self.0.lock().take()?;
        let asking = async {
            socket.write_u8(0).await.ok()?;
            let mut json =
                vec![0; socket.read_u32().await.ok().filter(|bytes| *bytes <= MAX_BYTES)? as usize];
            socket.read_exact(&mut json).await.ok()?;
            String::from_utf8(json).ok()
        };
        let json = tokio::time::timeout(ANSWER_TIMEOUT, asking).await.ok()??;
        self.0.lock().get_or_insert(socket);
        Some(json)
    }
}
