//! The core's orders to one opening, carried out: parents are asked and the origin is read until the task's table is here.

use std::sync::Arc;

use d7y_origin::TreeProtocol;
use d7y_peer_core::policy::{INTAKE_EVERY, STOCK_EVERY};
use d7y_peer_core::{Headway, Kind, Order, Parent, ReadTerms, Refusal};
use d7y_proto::scheduler::inventory::State;
use d7y_store::StoredTask;
use d7y_types::{Content, FailureCode, TaskId};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use super::Opener;
use super::follow::{NotReceived, Terms, gives_up};
use crate::failure::OpenFailure;
use crate::metrics::opened;
use crate::origin::key::KeyKind;
use crate::origin::names::{self, Name};
use crate::origin::{blob_of, containerd_can_pull, is_guarded, is_local};
use crate::progress::reporter::Reporter;

impl Opener {
    /// Carries out the core's orders until the task's table is here.
    pub(super) async fn obtain(
        self: &Arc<Self>,
        content: &Content,
        reporter: &Reporter,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        let mut kind = self.kind_of(content);
        // The lease of an inherited layer covers its blob, which the seed would fail to read too.
        if is_local(content) || matches!(kind, Kind::InheritedBlob { .. }) {
            // Boxed, so that this future does not hold a second one of that size.
            return Box::pin(self.read_origin(content, reporter, kind.read(self.parts.config.role()))).await;
        }
        let mut orders =
            self.downloader.fetcher().open(content.task(), kind, self.has_room_for(content).await).await;
        let mut order = next_order(&mut orders, reporter).await;
        let (mut asked, mut seed_failure, mut inherited_blob) = (content.clone(), None, None);
        loop {
            let inheritance = match order {
                Order::Read(read) if read.is_inherited => self.inherit(content, read.is_repeated),
                _ => None,
            };
            if matches!(order, Order::Read(_)) {
                inherited_blob = inheritance.as_ref().map(|read| read.blob);
                reporter.reads_in(self.downloader.fetcher().zone(content.task()).await);
            }
            let headway = match order {
                Order::Ask(ref parent) => match self.ask(parent, &asked, reporter, &mut orders).await {
                    Ok(ready) => {
                        self.unshared.note(content, None);
                        return Ok(ready);
                    }
                    Err(refusal) => {
                        seed_failure = failure_to_read(parent, &refusal).or(seed_failure);
                        if let Some(renewed) = Box::pin(self.renewed_url(&asked, &refusal, reporter)).await? {
                            asked = renewed;
                            continue;
                        }
                        Some(Headway::Refused(refusal))
                    }
                },
                Order::Read(read) => tokio::select! {
                    biased;
                    outcome = self.read_origin(content, reporter, read) => match outcome {
                        Ok(ready) => {
                            self.unshared.note(content, seed_failure);
                            return Ok(ready);
                        }
                        Err(failure) => Some(Headway::ReadFailed(failure)),
                    },
                    next = next_order(&mut orders, reporter) => {
                        order = next;
                        continue;
                    }
                },
                Order::HandOver => {
                    self.hand_over(content, reporter, inherited_blob.take()).await;
                    None
                }
                Order::RideOut { counts_followers } => {
                    order = tokio::select! {
                        next = reporter.while_working(next_order(&mut orders, reporter)) => next,
                        never = self.report_followers(content, reporter), if counts_followers => match never {},
                    };
                    continue;
                }
                Order::GiveUp(failure) => return Err(failure),
                // Of a parent that is asked no more.
                Order::Leave | Order::Supplied | Order::Declined(_) => None,
            };
            let before = std::mem::replace(&mut kind, self.kind_of(content));
            for headway in (kind != before).then_some(Headway::Became(kind)).into_iter().chain(headway) {
                self.upstream.tell(content.task(), headway).await;
            }
            order = next_order(&mut orders, reporter).await;
        }
    }

    /// The content as the core's rules tell it apart. That of a blob depends on the clients that wait for it at present.
    pub(super) fn kind_of(&self, content: &Content) -> Kind {
        let (task, inherited) = (content.task(), &self.openings.inherited);
        match content {
            _ if containerd_can_pull(content) => Kind::Layer,
            _ if !content.is_verbatim() => Kind::OtherLayer,
            _ if inherited.layer_of(task).is_some() => {
                Kind::InheritedBlob { is_trial: inherited.is_trial(task) }
            }
            _ if self.mirrored_blobs.has(task) => Kind::MirroredBlob,
            _ if blob_of(content).is_some() => Kind::Blob,
            _ => Kind::File,
        }
    }

