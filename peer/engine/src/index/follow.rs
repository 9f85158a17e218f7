//! Opens content at another peer: a file's pieces while it is still being read there, then the signed index.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_image::{IndexError, TrustError};
use d7y_peer_core::policy::{LONGEST_CHAIN, PARENT_GREETS, REUSE_CONNECTION_BYTES, SILENT_PARENT};
use d7y_peer_core::{Headway, Parent, Refusal, Sign, Silence, TaskEvent};
use d7y_store::{Staging, StoredTask};
use d7y_transfer::{AccessKey, Grant, Open, OpenPool, OpenStream, Opened};
use d7y_types::{Content, FailureCode, Moment, Sha256Digest, TaskId};
use parking_lot::Mutex;

use super::early::EarlyParent;
use crate::access::Access;
use crate::bounded::Lru;
use crate::clock;
use crate::config::EngineParts;
use crate::failure::{OpenFailure, chain, internal, unavailable, unreachable};
use crate::fetch::downloader::Downloader;
use crate::metrics::Source;
use crate::origin::names::MAX_TASKS;
use crate::origin::{OriginReads, RecentTasks, can_be_supplied, is_guarded};
use crate::pipeline::staged::{Staged, Step, lie};
use crate::progress::Provenance;
use crate::progress::reporter::Reporter;

/// Of many pieces in a row the core hears this often.
const SIGN_EVERY: Duration = Duration::from_millis(100);

/// The opening of a task at a parent.
struct Following<'a> {
    task: TaskId,
    reporter: &'a Reporter,
    /// The last sign of life that the core was told.
    told: Option<(Sign, Moment)>,
    silence: Silence,
}

pub struct Upstream {
    pub parts: EngineParts,
    pub pool: OpenPool,
    pub downloader: Arc<Downloader>,
    pub access: Arc<Access>,
    pub reads: OriginReads,
    /// The layers whose blobs will be requested too.
    pub wanted_blobs: RecentTasks,
    /// The layers whose blobs a preheat fetches too.
    pub built_from_blobs: RecentTasks,
    /// For each layer, the manifest of the last image that has wanted it.
    pub images: Mutex<Lru<TaskId, Sha256Digest, MAX_TASKS>>,
}

/// The proofs with which a task is opened at a parent.
#[derive(Clone)]
pub struct Terms {
    pub key: Option<AccessKey>,
    pub grant: Option<Grant>,
}

/// The end of an opening at a parent that has not given the task.
#[derive(Debug)]
pub enum NotReceived {
    TicketWanted,
    Refused(Refusal),
}

impl From<Refusal> for NotReceived {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// The way by which pieces come from a parent, to a peer that has shown a ticket or not.
fn provenance(content: &Content, key: Option<AccessKey>, stream: &OpenStream, is_new: bool) -> Provenance {
    match stream.asks_for_tickets() {
        // Without a ticket, the parent has accepted the URL in its place.
        true if key.is_some() || is_guarded(content) => Provenance::Registry(content.clone()),
        true if is_new => Provenance::Free,
        _ => Provenance::Unknown(content.clone()),
    }
}

pub fn gives_up(why: &str) -> Refusal {
    Refusal::Failed(unavailable(why))
}

impl Upstream {
    /// Follows the opening of a task at a parent until its index is here.
    pub async fn receive(
        &self,
        parent: &Parent,
        content: &Content,
        Terms { key, grant }: Terms,
        reporter: &Reporter,
    ) -> Result<Arc<StoredTask>, NotReceived> {
        let source = if parent.seed { Source::seed } else { Source::node };
        let stage = || Staged::begin(&self.reads, content, reporter, source);
        // Of a file some pieces may be here.
        let begun = match content.is_verbatim() {
            true => Some(stage().await.map_err(Refusal::Unkept)?),
            false => None,
        };
        let from = begun.as_ref().map_or(0, |staged| staged.staging.len());
        let (relay, index_only) = (self.relay(content), !content.is_verbatim());
        // Where the line branches, the parent would otherwise send its second follower on to its first.
        let relay = relay.filter(|_| reporter.current().placed_behind.as_ref() != Some(&parent.address));
        let supplies = parent.seed && can_be_supplied(content);
        let open = Open { from, grant, relay, index_only, supplies, ..self.open_in_zone(content).await };
        let connected = self.pool.open(&*parent.address, &open, key, PARENT_GREETS).await;
        let mut stream = connected.map_err(|error| Refusal::Unreachable(unreachable(error)))?;
        stream.widen(self.downloader.width(), parent.address.to_string());
        self.tell(content.task(), Headway::Reached).await;
        let id = stream.peer_id().clone();
        self.parts.seeds.heard(&parent.address, &id);
        if id == *self.parts.identity.name() {
            return Err(
                gives_up("the address of the peer to download from is this peer's own address").into()
            );
        }
        reporter.follows([id.to_string()]);
        let mut staged = match begun {
            Some(staged) => staged,
            None => stage().await.map_err(Refusal::Unkept)?,
        };
        let staging = staged.staging.clone();
        let (reads, identity) = (self.reads.clone(), self.parts.identity.clone());
        let early = EarlyParent { reads, identity, parent: parent.clone(), content: content.clone(), key };
        let early = early.into_pieces(&staging);
        reporter.update(|progress| progress.early = early);
        // Only who shows no ticket, here or to a relay, knows that anybody would have been given the same.
        let is_free = key.is_none() && stream.asks_for_tickets();
        reporter.came(|| provenance(content, key, &stream, staging.is_empty()));
        let following =
            Following { task: content.task(), reporter, told: None, silence: Silence::new(parent.seed) };
        let supplying = self.reads.supply(stream.supply(), content);
        let signed = tokio::select! {
            signed = self.follow(following, &mut stream, &mut staged) => signed,
            never = supplying => match never {},
        };
        // The next parent continues the same staging files, so no write may still be running.
        let _ = staged.flush().await;
        if content.bytes().is_some_and(|bytes| bytes <= REUSE_CONNECTION_BYTES) {
            self.pool.keep(stream).await;
        }
        let signed = signed?;
        let ready = self.take(parent, content, staging, signed.clone()).await?;
        if is_free && (content.is_blob() || content.is_anonymous_at_hub()) {
            self.note_free(&ready, signed).await;
        }
        Ok(ready)
    }

