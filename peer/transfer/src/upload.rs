//! Writes the batches of a server connection to its socket.
//!
//! On a fast link, the next batches are read and compressed on other cores while one is sent. On a slow link that would gain nothing,
//! hold memory, and send chunks that the client has cancelled meanwhile.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

use crate::codec::WireError;
use crate::lanes::LaneReceivers;
use crate::provider::{Provider, Region};
use crate::throttle::Throttle;
use crate::wire::Writer;
use crate::zero_copy::DirectSocket;

/// The batches of one lane that a connection reads at once on a fast link.
static BATCHES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from).clamp(2, 4));
/// A link is fast while the socket takes batches at this rate, 2 Gbit/s. A slower one counts too while compression cannot fill it.
const FAST_BYTES_PER_SECOND: f64 = 250e6;
/// The rate is measured over this many bytes, which is several times what a socket takes at once from any link.
const SAMPLE_BYTES: usize = 1 << 20;

/// Sends until all senders are gone or the socket fails.
pub(crate) async fn write_lanes(
    mut lanes: LaneReceivers,
    mut output: Output,
    provider: Arc<impl Provider>,
) -> Result<(), WireError> {
    let (is_direct, upload, mut batches) = (output.direct.is_some(), output.upload.clone(), 1);
    // Under an upload limit frames are copied, so that they can be paid for in portions.
    let takes_regions = || is_direct && upload.portion() == usize::MAX;
    let (mut bytes, mut sending) = (0, Duration::ZERO);
    while let Some(filled) = lanes.next_batch(batches, takes_regions).await? {
        let (began, (buffer, regions)) = (Instant::now(), filled.parts());
        output.send(buffer, regions).await?;
        sending += began.elapsed();
        bytes += buffer.len() + regions.iter().map(|(_, region)| region.length as usize).sum::<usize>();
        if bytes >= SAMPLE_BYTES {
            batches = if bytes as f64 > sending.as_secs_f64() * FAST_BYTES_PER_SECOND { *BATCHES } else { 1 };
            (bytes, sending) = (0, Duration::ZERO);
        }
        filled.sent(&*provider);
    }
    Ok(output.writer.shutdown().await?)
}

/// The socket of a connection, and the limits on writing to it.
pub(crate) struct Output {
    pub writer: Writer,
    pub direct: Option<DirectSocket>,
    /// The connection fails when it takes no byte for this long.
    pub stall: Duration,
    pub upload: Throttle,
}

impl Output {
    async fn send(&mut self, buffer: &[u8], regions: &[(usize, Region)]) -> Result<(), WireError> {
        if !regions.is_empty() {
            return self.write(buffer, regions).await;
        }
        for portion in buffer.chunks(self.upload.portion()) {
            self.upload.pay(portion.len()).await;
            self.write(portion, &[]).await?;
        }
        Ok(())
    }

    async fn write(&mut self, mut buffer: &[u8], regions: &[(usize, Region)]) -> Result<(), WireError> {
        if let Some(direct) = &mut self.direct {
            direct.send(std::mem::take(&mut buffer), regions, self.stall).await?;
        }
        write_all(&mut self.writer, buffer, self.stall).await
    }
}

async fn write_all(
    socket: &mut (impl AsyncWrite + Unpin),
    mut buffer: &[u8],
    stall: Duration,
) -> Result<(), WireError> {
    while !buffer.is_empty() {
        let written = tokio::time::timeout(stall, socket.write(buffer)).await;
        match written.map_err(|_| WireError::Stalled)?? {
            0 => return Err(std::io::Error::from(std::io::ErrorKind::WriteZero).into()),
            n => buffer = &buffer[n..],
        }
    }
    let flushed = tokio::time::timeout(stall, socket.flush()).await;
    Ok(flushed.map_err(|_| WireError::Stalled)??)
}