    /// The newer URL with which to ask a parent again, if its refusal means that a signed URL has expired.
    ///
    /// This peer must not find that out by reading the file: the scheduler would give it the origin lease, and it would download with
    /// the next URL what the parent later downloads again.
    ///
    /// # Errors
    /// The origin's refusal, if no caller has named a newer URL yet.
    async fn renewed_url(
        &self,
        asked: &Content,
        refusal: &Refusal,
        reporter: &Reporter,
    ) -> Result<Option<Content>, OpenFailure> {
        let is_denied =
            matches!(refusal, Refusal::Failed(failure) if failure.code == FailureCode::Unauthorized);
        if !is_denied || !is_guarded(asked) || asked.url().and_then(TreeProtocol::of).is_some() {
            return Ok(None);
        }
        let Some(expiry) = reporter.while_working(self.access.origin_refusal(asked)).await else {
            return Ok(None);
        };
        self.origin_reads.names.note_refusal(asked, &expiry);
        let is_newer = |name: &Name| {
            name.refusal.is_none() && name.content != *asked && asked.is_at_same_place(&name.content)
        };
        let newer = self.origin_reads.names.of(asked).into_iter().find(is_newer);
        newer.map(|name| Some(name.content)).ok_or(expiry)
    }

    async fn ask(
        &self,
        parent: &Parent,
        content: &Content,
        reporter: &Reporter,
        orders: &mut mpsc::Receiver<Order>,
    ) -> Result<Arc<StoredTask>, Refusal> {
        let received = tokio::select! {
            received = self.receive_with_rights(parent, content, reporter) => received,
            // While a parent is asked there is no other order than to leave it.
            _ = next_order(orders, reporter) => Err(gives_up("the peer that downloads from the origin for the cluster makes no progress")),
        };
        reporter.follows([]);
        match &received {
            Ok(_) => self.parts.metrics.opened(opened::RECEIVED),
            Err(refusal) => {
                tracing::debug!(layer = %content.task(), parent = %parent.address, ?refusal, "failed to download the layer from a parent peer");
            }
        }
        received
    }

    /// Asks a parent again with a ticket when it wants one, and with a token when it lacks a login.
    async fn receive_with_rights(
        &self,
        parent: &Parent,
        content: &Content,
        reporter: &Reporter,
    ) -> Result<Arc<StoredTask>, Refusal> {
        let mut terms = Terms { key: self.access.known_key(content), grant: None };
        loop {
            match self.upstream.receive(parent, content, terms.clone(), reporter).await {
                Ok(ready) => return Ok(ready),
                Err(NotReceived::TicketWanted) => {
                    self.access.note_ticket_wanted(content);
                    if terms.key.is_some() {
                        self.access.forget_key(content);
                        let problem = "another peer refused this peer's proof of access, because its copy differs from the origin's";
                        return Err(Refusal::Failed(OpenFailure::new(FailureCode::Unauthorized, problem)));
                    }
                    let key =
                        reporter.while_working(self.access.key_by(content, KeyKind::of(content)[0])).await;
                    terms.key = Some(key.map_err(Refusal::Failed)?);
                }
                Err(NotReceived::Refused(refusal @ Refusal::Failed(OpenFailure { code, .. })))
                    if terms.grant.is_none() && self.access.may_help(content, code) =>
                {
                    let grant =
                        terms.grant.insert(self.access.grant_for(parent, content).await.ok_or(refusal)?);
                    if !grant.authorization.is_empty() && self.access.asks_for_tickets() {
                        self.read_key_early(content);
                    }
                }
                Err(NotReceived::Refused(refusal)) => return Err(refusal),
            }
        }
    }

    /// A seed that needs a token for a layer will want a ticket for it. The key is read while the seed opens the layer, and then remembered.
    fn read_key_early(&self, content: &Content) {
        let (access, content) = (self.access.clone(), content.clone());
        let read = async move { drop(access.key_by(&content, KeyKind::of(&content)[0]).await) };
        self.parts.tasks.background("read an access key", read);
    }

