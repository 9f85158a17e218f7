//! Opening a layer at another peer: chunks while it is still being read there, then its signed index.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_identity::Identity;
use d7y_image::TrustError;
use d7y_peer_core::{Opening, Parent, Refusal, Sign};
use d7y_store::{Layer, Staging, Store};
use d7y_transfer::{ClientError, Grant, Open, OpenStream, Opened};
use d7y_types::{Content, FailureCode};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::engine::clock;
use crate::engine::decoding::Decoding;
use crate::engine::failure::{OpenFailure, chain};
use crate::engine::metrics::{Metrics, Source};
use crate::engine::openings::{Reporter, WORKING_EVERY};
use crate::engine::rates::Rates;
use crate::engine::seeds::Seeds;
use crate::engine::staged::Staged;
use crate::engine::trust::Trust;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A parent that is at work says so; one that hangs, or follows a peer that does, is given up.
const IDLE_TIMEOUT: Duration = WORKING_EVERY.saturating_mul(5);

/// Peers that receive a layer one from the other: more are not what any scheduler makes of them.
const LONGEST_CHAIN: usize = 32;

/// The opening of a task at a parent.
struct Following<'a> {
    parent: &'a Parent,
    reporter: &'a Reporter,
    opening: &'a mut Opening,
    /// Where to say who has the pieces; gone once that was said.
    relay: Option<oneshot::Sender<String>>,
}

#[derive(Clone)]
pub struct Upstream {
    pub identity: Identity,
    pub store: Arc<Store>,
    pub trust: Arc<Trust>,
    pub seeds: Arc<Seeds>,
    pub metrics: Arc<Metrics>,
    pub rates: Arc<Rates>,
    /// Whether all of a task is fetched, and not only what is read.
    pub background: bool,
    pub decoding: Decoding,
}

/// Why a peer that was asked does not read a layer again.
#[derive(Debug, thiserror::Error)]
pub enum NoRefill {
    #[error("{0}")]
    Refused(String),
    /// It was not reached, or gave no answer.
    #[error("the peer does not answer")]
    Unanswered(#[from] ClientError),
}

fn unreachable(error: ClientError) -> OpenFailure {
    OpenFailure::new(FailureCode::Unavailable, chain(&error))
}

fn gives_up(why: &str) -> Refusal {
    Refusal::Failed(OpenFailure::new(FailureCode::Unavailable, why))
}

impl Upstream {
    /// Follows the opening of a task at a parent until its index is here.
    pub async fn receive(
        &self,
        parent: &Parent,
        (content, grant): (&Content, Option<Grant>),
        reporter: &Reporter,
        opening: &mut Opening,
    ) -> Result<Arc<Layer>, Refusal> {
        // Of a file some pieces may be here.
        let begun = match content {
            Content::File(_) => Some(self.stage(parent, content, reporter).await?),
            Content::Layer(_) => None,
        };
        let from = begun.as_ref().map_or(0, |staged| staged.staging.len());
        let open = Open { from, grant, relay: self.relay(content), ..Open::new(content) };
        let connected = OpenStream::connect(&*parent.address, &self.identity, &open, CONNECT_TIMEOUT).await;
        let mut stream = connected.map_err(|error| Refusal::Unreachable(unreachable(error)))?;
        opening.reached(parent, clock::now());
        let id = stream.peer_id().clone();
        self.seeds.heard(&parent.address, &id);
        if id == *self.identity.name() {
            return Err(gives_up("it is this very peer under another address"));
        }
        reporter.follows([id.to_string()]);
        let mut staged = match begun {
            Some(staged) => staged,
            None => self.stage(parent, content, reporter).await?,
        };
        let (from_relay, staging) = (staged.of_relay(), staged.staging.clone());
        let (name, named) = oneshot::channel();
        let enough = CancellationToken::new();
        let followed = async {
            let following = Following { parent, reporter, opening, relay: Some(name) };
            let sealed = self.follow(following, &mut stream, &mut staged).await;
            enough.cancel();
            sealed
        };
        let (sealed, ()) = tokio::join!(followed, self.take_pieces(content, named, from_relay, &enough));
        self.take(parent, content, staging, sealed?).await
    }

