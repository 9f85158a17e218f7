//! The core's errands for tasks that no peer holds whole: another peer is asked to read the origin, or this one does.

use std::sync::Arc;

use d7y_origin::Contact;
use d7y_peer_core::{Consent, Errand, Parent, Reread, Stock, TaskEvent};
use d7y_store::{Scrub, StoreError, StoredTask};

use super::Downloader;
use super::ensure::Lost;
use super::requests::NoConsent;
use crate::failure::{OpenFailure, chain, unavailable};
use crate::fetch::dedup::Urgency;
use crate::fetch::handle::{Command, Work};
use crate::origin::is_local;
use crate::origin::names::Asker;
use crate::stored::on_disk;

impl Downloader {
    /// Another peer's readers want pieces that no peer holds, `first` before the others. Ok when this peer sees to it.
    pub(crate) async fn asked_to_read(
        &self,
        task: Arc<StoredTask>,
        asker: Arc<str>,
        first: Option<u32>,
    ) -> Result<(), OpenFailure> {
        // The loop does not wait for the disk.
        let _awake = if self.store.present(&task).is_full() { None } else { self.wake(&task).await.ok() };
        let answer = self.fetcher().ask(|reply| Command::AskedToRead { task, asker, first, reply }).await;
        answer.unwrap_or_else(|| Err(unavailable("this peer is stopping")))
    }

    /// Does a job in a task of its own, and tells the loop of its end.
    pub(super) fn begin(self: &Arc<Self>, task: Arc<StoredTask>, work: Work) {
        let this = self.clone();
        self.context.parts.tasks.background("back to source", async move { this.work(task, work).await });
    }

    async fn work(&self, task: Arc<StoredTask>, work: Work) {
        let event = match work {
            Work::Errand(Errand::Ask { peer, first }) => {
                let answer = self.ask_to_read(&peer, &task, first).await;
                TaskEvent::Answered(peer, answer)
            }
            Work::Errand(Errand::Gather) => {
                self.gather(&task).await;
                TaskEvent::Gathered(self.context.stock(&task))
            }
            Work::Errand(Errand::TakeSlot) => return self.take_slot(task).await,
            Work::Errand(Errand::Recheck) => return self.find_damage(&task).await,
            Work::Read { slot: _slot, pieces } => {
                let (contact, has) =
                    (Contact::default(), |number: &u32| self.store.has_piece(&task, *number));
                let lacked = Vec::from_iter(pieces.needed.clone().filter(|number| !has(number)));
                match self.read_again(&task, pieces, &contact).await {
                    Err(failure) if contact.is_unreachable() => TaskEvent::OriginUnreachable(failure),
                    outcome => {
                        // The core backs off after a read that leaves pieces missing. Buffered ones are not, and a piece that was
                        // discarded during the read is no sign that another read would fail.
                        let stock = self.context.stock(&task);
                        let is_whole = stock.is_whole || lacked.iter().all(has);
                        TaskEvent::OriginRead(outcome, Stock { is_whole, ..stock })
                    }
                }
            }
        };
        self.fetcher().send(Command::Ended(task, event)).await;
    }

    async fn ask_to_read(&self, peer: &Parent, layer: &StoredTask, first: Option<u32>) -> Consent {
        let (task, content, address) = (layer.digest(), layer.reference(), &*peer.address);
        if is_local(content) {
            return Consent::Refuses;
        }
        // The token that it was lent for the layer's metadata may have ended since.
        let grant = if layer.has_spans() { self.access.grant_for(peer, content).await } else { None };
        let Err(error) = self.request_read(address, content, first, grant).await else {
            tracing::debug!(layer = %task, peer = address, "another peer will download a layer's missing data from the origin");
            return Consent::SeesToIt;
        };
        tracing::debug!(layer = %task, peer = address, error = chain(&error), "a peer refused or failed to download missing pieces from the origin");
        match error {
            NoConsent::Refused(_) => Consent::Refuses,
            NoConsent::Unanswered(_) => Consent::Silent,
        }
    }

    /// Of a seekable layer the asker says which pieces it wants.
    async fn gather(&self, task: &Arc<StoredTask>) {
        if task.has_spans() {
            return self.engage(task).await;
        }
        self.context.begin_recheck(task);
        self.dedup.look_and_take(task, Urgency::Now).await;
        let bits = self.store.present(task);
        let missing = (0..bits.len()).filter(|number| !bits.get(*number)).collect();
        self.complete(task.clone(), missing).await;
    }

    async fn take_slot(&self, task: Arc<StoredTask>) {
        let content = task.reference();
        let (slots, registry, repository) =
            (self.context.reads.slots.back_to_source(content), content.host(), content.repository());
        let (slot, has_waited) = match slots.try_acquire(registry, repository) {
            Some(slot) => (slot, false),
            None => (slots.acquire(registry, repository).await, true),
        };
        self.fetcher().send(Command::Slot { task, slot, has_waited }).await;
    }

    /// Under each of the task's names, until one helps.
    async fn read_again(
        &self,
        layer: &Arc<StoredTask>,
        pieces: Reread,
        contact: &Contact,
    ) -> Result<(), OpenFailure> {
        let (_under_way, task) = (self.context.parts.tasks.shutdown().delay_stop(), layer.digest());
        tracing::warn!(layer = %task, "no peer has the requested data; downloading it from the origin again");
        let mut refused = None;
        for name in self.context.reads.names.of(layer.reference()) {
            let is_foreign = name.is_hearsay && name.content.host() != layer.reference().host();
            let mut reads = self.context.reads.named_by(if is_foreign { Asker::Peer } else { Asker::Local });
            reads.origin = Arc::new(reads.origin.for_containers().noting(contact));
            match reads.read_again(layer, &name, self.fetcher(), pieces.clone()).await {
                Ok(()) => return Ok(()),
                Err(failure) => drop(refused.get_or_insert(failure)),
            }
        }
        let Some(failure) = refused else { return Ok(()) };
        tracing::warn!(layer = %task, error = failure.message, "failed to download the missing pieces from the origin");
        let cause = format!("the origin did not send the missing pieces: {}", failure.message);
        self.context.reads.metrics.tally.note_obstacle(task, cause, true);
        Err(failure)
    }

    /// Hashes all of a task: pieces that the disk has changed are found now, and asked for.
    async fn find_damage(&self, task: &Arc<StoredTask>) {
        let _turn = self.hashing_turn().await;
        let (store, checked) = (self.store.clone(), task.clone());
        let files = move || Scrub::begin(&store, &checked)?.check_files();
        if let Ok(Ok(false)) = tokio::task::spawn_blocking(files).await
            && let Err(error) = self.replace_index(task).await
        {
            tracing::warn!(layer = %task.digest(), error = chain(&error), "failed to replace a layer's damaged index");
        }
        let (store, checked) = (self.store.clone(), task.clone());
        let check = move || {
            let (mut scrub, mut lost) = (Scrub::begin(&store, &checked)?, Lost::default());
            for number in 0..checked.chunk_count() {
                lost.note(number, &scrub.check(number)?);
            }
            Ok::<_, StoreError>(lost)
        };
        match on_disk(check).await {
            Ok(lost) => drop(self.refetch(task, lost).await),
            Err(failure) => {
                tracing::warn!(layer = %task.digest(), error = failure.message, "failed to verify a cached layer");
            }
        }
    }
}