    async fn read_origin(
        self: &Arc<Self>,
        content: &Content,
        reporter: &Reporter,
        ReadTerms { replies, replies_after_bad, is_shared, is_repeated, .. }: ReadTerms,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        // Before the slot: whoever waits for one has taken the lease all the same.
        // Who only makes a table for himself leaves it where it is.
        if !(is_shared && content.is_seekable()) {
            self.parts.cluster.announce(content.task(), State::Ingesting);
        }
        let mut refused = None;
        let from_blob = is_shared
            || self.openings.inherited.has_layer(content.task())
            || self.upstream.built_from_blobs.has(content.task());
        // What somebody else's image is called is no way to it, though this peer may be logged in there.
        let known = self.origin_reads.names.of(content);
        for name in known.into_iter().filter(|name| names::is_same(&name.content, content)) {
            if from_blob && let Some(ready) = Box::pin(self.read_shared(&name.content, reporter)).await {
                self.parts.metrics.opened(opened::RECEIVED);
                return Ok(ready);
            }
            if let Some(failure) = self.failure_of_inherited_blob(&name.content) {
                refused.get_or_insert(failure);
                continue;
            }
            let replies = if reporter.meter.had_bad_reply() { replies_after_bad } else { replies };
            let mut reads = self.origin_reads.clone();
            if is_repeated {
                reads.origin = Arc::new(reads.origin.for_retrying_caller());
            }
            let image = self.upstream.image_of(content);
            if let Some(manifest) = image {
                reads.origin = Arc::new(reads.origin.for_image(manifest));
            }
            reads.blob_copy = self.begin_blob_copy(&name.content);
            let read = async {
                let _slot = self.origin_reads.slots.opening(&name.content, image).await;
                let _under_way = self.parts.tasks.shutdown().delay_stop();
                reporter.meter.reset();
                tokio::select! {
                    read = reads.read(&name, reporter, replies) => read,
                    never = self.report_intake(content, reporter) => match never {},
                }
            };
            let read = Box::pin(read);
            let work = async {
                tokio::select! {
                    biased;
                    read = read => read,
                    never = reads.report_queueing(&name.content, reporter) => match never {},
                }
            };
            match reporter.while_working(work).await {
                Ok(ready) => {
                    self.parts.metrics.opened(opened::INGESTED);
                    self.access.classify_read(&ready, &name.content).await;
                    // Whoever was to read its metadata may not be able to read its data either.
                    if ready.has_spans() && !is_shared {
                        self.downloader.dedup().look(&ready).await;
                        self.downloader.fetcher().read_alone(ready.clone()).await;
                    }
                    return Ok(ready);
                }
                // Under whatever name.
                Err(failure) if failure.code == FailureCode::NotTaken => return Err(failure),
                Err(failure) => drop(refused.get_or_insert(failure)),
            }
        }
        Err(refused.unwrap_or_else(|| {
            OpenFailure::new(FailureCode::NotFound, "no registry or URL is known for the layer or file")
        }))
    }

    /// Tells the core how a read of the origin goes, for as long as it is polled.
    async fn report_intake(&self, content: &Content, reporter: &Reporter) -> std::convert::Infallible {
        let mut every = tokio::time::interval(INTAKE_EVERY);
        every.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let headway = tokio::select! {
                _ = every.tick() => {
                    let mut intake = reporter.meter.intake(content, reporter.waiting_peers());
                    intake.waits_for_origin &= !self.origin_reads.holds_back(content);
                    Headway::Intake(intake)
                }
                () = reporter.meter.next_bad_reply() => Headway::BadReply,
            };
            let leased = self.openings.inherited.layer_of(content.task()).unwrap_or(content.task());
            self.upstream.tell(leased, headway).await;
        }
    }

    /// Tells the core how many peers wait for a layer at this seed, for as long as it is polled.
    async fn report_followers(&self, content: &Content, reporter: &Reporter) -> std::convert::Infallible {
        let mut every = tokio::time::interval(STOCK_EVERY);
        every.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            every.tick().await;
            self.upstream.tell(content.task(), Headway::Followers(reporter.followers())).await;
        }
    }

    /// False when this seed could not keep all of a task. The disk may take its time to say so.
    async fn has_room_for(&self, content: &Content) -> bool {
        let Some(bytes) = self.store.expected_bytes(content).filter(|_| self.parts.config.seed) else {
            return true;
        };
        let store = self.store.clone();
        tokio::task::spawn_blocking(move || store.budget().could_keep(bytes)).await.unwrap_or(true)
    }

    /// `inherited_blob` is the opening through which this node has read the layer. It would go on reading beside the next holder.
    async fn hand_over(&self, content: &Content, reporter: &Reporter, inherited_blob: Option<TaskId>) {
        if let Some(blob) = inherited_blob.filter(|blob| !self.mirrored_blobs.has(*blob)) {
            self.openings.give_up(blob);
        }
        let (task, origin) = (content.task(), content.host());
        tracing::warn!(layer = %task, origin, "the download from the origin has failed or stalled; asking another peer to take it over");
        self.parts.metrics.lease_handovers.inc();
        self.parts.cluster.announce(task, State::None);
        reporter.meter.settle().await;
        reporter.let_go().await;
    }
}

/// A seed's message that it cannot read the origin.
fn failure_to_read(parent: &Parent, refusal: &Refusal) -> Option<String> {
    let Refusal::Failed(OpenFailure { code, message, .. }) = refusal else { return None };
    let is_of_origin = matches!(code, FailureCode::Unauthorized | FailureCode::Unavailable);
    (parent.seed && is_of_origin).then(|| message.clone())
}

/// The next order that is more than a word for those who wait.
async fn next_order(orders: &mut mpsc::Receiver<Order>, reporter: &Reporter) -> Order {
    loop {
        match orders.recv().await {
            Some(Order::Supplied) => reporter.supplied(),
            Some(Order::Declined(words)) => reporter.refused(&words),
            Some(order) => return order,
            // The loop has ended with the peer, and so will this opening: nobody is to take that for a failure of the task.
            None => std::future::pending().await,
        }
    }
}
