//! Decides who may have private content (`docs/adr/0006`).
//!
//! A task counts as private until it is known to need no login. [`Access`] asks origins, and remembers their answers. The rules for
//! each kind of requester have one file:
//!
//! | Requester | File | Rule |
//! |---|---|---|
//! | Another peer | `pass` | It shows a ticket, which is made of a key that only the origin or the index gives. |
//! | Any caller on this node | [`cached`] | The repository or URL that the caller names has the bytes. |
//! | A container of this node | [`proofs`] | The image's repository has also recently let this node read the layer. |
//! | A user without root | [`user`] | The peer reads only what the origin gives to the user's own URL and headers. |
//! | An image of another registry | `shown` | That registry shows two parts of the blob. |
//!
//! This file has the keys, and `visibility` finds out what is public. [`logins`] and `grants` hold the credentials that this peer uses
//! or lends. [`blocklist`] refuses content to every requester.

pub mod blocklist;
pub mod cached;
mod grants;
pub mod logins;
pub(crate) mod pass;
pub mod proofs;
mod registry_check;
mod shown;
pub mod user;
mod visibility;

use std::sync::Arc;
use std::time::Duration;

use d7y_origin::{FileAccess, Origin, OriginError, TreeProtocol};
use d7y_store::{Store, StoredTask, Visibility};
use d7y_transfer::AccessKey;
use d7y_types::{ChunkHash, Content, FailureCode, FileRef, Moment, PackId, TaskId};
use parking_lot::Mutex;

use self::blocklist::Blocklist;
use self::shown::Shown;
use crate::bounded::Lru;
use crate::clock;
use crate::config::EngineParts;
use crate::failure::{OpenFailure, of_origin};
use crate::origin::answers::{Answers, MAX_REMEMBERED, id_of};
use crate::origin::key::{self, KeyKind};
use crate::origin::{FINGERPRINT, OriginReads, blob_of, is_guarded, plain_file};
use crate::progress::Provenance;
use crate::stored;

/// A registry that has not said whether a blob is public is asked again this often, however many want it.
const ASK_AGAIN_EVERY: Duration = Duration::from_secs(10);
/// For the answer to a request without a login; after it the asker is asked for a ticket.
const ANONYMOUS_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Access {
    parts: EngineParts,
    origin: Arc<Origin>,
    store: Arc<Store>,
    origin_reads: OriginReads,
    blocklist: Blocklist,
    shown: Shown,
    /// The names of guarded files whose URL is known to open them.
    opening_urls: Mutex<Lru<blake3::Hash, (), MAX_REMEMBERED>>,
    /// The checks of such URLs that are under way.
    checking_urls: Answers<bool>,
    /// By name, and never by task: anybody can name a task at a registry of his own.
    probed: Answers<AccessKey>,
    /// The digest of a blob's end, by name as well.
    ends: Answers<Vec<ChunkHash>>,
    /// Or the time at which the registry gave none.
    public: Answers<Result<Visibility, Moment>>,
    /// By table.
    indexed: Answers<Option<AccessKey>>,
    /// The probes for proofs of access that are under way.
    probing: Answers<Result<(), OpenFailure>>,
    /// By task and source: the sources that have shown that they have a cached file.
    sources: Answers<()>,
    /// By repository: the last request without a login for a layer that had just arrived, with its time and its answer.
    repositories: Answers<(Moment, TaskId, Option<Visibility>)>,
    /// Small blobs, which lose their mark whenever they are at rest.
    small_public: Mutex<Lru<PackId, (), MAX_REMEMBERED>>,
}

impl Access {
    pub(crate) fn new(parts: &EngineParts, reads: &OriginReads) -> Arc<Self> {
        Arc::new(Self {
            parts: parts.clone(),
            origin: reads.origin.clone(),
            store: reads.store.clone(),
            origin_reads: reads.clone(),
            blocklist: Blocklist::default(),
            shown: Shown::new(),
            opening_urls: Mutex::default(),
            checking_urls: Answers::default(),
            probed: Answers::default(),
            ends: Answers::default(),
            public: Answers::default(),
            indexed: Answers::default(),
            probing: Answers::default(),
            sources: Answers::default(),
            repositories: Answers::default(),
            small_public: Mutex::default(),
        })
    }

    /// False where all members of the cluster are given everything.
    pub fn asks_for_tickets(&self) -> bool {
        self.parts.config.asks_for_tickets
    }

    pub fn blocklist(&self) -> &Blocklist {
        &self.blocklist
    }

    /// Makes `file` a task that only requests with the same headers on this node find. The fingerprint is keyed with a secret of this
    /// peer, so that a password cannot be guessed from it.
    pub fn keep_private(&self, file: &mut FileRef, access: &FileAccess) {
        let key =
            blake3::derive_key("d7y-peer 2026-12-27 headers of a file", &self.parts.trust.encryption_key);
        let fingerprint = blake3::keyed_hash(&key, &access.digest().0);
        file.tag = format!("{}{FINGERPRINT}{}", file.tag, fingerprint.to_hex());
        file.is_private = true;
    }

