//! Downloads all of a file into the store, and verifies it.

use std::fs::File;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use d7y_origin::FileAccess;
use d7y_store::StoredTask;
use d7y_types::{ByteRange, Content, FailureCode, FileRef, Lane, Priority, TaskId};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::Files;
use super::reader::assemble;
use crate::access::cached::Cached;
use crate::access::user::{self, Requester};
use crate::failure::{OpenFailure, internal, no_room, not_held, unavailable};
use crate::priorities::{SHED, lane};
use crate::stored;

/// The time to verify an exported file after a crash. It is less than a command waits for an answer.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(150);

#[derive(Clone)]
pub struct FileRequest {
    pub file: FileRef,
    pub access: FileAccess,
    pub priority: Priority,
    /// The most bytes per second that this node receives of the file.
    pub rate: Option<NonZeroU64>,
    pub requester: Requester,
}

/// A running download. When it is dropped, the pieces that have arrived stay in the store.
pub struct WholeFile {
    files: Arc<Files>,
    request: FileRequest,
    whole: BoxFuture<'static, Result<Arc<StoredTask>, OpenFailure>>,
}

/// The part of a file that is on this node.
#[derive(Default)]
pub struct Arrived {
    pub bytes: u64,
    /// Given only to a caller that may copy pieces before the file is whole.
    pub pieces: Option<ArrivedPieces>,
}

pub struct ArrivedPieces {
    pub device: File,
    pub device_version: u64,
    pub piece_bytes: u64,
    /// A bit for each piece that can be read from the device.
    pub bits: Vec<u8>,
}

impl Files {
    pub fn download(self: &Arc<Self>, mut request: FileRequest) -> WholeFile {
        request.priority = self.priorities.of(&request.file, request.priority);
        request.requester = request.requester.reading_with(&request.access);
        WholeFile { whole: self.clone().whole(request.clone()).boxed(), files: self.clone(), request }
    }

    /// All bytes of a file that fits in memory, or `None` if its download fails.
    pub async fn read_small(self: &Arc<Self>, file: FileRef, access: FileAccess) -> Option<Vec<u8>> {
        let request =
            FileRequest { file, access, priority: Priority::Normal, rate: None, requester: Requester::Owner };
        let task = Box::pin(self.clone().whole(request)).await.ok()?;
        let all = ByteRange::new(0, task.content_bytes());
        assemble(task, all, Vec::new()).await.ok()
    }

    /// Checks that a stored file is whole, and may be given out without asking its origin.
    pub async fn check_export(&self, task: &Arc<StoredTask>) -> Result<(), OpenFailure> {
        self.access.admit_export(task).await?;
        // After a crash of the machine all that is here has to be hashed before it counts.
        if (0..task.chunk_count()).all(|number| task.readable().get(number) || task.may_be_here(number)) {
            let _ =
                tokio::time::timeout(RECOVERY_TIMEOUT, self.downloader.make_whole(task, Lane::Preheat)).await;
        }
        let problem = "only a part of the file is on this node; run `d7y get` to download the rest";
        if task.readable().is_full() { Ok(()) } else { Err(OpenFailure::new(FailureCode::NotFound, problem)) }
    }

    async fn whole(self: Arc<Self>, request: FileRequest) -> Result<Arc<StoredTask>, OpenFailure> {
        let FileRequest { file, access, priority, requester, .. } = request;
        let (has_digest, content) = (file.digest.is_some(), Content::File(file));
        let task = self.sources.index(&content, &access).await?;
        // A user's proof is not remembered, so `WholeFile::wait` asks for it once, at the end.
        if requester != Requester::User {
            self.access.admit_cached(Cached::Stored(&task), &content, requester).await?;
        }
        if !content.claims_digest() {
            self.sources.check_length(&content, &task).await?;
        }
        if !self.downloader.make_whole(&task, lane(priority)).await.map_err(unavailable)?.uncached.is_empty()
        {
            return Err(no_room());
        }
        if has_digest {
            let (this, checked) = (self.clone(), task.clone());
            self.checks.once(task.pack(), move || this.check_digest(&checked)).await?;
        }
        Ok(task)
    }

    /// Compares a file with the digest that the caller wants, unless a trusted peer has signed its index. Blocks.
    fn check_digest(&self, task: &Arc<StoredTask>) -> Result<(), OpenFailure> {
        let is_signed = self.parts.trust.vouches_for(task).map_err(internal)?;
        if is_signed || task.reference().accepts(stored::digest_of(task)?) {
            return Ok(());
        }
        self.store.drop_damaged(task).map_err(internal)?;
        Err(OpenFailure::new(
            FailureCode::BadReply,
            "the data from a peer does not match the digest; try again",
        ))
    }

