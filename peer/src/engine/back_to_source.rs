//! Carries out what the core finds to be due for layers that no peer holds: another peer is asked to read the
//! origin, or this one does.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_chassis::tasks::OnEnd;
use d7y_peer_core::policy::{RECHECK_EVERY, SCHEDULERS_WORD};
use d7y_peer_core::{Act, End, Holders, Parent, Plan, Reason, Standstill, act, is_alone};
use d7y_proto::scheduler::inventory::State;
use d7y_store::{Layer, Scrub, StoreError};
use d7y_types::{FailureCode, Moment, Role, Sha256Digest};

use crate::engine::bring::Lost;
use crate::engine::clock;
use crate::engine::failure::{OpenFailure, chain};
use crate::engine::follow::NoRefill;
use crate::engine::layers::{Layers, inventory_state};
use crate::engine::watch::WATCH_EVERY;

/// What came of asking others to read a layer again.
#[derive(Default)]
struct Answers {
    /// Somebody sees to it, and nobody else was asked after him.
    is_seen_to: bool,
    refused: u32,
    /// Those who did not answer.
    silent: Vec<Parent>,
}

impl From<Answers> for End {
    fn from(answers: Answers) -> Self {
        match answers {
            Answers { is_seen_to: true, .. } => Self::Elsewhere,
            Answers { refused: 0, .. } => Self::Unanswered,
            _ => Self::Refused,
        }
    }
}

impl Layers {
    /// Somebody waits for chunks of a layer that no peer holds; said again and again for as long as that is so.
    pub fn wait_for(&self, layer: &Layer, since: Moment) {
        self.cases.lock().somebody_waits(layer.digest(), count(layer), since, clock::now());
    }

    /// Why nobody who read the layer again since then has filled it.
    pub fn rescue_failure(&self, layer: &Layer, since: Moment) -> Option<OpenFailure> {
        self.cases.lock().failure(layer.digest(), since)
    }

    /// Somebody gave the order to have the layer here: what was tried before is no reason to wait.
    pub fn begin_anew(&self, layer: Sha256Digest) {
        self.cases.lock().begin_anew(layer, clock::now());
    }

    /// Another peer's readers want chunks that no peer holds. Says whether this one sees to it.
    pub fn asked_to_refill(
        self: &Arc<Self>,
        layer: &Arc<Layer>,
        (asker, first): (&str, Option<u32>),
    ) -> Result<(), OpenFailure> {
        let (digest, now) = (layer.digest(), clock::now());
        // Its table may be another one.
        let first = first.filter(|first| *first < layer.chunk_count());
        let mut cases = self.cases.lock();
        if layer.shareable().is_full() {
            self.recheck(layer);
            return Ok(());
        }
        if self.is_whole(layer) {
            // Its data, of which nobody can be sent anything.
            return Err(OpenFailure::new(FailureCode::Unavailable, "this node lacks frames of it, too"));
        }
        // The asker tries somebody else.
        if let Some(failure) = cases.refusal(digest, now) {
            return Err(failure);
        }
        if self.config.role() == Role::Node && self.cluster.is_held_by_somebody(digest) {
            return Err(OpenFailure::new(
                FailureCode::Unavailable,
                "this node does not have all of it either",
            ));
        }
        if !cases.is_waiting(digest, now) {
            cases.asked(digest, first, now);
            return Ok(());
        }
        // Both want it: one of the two goes.
        match !self.cluster.is_connected() && self.cluster.seeds().outranks(asker, digest) {
            true => Err(OpenFailure::new(FailureCode::Unavailable, "this peer waits for the same chunks")),
            false => Ok(()),
        }
    }

    /// Somebody lacks a chunk that this peer says it has: what the disk has changed since is found now, and asked for.
    fn recheck(self: &Arc<Self>, layer: &Arc<Layer>) {
        let mut rechecked = self.rechecked.lock();
        rechecked.retain(|_, at| at.elapsed() < RECHECK_EVERY);
        if rechecked.insert(layer.digest(), Instant::now()).is_some() {
            return;
        }
        let (this, layer, stopping) = (self.clone(), layer.clone(), self.tasks.shutdown().stopping());
        self.tasks.spawn("recheck a layer", OnEnd::Expected, async move {
            stopping.run_until_cancelled(this.find_damage(&layer)).await;
            Ok::<_, Infallible>(())
        });
    }