    /// Where this peer passes on what it is sent; nothing where it is not to have pieces before it is asked for them: it takes them slowly
    /// on purpose, fetches only what is read, or has most of them from another version of the image.
    fn relay(&self, content: &Content) -> Option<String> {
        let wants_all = match content {
            Content::File(_) => true,
            Content::Layer(layer) => {
                let is_of_image = |known: &Content| matches!(known, Content::Layer(known) if known.repository == layer.repository && known.registry == layer.registry);
                self.background && !self.store.layers().iter().any(|known| is_of_image(known.reference()))
            }
        };
        let takes_all = wants_all && self.rates.portion(content.task()).is_none();
        takes_all.then(|| self.seeds.own_address().to_owned())
    }

    /// Listens to a parent until it sends the index.
    async fn follow(
        &self,
        mut following: Following<'_>,
        stream: &mut OpenStream,
        staged: &mut Staged,
    ) -> Result<Bytes, Refusal> {
        let Following { parent, reporter, opening, relay } = &mut following;
        let id = stream.peer_id().clone();
        loop {
            let said = stream.next(IDLE_TIMEOUT).await;
            match said.map_err(|error| Refusal::Broken(unreachable(error)))? {
                Opened::Staged { .. } if relay.is_none() => {
                    return Err(gives_up("it sends pieces that another peer was to send"));
                }
                Opened::Staged { number, record, frame } => {
                    self.rates.download.pay(frame.len()).await;
                    self.rates.pay(staged.staging.reference().task(), frame.len() as u64).await;
                    let sign = staged.push(number, &record, frame).await?;
                    if opening.sign(parent, sign, clock::now()) {
                        reporter.supplied();
                    }
                }
                said @ (Opened::Working | Opened::Supplied) => {
                    let sign = if matches!(said, Opened::Supplied) { Sign::Supplied } else { Sign::Working };
                    if opening.sign(parent, sign, clock::now()) {
                        reporter.supplied();
                    }
                    if opening.gets_nowhere(parent, clock::now()) {
                        return Err(gives_up("the peer that reads the layer gets nowhere"));
                    }
                    reporter.working();
                }
                Opened::Following(chain) if chain.len() >= LONGEST_CHAIN => {
                    return Err(gives_up("too many peers wait for each other one behind the other"));
                }
                Opened::Following(chain) => reporter.follows(std::iter::once(id.to_string()).chain(chain)),
                Opened::Seal { pieces, seal } => staged.prove(&self.trust, pieces, seal).await,
                Opened::Index(sealed) => return Ok(sealed),
                // Another peer's pieces begin with the first.
                Opened::PiecesAt(_) if !staged.staging.is_empty() => {
                    return Err(gives_up("it names another peer for pieces of which it has sent some"));
                }
                Opened::PiecesAt(address) => {
                    // Whoever takes them has ended when it does not listen any more.
                    let _ = relay.take().map(|relay| relay.send(address));
                }
                Opened::Elsewhere(address) => {
                    return Err(Refusal::Elsewhere(Parent { address: address.into(), seed: false }));
                }
                Opened::Failed { code, message } => {
                    if parent.seed || opening.has_worked(parent) {
                        reporter.refused(&message);
                    }
                    return Err(Refusal::Failed(OpenFailure::new(code, message)));
                }
            }
        }
    }

    /// Takes a layer's pieces from the peer that is named, until there are enough or it has no more. What is wrong with it costs nothing
    /// but them.
    async fn take_pieces(
        &self,
        content: &Content,
        named: oneshot::Receiver<String>,
        mut staged: Staged,
        enough: &CancellationToken,
    ) {
        let Some(Ok(relay)) = enough.run_until_cancelled(named).await else { return };
        let open = Open::new(content);
        let connecting = OpenStream::connect(&*relay, &self.identity, &open, CONNECT_TIMEOUT);
        let Some(Ok(mut stream)) = enough.run_until_cancelled(connecting).await else { return };
        while let Some(Ok(said)) = enough.run_until_cancelled(stream.next(IDLE_TIMEOUT)).await {
            let goes_on = match said {
                Opened::Staged { number, record, frame } => {
                    self.rates.download.pay(frame.len()).await;
                    staged.push(number, &record, frame).await.is_ok() && !staged.is_full()
                }
                Opened::Index(_) | Opened::Failed { .. } | Opened::Elsewhere(_) => false,
                _ => true,
            };
            if !goes_on {
                return;
            }
        }
    }

    /// Takes a task's index from a parent, and with it what has been staged.
    async fn take(
        &self,
        parent: &Parent,
        content: &Content,
        staging: Arc<Staging>,
        sealed: Bytes,
    ) -> Result<Arc<Layer>, Refusal> {
        let committed = self.commit(content, staging, sealed.clone()).await;
        match &committed {
            // Files are believed whoever has signed them.
            Ok(_) if parent.seed && matches!(content, Content::Layer(_)) => {
                self.trust.believes_seed(&parent.address);
            }
            Err(Refusal::Failed(failure)) if parent.seed && failure.code == FailureCode::Untrusted => {
                self.trust.doubts_seed(&parent.address, &sealed);
            }
            _ => {}
        }
        committed
    }

