//! Sends another peer the progress of a running opening, the pieces of a file as they are staged, and then the index.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_store::{Cursor, FrameLocation, Place, Staging, StoredTask};
use d7y_transfer::{Feeder, FromMemory, Open, Opening, Region};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::access::pass::Pass;
use crate::failure::{declined, failed, stopping};
use crate::pipeline::staged::may_be_staged;
use crate::progress::{Outcome, Progress, WORKING_EVERY};
use crate::stored::on_disk;

/// A follower that takes none of a file's last pieces for this long gets the index instead. It is shorter than a parent may be silent.
const REST_TIMEOUT: Duration = Duration::from_secs(2);

/// A peer that follows an opening here.
pub struct Follower<'a> {
    asker: Arc<str>,
    pass: Pass,
    send: &'a Feeder,
    /// Staged chunks that it has, or was sent.
    sent: u32,
    /// Those of them that it knows to be proven.
    signed: u32,
    /// The source of those. Another source's chunks need not be the same: after a change it gets no more of them.
    staging: Option<Arc<Staging>>,
    /// Keeps the pieces of a file that it still lacks from being discarded.
    cursor: Option<Arc<Cursor>>,
    /// Each piece in the queue holds a receiver.
    queued: watch::Sender<()>,
    /// On a seed, a piece that was sent counts as read. A node keeps it for its own programs.
    sending_is_reading: bool,
    /// It has named an address at which it passes them on.
    is_relay: bool,
    /// It gets no pieces: it wants none, or the content is a layer.
    is_index_only: bool,
    /// Signs of life that it has seen.
    signs: u64,
    /// The [`Progress::headway`] that it knows of.
    known: u64,
    /// The last [`Opening::Downloaded`] that it was sent.
    downloaded_kib: u32,
    /// True when it knows that bytes come from the origin.
    supplied: bool,
    knows_queue: bool,
    /// The peers that this one follows, as it was told.
    chain: Arc<[String]>,
    /// The [`Progress::width`] that it was told.
    width: u32,
    closing: CancellationToken,
}

impl<'a> Follower<'a> {
    pub fn new(
        open: &Open,
        asker: Arc<str>,
        pass: Pass,
        send: &'a Feeder,
        closing: CancellationToken,
    ) -> Self {
        Self {
            asker,
            pass,
            send,
            sent: open.from,
            signed: 0,
            staging: None,
            cursor: None,
            queued: watch::Sender::new(()),
            sending_is_reading: false,
            is_relay: open.relay.is_some(),
            is_index_only: open.index_only || !open.content.is_verbatim(),
            signs: 0,
            known: 0,
            downloaded_kib: 0,
            supplied: false,
            knows_queue: false,
            chain: Arc::default(),
            width: 0,
            closing,
        }
    }

    pub fn on_seed(self, is_seed: bool) -> Self {
        Self { sending_is_reading: is_seed, ..self }
    }

    /// Passes staged chunks and signs of life on as they are made, until the index is known.
    pub async fn follow(mut self, mut progress: watch::Receiver<Progress>) -> Opening {
        // At the pace of the signs themselves a look could just miss one, and the asker would hear nothing for twice as long.
        let mut every = tokio::time::interval(WORKING_EVERY / 2);
        loop {
            let now = progress.borrow_and_update().clone();
            if let Some(outcome) = now.outcome.clone() {
                return match outcome {
                    Outcome::Ready(layer) => self.finish(layer, &now).await,
                    Outcome::Failed(failure) => failed(failure),
                };
            }
            // What is read here from its origin is finished; what only passes through here comes from elsewhere too.
            let closing = self.closing.is_cancelled();
            if closing && !now.reads_origin() {
                return stopping();
            }
            if now.chain.iter().any(|peer| **peer == *self.asker) {
                return declined("this peer is itself waiting to get the layer from the requesting peer");
            }
            if self.chain != now.chain {
                self.chain = now.chain.clone();
                let _ = self.send.send(Opening::Following(now.chain.to_vec())).await;
            }
            if now.supplied && !std::mem::replace(&mut self.supplied, true) {
                // Who gets pieces sees it by them, and this may be all that another one gets.
                let _ = self.send.send(Opening::Supplied).await;
            }
            if now.is_queued && !now.supplied && !std::mem::replace(&mut self.knows_queue, true) {
                let _ = self.send.send(Opening::Queued).await;
            }
            // Only a follower that gets pieces here needs connections. If it has gone, the next wait notices that.
            if self.staging.is_some() && std::mem::replace(&mut self.width, now.width) != now.width {
                let _ = self.send.send(Opening::Width(now.width)).await;
            }
            let pieces = now.provenance.as_ref().filter(|_| now.staging.is_some() && now.staged_chunks > 0);
            let may_have = match self.pass.check_staged(pieces, &progress, self.send).await {
                Ok(may_have) => may_have,
                Err(refusal) => return refusal,
            };
            if let Some(file) = now.staging.as_ref().filter(|_| !self.is_index_only) {
                self.cursor.get_or_insert_with(|| file.cursor(self.sent).into());
                // The peer that reads the origin may still have the piece. If it has not, the follower waits there for the index.
                if !now.reads_origin()
                    && file.chunk(self.sent).is_some_and(|(_, it)| matches!(it.place, Place::Nowhere))
                {
                    return declined("this peer has discarded the next piece, because its disk is slow");
                }
            }
            // A piece that waited for credit here would keep signs of life and the index waiting, too.
            let has_room = self.send.has_room();
            let passed_on = match (has_room && may_have).then(|| self.next_staged(&now)).flatten() {
                Some(staged) => self.send.send(staged).await.is_ok(),
                None => tokio::select! {
                    changed = progress.changed() => match changed {
                        Ok(()) => true,
                        Err(_) => return stopping(),
                    },
                    () = self.closing.cancelled(), if !closing => true,
                    () = self.send.closed() => false,
                    is_there = self.send.room(), if !has_room => is_there,
                    _ = every.tick() => self.show_signs(&now).await,
                },
            };
            if !passed_on {
                return declined("the requesting peer disconnected");
            }
        }
    }