    async fn find_damage(&self, layer: &Arc<Layer>) {
        let _turn = self.rechecker.turn.acquire().await.expect("never closed");
        let (store, checked) = (self.store.clone(), layer.clone());
        let files = move || Scrub::begin(&store, &checked)?.check_files();
        if let Ok(Ok(false)) = tokio::task::spawn_blocking(files).await
            && let Err(error) = self.replace_index(layer).await
        {
            tracing::warn!(layer = %layer.digest(), error = chain(&error), "a damaged index is not replaced");
        }
        let (store, checked) = (self.store.clone(), layer.clone());
        let check = move || {
            let (mut scrub, mut lost) = (Scrub::begin(&store, &checked)?, Lost::default());
            for number in 0..checked.chunk_count() {
                lost.note(number, &scrub.check(number)?);
            }
            Ok::<_, StoreError>(lost)
        };
        match tokio::task::spawn_blocking(check).await {
            Ok(Ok(lost)) => drop(self.refetch(layer, lost).await),
            Ok(Err(error)) => {
                tracing::warn!(layer = %layer.digest(), error = chain(&error), "a layer cannot be checked");
            }
            Err(_) => {}
        }
    }

    /// Does what is due for a layer.
    pub async fn rescue(&self, layer: &Arc<Layer>, reason: Reason) -> Result<End, OpenFailure> {
        if self.is_whole(layer) {
            return Ok(End::Whole);
        }
        let digest = layer.digest();
        let plan = if reason == Reason::Alone { Plan::default() } else { self.cluster.plan(digest).await };
        match act(&plan, self.cluster.seeds().of(digest), self.config.role(), reason) {
            Act::Wait => Ok(End::Unanswered),
            // The asker says what it wants of such a layer.
            Act::Fill if layer.has_spans() => {
                self.engage(layer).await;
                self.refill(layer, reason).await
            }
            Act::Fill => self.fill(layer).await,
            Act::Read => self.refill(layer, reason).await,
            Act::Ask(peers) => Ok(self.ask_to_refill(&peers, layer).await.into()),
            Act::AskOrRead(peers) => match self.ask_to_refill(&peers, layer).await {
                Answers { is_seen_to: false, .. } => self.refill(layer, reason).await,
                answers => Ok(answers.into()),
            },
            Act::ReadIfSilent(peers) => {
                let answers = self.ask_to_refill(&peers, layer).await;
                match !answers.is_seen_to && self.is_alone(digest, &answers.silent).await {
                    true => self.refill(layer, reason).await,
                    false => Ok(answers.into()),
                }
            }
        }
    }

    /// Whether nobody but this peer has trouble with those who do not answer it. Where others have, too, the scheduler soon names somebody else.
    async fn is_alone(&self, layer: Sha256Digest, silent: &[Parent]) -> bool {
        // What was read and did not help is not read again before its time.
        if silent.is_empty() || self.cases.lock().refusal(layer, clock::now()).is_some() {
            return false;
        }
        silent.iter().for_each(|parent| self.cluster.complain(layer, parent));
        tokio::time::sleep(SCHEDULERS_WORD).await;
        self.cluster.plan_anew(layer).await.is_some_and(|plan| is_alone(&plan, silent))
    }

    /// Asks one peer after the other to read the layer again, until one of them sees to it.
    async fn ask_to_refill(&self, peers: &[Parent], layer: &Arc<Layer>) -> Answers {
        let (mut answers, first) = (Answers::default(), self.first_wanted(layer.digest()).await);
        for peer in peers {
            let (content, asked, peer) = (layer.reference(), peer, &*peer.address);
            // The token that it was lent for the layer's metadata may have ended since.
            let grant = if layer.has_spans() { self.grant_for(asked, content).await } else { None };
            match self.upstream.ask_to_refill(peer, content, first, grant).await {
                Ok(()) => {
                    tracing::debug!(layer = %layer.digest(), %peer, "another peer sees to what no peer holds");
                    answers.is_seen_to = true;
                    break;
                }
                Err(error) => {
                    tracing::debug!(layer = %layer.digest(), %peer, error = chain(&error), "it does not read the origin again");
                    match error {
                        NoRefill::Refused(_) => answers.refused += 1,
                        NoRefill::Unanswered(_) => answers.silent.push(asked.clone()),
                    }
                }
            }
        }
        answers
    }

