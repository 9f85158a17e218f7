//! The server's side of joined connections, which carry batches for another connection of the same client.
//!
//! Each connection has a [`Group`]. A joined connection offers a [`FreeSocket`] to it whenever its socket is free, and writes the batch that
//! it gets in its own task. So a slow flow gets fewer batches, and encryption spreads over the cores.

use std::collections::HashMap;
use std::sync::Arc;

use d7y_concurrency::JOINED_PER_SERVER;
use d7y_identity::Party;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use crate::codec::{
    Header, JOINED, Kind, LEFT, MAX_CONNECTION_NUMBER, MAX_REQUEST_BYTES, WireError, read_frame,
};
use crate::provider::Provider;
use crate::ticket::Channel;
use crate::upload::{Batch, FreeSocket, Members, Output};
use crate::wire::Reader;

/// The connections of one server that others may join.
#[derive(Clone)]
pub(crate) struct Groups {
    state: Arc<Mutex<GroupTable>>,
    places: Arc<Semaphore>,
}

#[derive(Default)]
struct GroupTable {
    last_number: u32,
    by_number: HashMap<u32, OpenGroup>,
}

#[derive(Clone)]
struct OpenGroup {
    /// Without TLS anybody can compute the proof, so only the same host may join.
    party: Party,
    channel: Channel,
    /// Batches are read for one kind of socket.
    is_direct: bool,
    /// Bounded by the places, because each joined connection offers one slot at a time.
    slots: mpsc::UnboundedSender<FreeSocket>,
    members: watch::Sender<Members>,
}

/// A connection's registration, until this is dropped.
pub(crate) struct Group {
    groups: Groups,
    pub number: u32,
}

/// A joined connection's part in a group. Unless it has ended in order, dropping it fails the group, because a batch may be lost.
struct Member {
    entry: OpenGroup,
    has_left: bool,
    _place: OwnedSemaphorePermit,
}

impl Default for Groups {
    fn default() -> Self {
        Self { state: Arc::default(), places: Arc::new(Semaphore::new(JOINED_PER_SERVER)) }
    }
}

impl Groups {
    /// Registers a connection. Also returns the slots that its members offer, and their count.
    pub fn open(
        &self,
        party: Party,
        channel: Channel,
        is_direct: bool,
    ) -> (Group, mpsc::UnboundedReceiver<FreeSocket>, watch::Receiver<Members>) {
        let ((slots, offered), (members, count)) =
            (mpsc::unbounded_channel(), watch::channel(Members::default()));
        let mut state = self.state.lock();
        let mut number = state.last_number % MAX_CONNECTION_NUMBER + 1;
        while state.by_number.contains_key(&number) {
            number = number % MAX_CONNECTION_NUMBER + 1;
        }
        state.last_number = number;
        state.by_number.insert(number, OpenGroup { party, channel, is_direct, slots, members });
        (Group { groups: self.clone(), number }, offered, count)
    }

    /// Serves a connection whose first request is a Join, until the client leaves or the group ends.
    pub async fn serve(
        &self,
        party: &Party,
        reader: &mut Reader,
        mut output: Output,
        provider: &impl Provider,
    ) -> Result<(), WireError> {
        let request = tokio::time::timeout(output.stall, read_frame(reader, MAX_REQUEST_BYTES)).await;
        let (header, proof) = request.map_err(|_| WireError::Stalled)??;
        if let Some(member) = self.admit(party, header.stream, &proof, output.direct.is_some()) {
            output.say(Header::new(Kind::Join, 0, JOINED, 0)).await?;
            member.write_batches(reader, &mut output, provider).await?;
        }
        output.say(Header::new(Kind::Join, 0, LEFT, 0)).await?;
        let stall = output.stall;
        output.close().await?;
        // Closing with unread bytes would reset the connection, and take back what the client has not received yet.
        let _ = tokio::time::timeout(stall, tokio::io::copy(reader, &mut tokio::io::sink())).await;
        Ok(())
    }

    fn admit(&self, party: &Party, number: u32, proof: &[u8], is_direct: bool) -> Option<Member> {
        let entry = self.state.lock().by_number.get(&number).cloned();
        let entry = entry.filter(|entry| {
            entry.party == *party && entry.channel.is(proof) && entry.is_direct == is_direct
        })?;
        let _place = self.places.clone().try_acquire_owned().ok()?;
        entry.members.send_modify(|members| members.count += 1);
        Some(Member { entry, has_left: false, _place })
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.groups.state.lock().by_number.remove(&self.number);
    }
}

impl Member {
    /// Writes batches until the client sends its second Join, or the group ends.
    async fn write_batches(
        mut self,
        reader: &mut Reader,
        output: &mut Output,
        provider: &impl Provider,
    ) -> Result<(), WireError> {
        let mut leaving = std::pin::pin!(read_frame(reader, 0));
        let mut is_last = false;
        while !is_last {
            let (slot, mut given) = oneshot::channel::<Batch>();
            let _ = self.entry.slots.send(slot);
            let batch = tokio::select! {
                biased;
                request = &mut leaving => {
                    if request?.0.kind != Kind::Join {
                        return Err(WireError::Protocol("a request on a joined connection"));
                    }
                    is_last = true;
                    given.close();
                    given.try_recv().ok()
                }
                batch = &mut given => batch.ok(),
            };
            let Some(batch) = batch else { break };
            output.send_batch(batch, provider).await?;
        }
        self.has_left = true;
        Ok(())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.entry.members.send_modify(|members| {
            members.count -= 1;
            members.has_failed |= !self.has_left;
        });
    }
}
