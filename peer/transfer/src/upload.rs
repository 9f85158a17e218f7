//! Writes the batches of a server connection to its socket, and hands bulk batches to the connections that have joined it.
//!
//! While connections are joined, the next batches are read and compressed on other cores while one is sent. On a slow link that would gain
//! nothing, hold memory, and send chunks that the client has cancelled meanwhile.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use d7y_types::Lane;
use tokio::io::AsyncWriteExt;
use tokio::sync::{mpsc, oneshot, watch};

use crate::codec::{Header, Kind, WireError};
use crate::lanes::{Filled, LaneReceivers};
use crate::provider::{Provider, Region};
use crate::throttle::Throttle;
use crate::wire::Writer;
use crate::zero_copy::DirectSocket;

/// The batches of one lane that a connection reads at once while others have joined it.
static BATCHES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from).clamp(2, 4));

/// A joined connection's offer to write one batch.
pub(crate) type FreeSocket = oneshot::Sender<Batch>;

pub(crate) struct Batch {
    filled: Filled,
    /// Present where the client has to keep the order of the batches.
    number: Option<u32>,
}

/// The connections that have joined one.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Members {
    pub count: usize,
    /// One has ended with a batch that may be lost.
    pub has_failed: bool,
}

pub(crate) struct Joined {
    pub slots: mpsc::UnboundedReceiver<FreeSocket>,
    pub members: watch::Receiver<Members>,
    /// The connection opens a task, whose pieces have an order.
    pub is_ordered: bool,
}

/// Sends until all senders are gone, and returns the socket. While others have joined it, this connection carries only the demand lane, so
/// that a container's read waits behind no bulk data.
pub(crate) async fn write_lanes(
    mut lanes: LaneReceivers,
    mut output: Output,
    Joined { mut slots, mut members, is_ordered }: Joined,
    provider: Arc<impl Provider>,
) -> Result<Output, WireError> {
    let (is_direct, upload) = (output.direct.is_some(), output.upload.clone());
    // Under an upload limit frames are copied, so that they can be paid for in portions.
    let takes_regions = || is_direct && upload.portion() == usize::MAX;
    let (mut slot, mut numbered) = (None::<FreeSocket>, 0_u64);
    loop {
        let Members { count, has_failed } = *members.borrow_and_update();
        if has_failed {
            return Err(std::io::Error::other("a joined connection has failed").into());
        }
        // The offer of a connection that has left would put its batch on this one, and all others would wait for that.
        slot.take_if(|slot| slot.is_closed());
        // Joined connections cannot make pieces arrive sooner. Their slow start would delay the pieces, and a full link never catches up.
        let count = if lanes.keeps_up() { 0 } else { count };
        let lowest = if count == 0 || slot.is_some() { Lane::Background } else { Lane::Demand };
        let next = async {
            match lanes.next_batch(lowest, if count > 0 { *BATCHES } else { 1 }, takes_regions).await {
                Ok(None) if lowest == Lane::Demand => std::future::pending().await,
                next => next,
            }
        };
        let next = tokio::select! {
            biased;
            Some(offered) = slots.recv(), if slot.is_none() => {
                slot = Some(offered);
                continue;
            }
            Ok(()) = members.changed() => continue,
            next = next => next?,
        };
        let Some((lane, filled)) = next else { break };
        let length = filled.bytes();
        let is_numbered = is_ordered && length > 0 && (count > 0 || numbered > 0);
        let mut batch = Batch { filled, number: is_numbered.then_some(numbered as u32) };
        numbered += u64::from(is_numbered);
        // The first numbered batch stays on this connection, behind those without a number.
        let may_leave = count > 0 && lane != Lane::Demand && length > 0 && (!is_ordered || numbered > 1);
        if let Some(slot) = slot.take_if(|_| may_leave) {
            let Err(refused) = slot.send(batch) else { continue };
            batch = refused;
        }
        output.send_batch(batch, &*provider).await?;
    }
    Ok(output)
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
    pub async fn send_batch(
        &mut self,
        Batch { filled, number }: Batch,
        provider: &impl Provider,
    ) -> Result<(), WireError> {
        if let Some(number) = number {
            self.say(Header::new(Kind::Batch, filled.bytes() as u32, number, 0)).await?;
        }
        match filled.parts() {
            (buffer, []) => {
                for portion in buffer.chunks(self.upload.portion()) {
                    self.upload.pay(portion.len()).await;
                    self.write(portion, &[]).await?;
                }
            }
            (buffer, regions) => self.write(buffer, regions).await?,
        }
        filled.sent(provider);
        Ok(())
    }

    /// Sends a frame without a payload.
    pub async fn say(&mut self, header: Header) -> Result<(), WireError> {
        self.write(&header.encode(), &[]).await
    }

    pub async fn close(mut self) -> Result<(), WireError> {
        Ok(self.writer.shutdown().await?)
    }

    async fn write(&mut self, mut buffer: &[u8], regions: &[(usize, Region)]) -> Result<(), WireError> {
        if let Some(direct) = &mut self.direct {
            direct.send(std::mem::take(&mut buffer), regions, self.stall).await?;
        }
        while !buffer.is_empty() {
            let written = tokio::time::timeout(self.stall, self.writer.write(buffer)).await;
            match written.map_err(|_| WireError::Stalled)?? {
                0 => return Err(std::io::Error::from(std::io::ErrorKind::WriteZero).into()),
                n => buffer = &buffer[n..],
            }
        }
        let flushed = tokio::time::timeout(self.stall, self.writer.flush()).await;
        Ok(flushed.map_err(|_| WireError::Stalled)??)
    }
}