    /// Another peer wants what this one lacks: it is fetched where this one can, before the origin is read.
    async fn fill(&self, layer: &Arc<Layer>) -> Result<End, OpenFailure> {
        self.rechecker.start(layer);
        self.dedup.look_and_take(layer).await;
        let bits = if self.config.seed { layer.shareable() } else { layer.readable() };
        let missing = (0..bits.len()).filter(|number| !bits.get(*number)).collect();
        self.fetcher.complete(layer.clone(), missing).await;
        let mut stands = Standstill::new(count(layer).into(), clock::now());
        let reachable = self.find_parents(layer).await;
        let here = || !layer.claimed().is_empty() || !layer.with_twins().is_empty();
        let (policy, role, mut unheld_since) = (self.config.policy(), self.config.role(), None);
        loop {
            let holders = match here() {
                true => Holders::Here,
                false if !reachable => Holders::Unknown,
                false if self.fetcher.is_orphan(layer.digest()).await => Holders::Nobody,
                false => Holders::Connected,
            };
            let lasts = stands.note(count(layer).into(), clock::now());
            // Whoever waits for a piece that nobody has does not wait for all that others have.
            let now = clock::now();
            let is_unheld = self.is_asked_for_in_vain(layer).await;
            unheld_since = is_unheld.then(|| unheld_since.unwrap_or(now));
            let in_vain = unheld_since.map_or(Duration::ZERO, |since| now.since(since));
            if lasts >= policy.fill_for(role, holders)
                || (is_unheld && in_vain >= policy.fill_for(role, Holders::Nobody))
            {
                return self.refill(layer, Reason::Asked).await;
            }
            tokio::time::sleep(WATCH_EVERY).await;
            if self.is_whole(layer) {
                return Ok(End::Whole);
            }
        }
    }

    /// Whether the first chunk that other peers' readers wait for is with nobody whom this peer is connected with.
    async fn is_asked_for_in_vain(&self, layer: &Layer) -> bool {
        let asked_for = self.cases.lock().asked_for(layer.digest());
        match asked_for {
            Some(chunk) => self.fetcher.is_unheld(layer.digest(), chunk).await,
            None => false,
        }
    }

    /// The first chunk that readers wait for, here or at peers that have asked.
    async fn first_wanted(&self, layer: Sha256Digest) -> Option<u32> {
        let orphans = self.fetcher.orphans().await;
        let here = orphans.into_iter().find(|orphan| orphan.layer == layer).and_then(|orphan| orphan.first);
        let asked = self.cases.lock().asked_for(layer);
        here.into_iter().chain(asked).min()
    }

    /// Of a seekable layer the fetch loop reads what is wanted. Its next read says whether that helps, if one ends soon.
    async fn read_alone(&self, layer: &Arc<Layer>) -> Option<Result<(), OpenFailure>> {
        tokio::time::timeout(self.config.origin_fallback_after, self.fetcher.read_alone(layer).await)
            .await
            .ok()?
            .ok()
    }

    async fn refill(&self, layer: &Arc<Layer>, reason: Reason) -> Result<End, OpenFailure> {
        if layer.has_spans() {
            match self.read_alone(layer).await {
                // A published pack may have been deleted; the layer itself is still there.
                Some(Err(OpenFailure { code: FailureCode::NotFound | FailureCode::BadReply, .. }))
                    if !layer.reference().is_seekable() => {}
                read => return read.unwrap_or(Ok(())).map(|()| End::Helped),
            }
        }
        let (registry, repository) = (layer.reference().host(), layer.reference().repository());
        let _slot = match self.slots.refills(layer.reference()).try_acquire(registry, repository) {
            Some(slot) => slot,
            None => {
                let slot = self.slots.refills(layer.reference()).acquire(registry, repository).await;
                // Meanwhile somebody may have come back who has it all.
                if self.is_whole(layer) {
                    return Ok(End::Whole);
                }
                if reason != Reason::Asked && !self.fetcher.is_orphan(layer.digest()).await {
                    return Ok(End::Elsewhere);
                }
                slot
            }
        };
        let _under_way = self.under_way();
        // So that the peers that follow the layer hear of what arrives.
        self.fetcher.add_layer(layer.clone(), false).await;
        tracing::warn!(layer = %layer.digest(), "no peer holds what is waited for; reading the origin again");
        let first = self.first_wanted(layer.digest()).await.unwrap_or(0);
        // Beside parents that still send the rest, only what none of them has is read.
        let last = if reason == Reason::Asked { self.fetcher.last_unheld(layer).await } else { None };
        let wanted = first..last.map_or(layer.chunk_count(), |last| last + 1);
        let mut refused = None;
        for name in self.names.of(layer.reference()) {
            match self.origin_reads.refill(layer, &name, (&self.fetcher, wanted.clone())).await {
                Ok(()) if self.is_whole(layer) => return Ok(End::Whole),
                Ok(()) => return Ok(if last.is_some() { End::Helped } else { End::Partly }),
                Err(failure) => drop(refused.get_or_insert(failure)),
            }
        }
        let Some(failure) = refused else { return Ok(End::Partly) };
        tracing::warn!(layer = %layer.digest(), error = failure.message, "the origin did not help");
        // Somebody else may have the lease.
        self.cluster.announce(layer.digest(), State::Failed);
        self.cluster.announce(layer.digest(), inventory_state(layer));
        Err(failure)
    }
}

/// Grows with everything that arrives of a layer.
fn count(layer: &Layer) -> u32 {
    layer.readable().count() + layer.shareable().count()
}