    pub fn image_of(&self, content: &Content) -> Option<Sha256Digest> {
        self.images.lock().get(&content.task()).copied()
    }

    async fn open_in_zone(&self, content: &Content) -> Open {
        let zone = self.downloader.fetcher().zone(content.task()).await.map(|zone| zone.to_string());
        let keep_blob = self.wanted_blobs.has(content.task());
        let from_blob = self.built_from_blobs.has(content.task());
        Open {
            zone,
            keep_blob,
            from_blob,
            image: self.image_of(content),
            for_pod: self.reads.names.is_for_pod(content),
            ..Open::new(content)
        }
    }

    /// Marks a task whose index has come without a ticket; not one with another index that the store had before.
    async fn note_free(&self, ready: &Arc<StoredTask>, signed: Bytes) {
        let task = ready.clone();
        let is_same = tokio::task::spawn_blocking(move || task.has_index(&signed));
        if is_same.await.unwrap_or(false) {
            self.access.mark_public(ready).await;
        }
    }

    /// The address at which this peer relays the pieces that it is sent. Nothing when it is not to get pieces unasked.
    /// Those of a layer are of no use before its index, and would take the CPU from its builder.
    fn relay(&self, content: &Content) -> Option<String> {
        let is_rate_limited = self.reads.rates.portion(content.task()).is_some();
        (content.is_verbatim() && !is_rate_limited).then(|| self.parts.seeds.own_address().to_owned())
    }

    /// Listens to a parent until it sends the index.
    async fn follow(
        &self,
        mut following: Following<'_>,
        stream: &mut OpenStream,
        staged: &mut Staged,
    ) -> Result<Bytes, NotReceived> {
        let id = stream.peer_id().clone();
        loop {
            let said = self.next_answer(&mut following, stream, staged).await?;
            let Following { task, reporter, silence, .. } = &mut following;
            stream.limit_silence(match &said {
                Opened::Following(chain) => silence.after_chain(!chain.is_empty()),
                _ => silence.after_answer(),
            });
            match said {
                Opened::Staged { .. } if !staged.staging.reference().is_verbatim() => {
                    return Err(lie("another peer sent data that this peer did not request").into());
                }
                Opened::Staged { number, record, frame } => {
                    reporter.receives_over(stream.width());
                    let bytes = frame.len();
                    self.reads.rates.download.pay(bytes).await;
                    self.reads.rates.pay(staged.staging.reference().task(), bytes as u64).await;
                    if let Err(refusal) = staged.push(number, &record, frame) {
                        return Err(staged.flush().await.err().unwrap_or(refusal).into());
                    }
                }
                Opened::OtherZone => staged.is_from_other_zone = true,
                Opened::Width(_) => {}
                Opened::OneConnection => reporter.update(|progress| progress.had_one_connection = true),
                Opened::Queued => reporter.queued(),
                Opened::Downloaded { kib } => reporter.update(|it| it.parent_bytes = u64::from(kib) << 10),
                Opened::Working => {
                    self.tell(*task, Headway::Sign(Sign::Working)).await;
                    reporter.working();
                }
                Opened::Supplied => {
                    self.tell(*task, Headway::Sign(Sign::Supplied)).await;
                    reporter.parent_supplied();
                }
                Opened::Following(chain) if chain.len() >= LONGEST_CHAIN => {
                    let problem =
                        "the download would pass through too many peers that are all still waiting for it";
                    return Err(gives_up(problem).into());
                }
                Opened::Following(chain) => reporter.follows(std::iter::once(id.to_string()).chain(chain)),
                Opened::Signature { pieces, signature } => staged.prove(&self.reads.trust, pieces, signature),
                Opened::Index(signed) => return Ok(signed),
                Opened::Elsewhere(address) => {
                    reporter.update(|progress| progress.placed_behind = Some(address.as_str().into()));
                    return Err(Refusal::Elsewhere(Parent { address: address.into(), seed: false }).into());
                }
                Opened::Failed { code, message } => {
                    self.tell(*task, Headway::Declined(message.clone())).await;
                    return Err(Refusal::Failed(OpenFailure::new(code, message)).into());
                }
                Opened::TicketWanted => return Err(NotReceived::TicketWanted),
            }
        }
    }