    async fn finish(mut self, task: Arc<StoredTask>, now: &Progress) -> Opening {
        self.send_rest(now).await;
        if now.had_one_connection {
            let _ = self.send.send(Opening::OneConnection).await;
        }
        self.give(task, None).await
    }

    /// The last word on a task that is here. Its opening may still be `running`.
    pub async fn give(self, task: Arc<StoredTask>, running: Option<watch::Receiver<Progress>>) -> Opening {
        if let Err(refusal) = self.pass.check_task(&task, running, self.send).await {
            return refusal;
        }
        send_small(&task, self.send, self.sent, self.is_relay).await;
        index_of(task).await
    }

    /// The index overtakes queued pieces, and a follower that has it holds no piece back from being discarded. So a file that went through
    /// the write buffer is sent to its end first.
    async fn send_rest(&mut self, now: &Progress) {
        let Some(staging) =
            self.staging.clone().filter(|_| self.cursor.as_ref().is_some_and(|it| it.may_lose_pieces()))
        else {
            return;
        };
        let now = Progress { staged_chunks: staging.len(), staging: Some(staging), ..now.clone() };
        let closing = self.closing.clone();
        let sending = async {
            while let Some(next) = self.next_staged(&now) {
                timeout(REST_TIMEOUT, self.send.send(next)).await.ok()?.ok()?;
            }
            let queued = self.queued.clone();
            while queued.receiver_count() > 0 {
                let before = queued.receiver_count();
                if timeout(REST_TIMEOUT, queued.closed()).await.is_err() && queued.receiver_count() == before
                {
                    return None;
                }
            }
            Some(())
        };
        closing.run_until_cancelled(sending).await;
    }

    fn next_staged(&mut self, now: &Progress) -> Option<Opening> {
        if let Some((&pieces, &signature)) = now.signatures.lock().range(..=self.sent).next_back()
            && pieces > self.signed
        {
            self.signed = pieces;
            return Some(Opening::Signature { pieces, signature });
        }
        let staging =
            now.staging.as_ref().filter(|_| self.sent < now.staged_chunks && !self.is_index_only)?;
        if !Arc::ptr_eq(self.staging.get_or_insert_with(|| staging.clone()), staging) {
            return None;
        }
        let number = self.sent;
        let (chunk, location) =
            staging.chunk(number).filter(|(chunk, _)| may_be_staged(staging.reference(), chunk))?;
        let mut frame = region(location);
        // The piece was discarded.
        if frame.length < chunk.frame_bytes {
            return None;
        }
        self.sent += 1;
        if frame.length > 0 {
            frame.memory = Some(self.find_later(staging, number));
        }
        Some(Opening::Staged { number, record: chunk.encode(), frame })
    }

    /// A piece counts as sent only when it leaves the queue, which can hold thousands. The queue itself keeps no piece in memory.
    fn find_later(&self, staging: &Arc<Staging>, number: u32) -> FromMemory {
        let find = staging.send_later(number, self.cursor.clone(), self.sending_is_reading);
        let queued = self.queued.subscribe();
        FromMemory(Arc::new(move || {
            let _until_sent = &queued;
            find()
        }))
    }

    /// False when the asker is gone.
    async fn show_signs(&mut self, now: &Progress) -> bool {
        let kib = u32::try_from(now.done_bytes().max(now.parent_bytes) >> 10).unwrap_or(u32::MAX);
        if self.is_index_only && std::mem::replace(&mut self.downloaded_kib, kib) < kib {
            let _ = self.send.send(Opening::Downloaded { kib }).await;
        }
        let seen = std::mem::replace(&mut self.signs, now.signs);
        let known = std::mem::replace(&mut self.known, now.headway());
        // Who gets no chunks hears that some have come: a peer may be at work for hours, and get nowhere.
        let sign = if known < now.headway() { Opening::Supplied } else { Opening::Working };
        seen == now.signs || self.send.send(sign).await.is_ok()
    }
}

/// Sends the piece of a small file ahead of its index, which spares the asker a second connection: unless it has the piece, or names
/// no address as a relay, and so takes nothing that it has not asked for.
async fn send_small(file: &StoredTask, send: &Feeder, has: u32, is_relay: bool) {
    if file.is_small()
        && has == 0
        && is_relay
        && let Some(record) = file.held_chunks().and_then(|chunks| Some(chunks.first()?.encode()))
        && let Some(location) = file.frame(0)
    {
        // An asker that went away needs no piece.
        let _ = send.send(Opening::Staged { number: 0, record, frame: region(location) }).await;
    }
}

/// Read and hashed on the blocking pool: an index may be as large as 128 MiB. A thousand nodes that start one image share it.
async fn index_of(task: Arc<StoredTask>) -> Opening {
    struct Shared(Arc<Vec<u8>>);
    impl AsRef<[u8]> for Shared {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    let signed = on_disk(move || task.shared_index()).await;
    signed.map_or_else(failed, |signed| Opening::Index(Bytes::from_owner(Shared(signed))))
}

pub fn region(location: FrameLocation) -> Region {
    let FrameLocation { file, place, offset, length, is_compressible } = location.clone();
    let memory =
        matches!(place, Place::Memory(_)).then(|| FromMemory(Arc::new(move || location.in_memory())));
    Region { file, offset, length, is_compressible, memory }
}

#[cfg(test)]
mod tests;