    /// The key that the registry of this name gives this peer. Many who want it cost one probe.
    pub(crate) async fn key_by(&self, name: &Content, kind: KeyKind) -> Result<AccessKey, OpenFailure> {
        // A key that a node may have chosen is not remembered.
        if self.is_read_by_node(name) {
            return key::of_parts(&key::at_registry(&self.origin, name, kind, None).await?);
        }
        let key = self.remembered_key(name, kind).await;
        if self.is_read_by_node(name) {
            self.forget_key(name);
        }
        key
    }

    /// The same for the check of another peer's ticket. A node that could choose the key could also make the ticket.
    async fn trusted_key_by(&self, name: &Content, kind: KeyKind) -> Result<AccessKey, OpenFailure> {
        if !self.is_read_by_node(name) {
            let key = self.key_by(name, kind).await?;
            if !self.is_read_by_node(name) {
                return Ok(key);
            }
        }
        let problem = "cannot check a ticket for this layer, because a node makes this peer's registry requests; \
                       name a pull secret in the chart's value pullSecrets";
        Err(OpenFailure::new(FailureCode::Unauthorized, problem))
    }

    /// True when a node may be choosing the registry's responses for this name (`docs/adr/0065`).
    fn is_read_by_node(&self, name: &Content) -> bool {
        blob_of(name).is_some_and(|blob| self.origin.has_node_delegate(&blob))
    }

    async fn remembered_key(&self, name: &Content, kind: KeyKind) -> Result<AccessKey, OpenFailure> {
        let end = self.ends.cell(id_of(name));
        if kind == KeyKind::End {
            return key::of_parts(
                end.get_or_try_init(|| key::at_registry(&self.origin, name, kind, None)).await?,
            );
        }
        let probe = || async {
            match plain_file(name) {
                Some(file) => key::at_origin(&self.origin, file, &self.access_for(name)).await,
                None => {
                    let end = end.get().and_then(|parts| parts.last().copied());
                    key::of_parts(&key::at_registry(&self.origin, name, kind, end).await?)
                }
            }
        };
        self.probed.cell(id_of(name)).get_or_try_init(probe).await.copied()
    }

    /// True when the URL in another peer's request opens the guarded file that this peer holds under the name `held`. A URL that
    /// this peer has not used or checked before costs the origin one request for one byte.
    async fn is_opened_by(&self, held: &Content, asked: &Content) -> bool {
        let (Some(file), Some(bytes)) = (plain_file(asked), held.bytes()) else { return false };
        if !is_guarded(held) || !held.is_at_same_place(asked) {
            return false;
        }
        if self.opening_urls.lock().get(&id_of(asked)).is_some() {
            return true;
        }
        let probe = || async {
            let opens =
                tokio::time::timeout(ANONYMOUS_TIMEOUT, Box::pin(self.origin.opens_file(file, bytes)));
            let opens = opens.await.unwrap_or(false);
            if opens {
                self.note_opening_url(asked);
            }
            opens
        };
        self.checking_urls.once_for_all(id_of(asked), probe).await
    }

    /// True when the hub gives a cached file to anybody under the name `asked`. The file is marked as public then.
    async fn is_public_at_hub(&self, task: &Arc<StoredTask>, asked: &Content) -> bool {
        let Some(file) = plain_file(asked).filter(|_| asked.is_anonymous_at_hub()) else { return false };
        // The digest in a hub's header proves nothing: a repository can hold a pointer without its file.
        let probe = || async {
            let anonymous = FileAccess::default().restricted();
            let shown = Box::pin(key::at_origin(&self.origin, file, &anonymous));
            let Ok(Ok(shown)) = tokio::time::timeout(ANONYMOUS_TIMEOUT, shown).await else { return false };
            self.key_of(task, KeyKind::MiddleAndEnd).await.is_ok_and(|held| held.0 == shown.0)
        };
        let is_public = self.checking_urls.once_for_all(id_of(asked), probe).await;
        if is_public {
            self.mark_public(task).await;
        }
        is_public
    }

    /// The origin's refusal of a file's URL, if it refuses it now.
    pub(crate) async fn origin_refusal(&self, name: &Content) -> Option<OpenFailure> {
        let error = Box::pin(self.origin.find_file(name.url()?, &self.access_for(name))).await.err()?;
        matches!(error, OriginError::NoAccess { .. }).then(|| of_origin(&error))
    }

    fn access_for(&self, name: &Content) -> FileAccess {
        let own = self.origin_reads.names.of(name).into_iter().find(|known| known.content == *name);
        own.map(|own| own.access).unwrap_or_default()
    }

    /// Notes the URLs under which this peer has read the file to its end. The URL in `name` may have been refused on the way.
    fn note_used_urls(&self, name: &Content) {
        for used in self.origin_reads.names.of(name).iter().filter(|known| known.was_read) {
            self.note_opening_url(&used.content);
        }
    }