    /// The parent's next answer. Earlier pieces are verified and written meanwhile, and all of them before an answer that is no piece.
    async fn next_answer(
        &self,
        following: &mut Following<'_>,
        stream: &mut OpenStream,
        staged: &mut Staged,
    ) -> Result<Opened, Refusal> {
        let mut receiving = std::pin::pin!(stream.next(SILENT_PARENT));
        let answer = loop {
            match staged.beside(&mut receiving).await? {
                Step::Received(answer) => break answer,
                Step::Written(sign) => self.report(following, sign).await,
            }
        };
        if !matches!(answer, Ok(Opened::Staged { .. } | Opened::Signature { .. })) {
            let sign = staged.flush().await?;
            self.report(following, sign).await;
        }
        answer.map_err(|error| Refusal::Broken(unreachable(error)))
    }

    /// Reports the progress that a written piece shows, at most once in [`SIGN_EVERY`].
    async fn report(&self, following: &mut Following<'_>, sign: Option<Sign>) {
        let Some(sign) = sign else { return };
        if !following.told.is_some_and(|(last, at)| last == sign && clock::now().since(at) < SIGN_EVERY) {
            following.told = Some((sign, clock::now()));
            self.tell(following.task, Headway::Sign(sign)).await;
        }
    }

    /// Tells the core how the opening of a task goes.
    pub async fn tell(&self, task: TaskId, headway: Headway) {
        self.downloader.fetcher().tell(task, TaskEvent::Opening(headway)).await;
    }

    /// Has a seed open a task, of which it then fetches all by itself. False where it does not.
    pub async fn have_opened(&self, seed: &str, content: &Content) -> bool {
        let open = Open { index_only: true, ..Open::new(content) };
        let Ok(mut stream) = OpenStream::connect(seed, &self.parts.identity, &open, PARENT_GREETS).await
        else {
            return false;
        };
        loop {
            match stream.next(SILENT_PARENT).await {
                Ok(Opened::Index(_)) => return true,
                Ok(Opened::Failed { .. } | Opened::TicketWanted) | Err(_) => return false,
                Ok(_) => {}
            }
        }
    }

    /// Takes a task's index from a parent, and with it what has been staged.
    async fn take(
        &self,
        parent: &Parent,
        content: &Content,
        staging: Arc<Staging>,
        signed: Bytes,
    ) -> Result<Arc<StoredTask>, Refusal> {
        let room = self.downloader.decoding().room_for(&signed).await;
        let (reads, asked, received) = (self.reads.clone(), content.clone(), signed.clone());
        let commit = move || {
            let index = reads.trust.open(&asked, &received, &room).map_err(|error| match error {
                TrustError::UnknownKey => {
                    Refusal::Failed(OpenFailure::new(FailureCode::Untrusted, chain(&error)))
                }
                TrustError::Index(IndexError::Magic | IndexError::Limit(_)) => {
                    Refusal::Unfit(internal(error))
                }
                _ => Refusal::Lied(internal(error)),
            })?;
            let is_file = asked.is_verbatim();
            if index.layer != asked.task() || !asked.accepts(index.diff_id) || index.is_file() != is_file {
                let problem = "another peer sent the metadata of a different layer or file, or the image's config is wrong";
                return Err(Refusal::Failed(OpenFailure::new(FailureCode::Misnamed, problem)));
            }
            reads.store.commit(&staging, &index, &received).map_err(|error| Refusal::Unkept(internal(error)))
        };
        let done = tokio::task::spawn_blocking(commit).await;
        let committed = done.unwrap_or_else(|panic| Err(Refusal::Broken(internal(panic))));
        match &committed {
            // A file's index is accepted from any signer, so it does not show that the seed is trusted.
            Ok(_) if parent.seed && !content.is_verbatim() => self.reads.trust.believes_seed(&parent.address),
            Err(Refusal::Failed(failure)) if parent.seed && failure.code == FailureCode::Untrusted => {
                self.reads.trust.doubts_seed(&parent.address, &signed);
            }
            _ => {}
        }
        committed
    }
}