    async fn stage(
        &self,
        parent: &Parent,
        content: &Content,
        reporter: &Reporter,
    ) -> Result<Staged, Refusal> {
        let source = if parent.seed { Source::seed } else { Source::node };
        Staged::begin(self, content, reporter, source).await.map_err(Refusal::Broken)
    }

    /// Asks a peer to read a layer again of which no peer holds what this one wants, this chunk first. Ok when it sees to it.
    pub async fn ask_to_refill(
        &self,
        at: &str,
        content: &Content,
        first: Option<u32>,
        grant: Option<Grant>,
    ) -> Result<(), NoRefill> {
        let open = Open { grant, ..Open::to_refill(content, first) };
        let stream = OpenStream::connect(at, &self.identity, &open, CONNECT_TIMEOUT);
        match stream.await?.next(IDLE_TIMEOUT).await? {
            Opened::Failed { message, .. } => Err(NoRefill::Refused(message)),
            _ => Ok(()),
        }
    }

    /// Has a seed open a task, of which it then fetches all by itself. False where it does not.
    pub async fn have_opened(&self, seed: &str, content: &Content) -> bool {
        let open = Open::new(content);
        let Ok(mut stream) = OpenStream::connect(seed, &self.identity, &open, CONNECT_TIMEOUT).await else {
            return false;
        };
        loop {
            match stream.next(IDLE_TIMEOUT).await {
                Ok(Opened::Index(_)) => return true,
                Ok(Opened::Failed { .. }) | Err(_) => return false,
                Ok(_) => {}
            }
        }
    }

    /// Takes the index of a layer that is here from a peer that has the same chunks, in place of one that the disk has
    /// damaged.
    pub async fn receive_index(&self, from: &str, layer: &Arc<Layer>) -> Result<(), OpenFailure> {
        let open = Open::new(layer.reference());
        let stream = OpenStream::connect(from, &self.identity, &open, CONNECT_TIMEOUT);
        let sealed = match stream.await.map_err(unreachable)?.next(IDLE_TIMEOUT).await.map_err(unreachable)? {
            Opened::Index(sealed) => sealed,
            Opened::Failed { code, message } => return Err(OpenFailure::new(code, message)),
            _ => {
                return Err(OpenFailure::new(
                    FailureCode::Unavailable,
                    "it is only opening the layer itself",
                ));
            }
        };
        let room = self.decoding.room_for(&sealed).await;
        let (this, layer) = (self.clone(), layer.clone());
        let mend = move || {
            let index = this.trust.open(layer.reference(), &sealed, &room);
            index.map_err(|error| OpenFailure::internal(&error))?;
            this.store.mend_index(&layer, &sealed).map_err(|error| OpenFailure::internal(&error))
        };
        let done = tokio::task::spawn_blocking(mend).await;
        done.unwrap_or_else(|panic| Err(OpenFailure::internal(&panic)))
    }

    async fn commit(
        &self,
        content: &Content,
        staging: Arc<Staging>,
        sealed: Bytes,
    ) -> Result<Arc<Layer>, Refusal> {
        let room = self.decoding.room_for(&sealed).await;
        let (this, content) = (self.clone(), content.clone());
        let commit = move || {
            let index = this.trust.open(&content, &sealed, &room).map_err(|error| match error {
                TrustError::UnknownKey => {
                    Refusal::Failed(OpenFailure::new(FailureCode::Untrusted, chain(&error)))
                }
                _ => Refusal::Lied(OpenFailure::internal(&error)),
            })?;
            let is_file = matches!(content, Content::File(_));
            if index.layer != content.task() || !content.accepts(index.diff_id) || index.is_file() != is_file
            {
                let problem =
                    "the index that a parent sent is of other content, or the image's config is wrong";
                return Err(Refusal::Failed(OpenFailure::new(FailureCode::Misnamed, problem)));
            }
            let committed = this.store.commit(&staging, &index, &sealed);
            committed.map_err(|error| Refusal::Broken(OpenFailure::internal(&error)))
        };
        let done = tokio::task::spawn_blocking(commit).await;
        done.unwrap_or_else(|panic| Err(Refusal::Broken(OpenFailure::internal(&panic))))
    }
}