    /// Notes that the URL of this name opens its file. Other protocols than HTTP need a login beside the URL.
    fn note_opening_url(&self, name: &Content) {
        if is_guarded(name) && name.url().and_then(TreeProtocol::of).is_none() {
            self.opening_urls.lock().put(id_of(name), ());
        }
    }

    /// The key for which the registry has been asked before.
    pub(crate) fn known_key(&self, name: &Content) -> Option<AccessKey> {
        let end = || key::of_parts(self.ends.cell(id_of(name)).get()?).ok();
        self.probed.cell(id_of(name)).get().copied().or_else(end)
    }

    /// Notes that a parent wants a ticket for a blob. That parent has just requested it without a login in vain, so this peer need not.
    pub(crate) fn note_ticket_wanted(&self, name: &Content) {
        let _ = self.public.cell(id_of(name)).set(Ok(Visibility::Private));
    }

    /// True when the registry or a parent has said since this peer's start that the blob needs a login.
    fn is_known_private(&self, name: &Content) -> bool {
        self.public.cell(id_of(name)).get() == Some(&Ok(Visibility::Private))
    }

    /// The registry may have sent a wrong byte.
    pub(crate) fn forget_key(&self, name: &Content) {
        self.probed.forget(id_of(name));
        self.ends.forget(id_of(name));
    }

    /// The key of a task that is here. The index of a seekable layer does not have it.
    async fn key_of(&self, task: &Arc<StoredTask>, kind: KeyKind) -> Result<AccessKey, OpenFailure> {
        let known = task.clone();
        let read = || stored::on_disk(move || key::in_index(&known, kind));
        let id = blake3::keyed_hash(&task.pack().table.0, &[&task.digest().0[..], &[kind as u8]].concat());
        match self.indexed.cell(id).get_or_try_init(read).await? {
            Some(key) => Ok(*key),
            None => self.trusted_key_by(task.reference(), kind).await,
        }
    }

    /// True when a task that is here needs no ticket, as far as is known without a request. Files that are neither blobs nor guarded need none.
    pub(crate) fn is_known_public(&self, task: &StoredTask) -> bool {
        !(task.reference().is_blob() || is_guarded(task.reference()))
            || task.is_public()
            // A small file has no mark on disk. It is stored under such a name only if the hub has shown its bytes to anybody.
            || (task.is_small() && task.reference().is_anonymous_at_hub())
            || (task.is_small() && self.small_public.lock().get(&task.pack()).is_some())
    }

    /// The same; the registry is asked where it is not known.
    pub async fn is_public(&self, task: &Arc<StoredTask>) -> bool {
        if self.is_known_public(task) {
            return true;
        }
        let is_public = self.is_given_by(&self.origin, task.reference()).await;
        if is_public {
            self.mark_public(task).await;
        }
        is_public
    }

    /// The same for staged pieces.
    async fn are_public(&self, pieces: &Provenance) -> bool {
        match pieces {
            Provenance::Free => true,
            Provenance::Registry(name) => {
                self.was_anonymous(name) || self.is_given_by(&self.origin, name).await
            }
            Provenance::Unknown(name) => self.is_given_by(&self.origin, name).await,
        }
    }

    /// True when neither this peer nor a supplier has used a login for what this peer has read under this name.
    pub(crate) fn was_anonymous(&self, name: &Content) -> bool {
        let is_own =
            |blob| self.origin.was_anonymous(&blob) && !self.origin_reads.suppliers.have_supplied(name);
        !is_guarded(name) && blob_of(name).is_none_or(is_own)
    }

    /// True when the origin gives this content without a login.
    async fn is_given_by(&self, origin: &Origin, name: &Content) -> bool {
        let id = id_of(name);
        if let Some(Err(asked)) = self.public.cell(id).get()
            && clock::now().since(*asked) >= ASK_AGAIN_EVERY
        {
            self.public.forget(id);
        }
        let ask = || async { self.ask_anonymously(origin, name).await.ok_or_else(clock::now) };
        *self.public.cell(id).get_or_init(ask).await == Ok(Visibility::Public)
    }

    /// Requests one byte without a login. `None` when the registry is unreachable, fails or is too slow.
    async fn ask_anonymously(&self, origin: &Origin, name: &Content) -> Option<Visibility> {
        if is_guarded(name) {
            return Some(Visibility::Private);
        }
        let Some(blob) = blob_of(name) else { return Some(Visibility::Public) };
        if self.origin_reads.suppliers.are_needed(name) {
            return None;
        }
        let answer = tokio::time::timeout(ANONYMOUS_TIMEOUT, Box::pin(origin.is_public(&blob))).await;
        Some(if answer.ok()?.ok()? { Visibility::Public } else { Visibility::Private })
    }

    pub(crate) async fn mark_public(&self, task: &Arc<StoredTask>) {
        if self.is_known_public(task) {
            return;
        }
        if task.is_small() {
            self.small_public.lock().put(task.pack(), ());
            return;
        }
        stored::mark(&self.store, task, Store::mark_public).await;
    }
}