    /// True when the scheduler is sure that no peer has anything of a task. One that has all says "a part" after a reboot, until it is asked.
    async fn is_held_by_nobody(&self, task: TaskId) -> bool {
        let told = self.parts.cluster.holders(task).await.filter(|told| !told.settling);
        told.and_then(|told| told.whereabouts).is_some_and(|found| found.holders.is_empty())
    }
}

impl WholeFile {
    /// Waits at most `within` for the file. It must not be called again after it has returned the file or a failure.
    pub async fn wait(&mut self, within: Duration) -> Result<Option<Arc<StoredTask>>, OpenFailure> {
        let FileRequest { ref file, priority, rate, requester, .. } = self.request;
        let (files, task, content) = (&self.files, file.task(), Content::from(file.clone()));
        // Checked each time, because the last holder of an imported file may leave during the download.
        if !file.has_origin() && !files.is_here(task) && files.is_held_by_nobody(task).await {
            return Err(not_held());
        }
        // The blocklist may have been reloaded, and another request may have changed the rate or begun a file that was shed.
        files.access.blocklist().admit(&content)?;
        files.parts.rates.set(task, rate);
        let whole = async {
            if files.sheds(file, priority) {
                // The sender lives as long as the engine.
                let _ = files.priorities.least.subscribe().wait_for(|least| priority >= *least).await;
            }
            (&mut self.whole).await
        };
        let whole = tokio::time::timeout(within, whole).await.ok().transpose()?;
        if let Some(held) = whole.as_ref().filter(|_| requester == Requester::User) {
            files.access.admit_cached(Cached::Stored(held), &content, requester).await?;
        }
        Ok(whole)
    }

    /// Sentences for the user: why the download has not begun, or that no limit knows its application.
    pub fn notices(&self) -> Vec<String> {
        let is_shed = self.files.sheds(&self.request.file, self.request.priority);
        let shed = is_shed.then(|| format!("{SHED}; waiting for the load to drop"));
        shed.into_iter().chain(self.files.priorities.unknown(&self.request.file.application)).collect()
    }

    /// Whether the caller may see pieces before the file is whole. A user without root proves access only at the end.
    pub fn shows_pieces(&self) -> bool {
        self.request.requester != Requester::User || !user::needs_proof(&self.request.file.clone().into())
    }

    /// Whether the caller can read ranges in place of this download. Reads of ranges ignore a rate and a low priority.
    pub fn allows_ranges(&self) -> bool {
        let FileRequest { file, rate, priority, .. } = &self.request;
        let has_ranges = file.has_origin() && file.version.bytes.is_some();
        has_ranges && self.shows_pieces() && rate.is_none() && *priority != Priority::Low
    }

    /// Blocks, because it may read the index and open the device.
    pub fn arrived(&self, with_pieces: bool) -> Arrived {
        let FileRequest { file, requester, .. } = &self.request;
        let (task, asked) = (file.task(), Content::File(file.clone()));
        let shows =
            |cached: Cached<'_>| with_pieces && self.files.access.is_admitted(cached, &asked, *requester);
        if let Some(task) = self.files.store.task(task) {
            let chunks = task.chunks().unwrap_or_default();
            let here = (0..).zip(&*chunks).filter(|(number, _)| task.has_data(*number));
            let pieces = || {
                // The version comes first: it must not be newer than the bits.
                let (device_version, bits) = (task.device_version(), task.readable().to_bytes());
                let (piece_bytes, device) = (chunks.first()?.bytes(), task.open_device().ok()?);
                Some(ArrivedPieces { device, device_version, piece_bytes, bits })
            };
            return Arrived {
                bytes: here.map(|(_, chunk)| chunk.bytes()).sum(),
                pieces: shows(Cached::Stored(&task)).then(pieces).flatten(),
            };
        }
        let staging = self.files.opener.openings().running(task).and_then(|it| it.borrow().staging.clone());
        let Some(staging) = staging else { return Arrived::default() };
        let bytes = staging.end();
        let pieces = || {
            let device_version = staging.device_version();
            let written = (0..staging.len()).take_while(|number| staging.is_written(*number)).count();
            let bits = vec![u8::MAX; written / 8];
            let (piece_bytes, device) =
                (staging.chunk(0)?.0.bytes(), File::open(staging.device_path()).ok()?);
            Some(ArrivedPieces { device, device_version, piece_bytes, bits })
        };
        Arrived { bytes, pieces: shows(Cached::Arriving(staging.reference())).then(pieces).flatten() }
    }

    /// Removes a copy that no other request can find. Open descriptors stay valid, and a copy that cannot be removed now is evicted
    /// like any other. Blocks.
    pub fn discard(&self, task: &Arc<StoredTask>) {
        let _ = self.files.store.drop_damaged(task);
    }
}
