//! Files for people and programs of this node (`d7y get`, `d7y mount`).
//!
//! Each question finds out with the caller's own headers which version the origin has, unless it names one, and joins the work
//! on that. The caller asks again until the file is whole; killed meanwhile, it finds what has come when it asks the next time.

mod resolve;
mod user;

pub use resolve::Requester;
pub(super) use resolve::resolve;

use std::fs::File;
use std::num::{NonZeroU64, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use d7y_image::Chunk;
use d7y_origin::FileAccess;
use d7y_peer_client::Answer;
use d7y_proto::local::{self, FileBytes, FileProgress, GetFile, ReadFile, Reason, response};
use d7y_store::Layer;
use d7y_types::{ByteRange, Content, FailureCode, FileRef, Lane, PackId, Priority, TaskId};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use lru::LruCache;
use parking_lot::Mutex;

use self::resolve::Resolved;
use crate::front::tasks;
use crate::services::Services;
use d7y_peer_engine::failure::{OpenFailure, not_held, reason};
use d7y_peer_engine::priorities::{SHED, lane};
use d7y_peer_engine::reader::{self, Far, Found};

/// The bytes of a file in one answer.
const SENT_BYTES: u64 = 4 << 20;
/// As many as fit into an answer.
const MAX_HASHES: usize = 400_000;
/// Less than a command waits for an answer.
const RECOVERED_WITHIN: Duration = Duration::from_secs(150);
const MAX_CHECKS: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");
const NO_ROOM: &str =
    "this peer's store has no free space for the file; raise store.limit or the application's quota";

/// Checks of whole files against their digests. That of a large one outlasts many questions, which all wait for the same.
pub struct Checks(Mutex<LruCache<PackId, Check>>);

type Check = Shared<BoxFuture<'static, Result<(), OpenFailure>>>;

impl Default for Checks {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_CHECKS)))
    }
}

impl Checks {
    /// A table that was found right stays so; a failure is forgotten once somebody has heard of it.
    async fn once(
        &self,
        table: PackId,
        check: impl FnOnce() -> Result<(), OpenFailure> + Send + 'static,
    ) -> Result<(), OpenFailure> {
        let begin = || {
            let checking = tokio::task::spawn_blocking(check);
            checking
                .map(|ended| ended.unwrap_or_else(|panic| Err(OpenFailure::internal(&panic))))
                .boxed()
                .shared()
        };
        let checking = self.0.lock().get_or_insert(table, begin).clone();
        checking.await.inspect_err(|_| drop(self.0.lock().pop(&table)))
    }
}

pub async fn get(services: &Arc<Services>, checks: &Checks, wanted: GetFile, client: Requester) -> Answer {
    if !wanted.task.is_empty() {
        return export(services, &wanted).await;
    }
    let (deadline, send_from) = (Duration::from_millis(u64::from(wanted.deadline_ms)), wanted.send_from);
    let (rate, asked) = (NonZeroU64::new(wanted.rate), priority(wanted.priority()));
    let (is_ahead, only_here) = (wanted.ahead, wanted.only_here);
    let is_first = wanted.file.as_ref().is_none_or(|file| file.version.is_none());
    let resolved = match resolve(services, wanted, client).await {
        Ok(resolved) => resolved,
        Err(failure) => return refuse(&failure),
    };
    let (next_request, is_one_off) = (Some(resolved.next_request()), resolved.is_one_off());
    let Resolved { file, access, is_stale: stale, notice, .. } = resolved;
    if is_too_large(services, &file) {
        return refuse(&OpenFailure::new(FailureCode::Unavailable, NO_ROOM));
    }
    let is_here = services.store.has_whole(file.task());
    if only_here && !is_here {
        return Answer::failure(Reason::NotFound, "the file is not on this node");
    }
    let priority = services.engine.priorities().of(&file, asked);
    // Asked each time: its last holder may go while it comes.
    if !file.has_origin() && !is_here && services.engine.is_held_by_nobody(file.task()).await {
        return refuse(&not_held());
    }
    let mut notices = notices(services, &file, priority);
    let content = Content::File(file);
    services.rates.set(content.task(), rate);
    let needs_proof = client == Requester::User && user::needs_proof(&content);
    let task = tokio::time::timeout(deadline, whole(services, checks, &content, access, priority)).await;
    let task = match task.ok().transpose() {
        Ok(task) => task,
        Err(failure) => return refuse(&failure),
    };
    if let Some(held) = task.as_ref().filter(|_| needs_proof)
        && let Err(failure) = user::prove(services, &content, held).await
    {
        return refuse(&failure);
    }
    let is_ahead = is_ahead && !needs_proof;
    // Of an empty file there is nothing to share.
    notices.extend(notice.filter(|_| !is_here && task.as_ref().is_none_or(|task| task.content_bytes() > 0)));
    let services = services.clone();
    // It opens a file, and may read an index.
    let answer = move || {
        let mut progress =
            FileProgress { file: next_request, notices, stale, ..progress(&services, &content) };
        let Some(task) = task else {
            let device = is_ahead.then(|| so_far(&services, content.task(), &mut progress)).flatten();
            return Ok(answer_with(progress, device));
        };
        if is_first && is_here {
            (progress.origin_bytes, progress.seed_bytes, progress.node_bytes) = (0, 0, 0);
        }
        let chunks = task.held_chunks().filter(|_| is_ahead).unwrap_or_default();
        let answer = give(&task, done(&task, &chunks, progress), send_from)?;
        // The client's descriptor stays valid. A copy that cannot be removed now is evicted like any other.
        if is_one_off && send_from.is_none_or(|from| from.saturating_add(SENT_BYTES) >= task.content_bytes())
        {
            let _ = services.store.drop_damaged(&task);
        }
        Ok(answer)
    };
    blocking(answer).await
}

fn notices(services: &Services, file: &FileRef, priority: Priority) -> Vec<String> {
    let shed = services.engine.sheds(file, priority).then(|| format!("{SHED}; waiting for the load to drop"));
    shed.into_iter().chain(services.engine.priorities().unknown(&file.application)).collect()
}

/// A file that is whole here, by its id. Its origin is not asked, so it has to be one for which that would ask no login.
async fn export(services: &Services, wanted: &GetFile) -> Answer {
    let task = match tasks::stored(services, &wanted.task).await {
        Ok(task) => task,
        Err(refusal) => return refusal,
    };
    let Content::File(file) = task.reference() else {
        return Answer::failure(
            Reason::Invalid,
            "this ID names an unpacked layer, not a file; pull its image",
        );
    };
    if file.is_private || (file.blob().is_some() && !services.engine.access().is_public(&task).await) {
        let problem =
            "the file's origin requires a login; run `d7y get` with that login to use the cached copy";
        return Answer::failure(Reason::Unauthorized, problem);
    }
    // After a crash of the machine all that is here has to be hashed before it counts.
    if (0..task.chunk_count()).all(|number| task.readable().get(number) || task.may_be_here(number)) {
        let _ =
            tokio::time::timeout(RECOVERED_WITHIN, services.engine.make_whole(&task, Lane::Preheat)).await;
    }
    if !task.readable().is_full() {
        return Answer::failure(
            Reason::NotFound,
            "only a part of the file is on this node; run `d7y get` to download the rest",
        );
    }
    let send_from = wanted.send_from;
    blocking(move || give(&task, done(&task, &[], FileProgress::default()), send_from)).await
}

/// The answer of a whole file: with its descriptor, or with some of its bytes. Blocks.
fn give(task: &Layer, progress: FileProgress, send_from: Option<u64>) -> Result<Answer, OpenFailure> {
    let failed = |error: std::io::Error| OpenFailure::internal(&error);
    let Some(from) = send_from else {
        return Ok(answer_with(progress, Some(task.open_device().map_err(failed)?)));
    };
    let from = from.min(task.content_bytes());
    let mut sent = vec![0; (task.content_bytes() - from).min(SENT_BYTES) as usize];
    task.read_device(&mut sent, from).map_err(failed)?;
    Ok(answer_with(FileProgress { sent, ..progress }, None))
}

fn answer_with(progress: FileProgress, device: Option<File>) -> Answer {
    Answer { descriptor: device.map(Into::into), ..Answer::of(response::Kind::FileProgress(progress.into())) }
}

async fn blocking(answer: impl FnOnce() -> Result<Answer, OpenFailure> + Send + 'static) -> Answer {
    let answer = tokio::task::spawn_blocking(answer).await;
    answer
        .unwrap_or_else(|panic| Err(OpenFailure::internal(&panic)))
        .unwrap_or_else(|failure| refuse(&failure))
}

/// The progress of a whole file, with the hashes of these pieces.
fn done(task: &Layer, chunks: &[Chunk], progress: FileProgress) -> FileProgress {
    let piece_bytes = chunks.first().map_or(0, |first| first.bytes());
    let even = chunks.iter().take(MAX_HASHES).take_while(|chunk| chunk.bytes() == piece_bytes);
    FileProgress {
        piece_bytes,
        piece_hashes: even.flat_map(|chunk| chunk.hash.0).collect(),
        done: true,
        device_version: task.device_version(),
        bytes_done: task.content_bytes(),
        bytes_total: task.content_bytes(),
        digest: task.content_digest().0.to_vec(),
        ..progress
    }
}

pub async fn read(
    services: &Arc<Services>,
    ReadFile { wanted, offset, length, waits_far_ahead }: ReadFile,
) -> Answer {
    let wanted = wanted.unwrap_or_default();
    let deadline = Duration::from_millis(wanted.deadline_ms.into());
    let Resolved { file, access, .. } = match resolve(services, wanted, Requester::Owner).await {
        Ok(resolved) => resolved,
        Err(failure) => return refuse(&failure),
    };
    if !file.has_origin() {
        return Answer::failure(
            Reason::Invalid,
            "an imported file cannot be read in ranges, because its digest covers only the whole file",
        );
    }
    if length == 0 || offset.checked_add(length).zip(file.version.bytes).is_none_or(|(end, size)| end > size)
    {
        return Answer::failure(Reason::Invalid, "the range lies outside the file");
    }
    let (mut is_alive, no_room) =
        (services.engine.signs_of(file.task()), || OpenFailure::new(FailureCode::Unavailable, NO_ROOM));
    is_alive();
    let gathering = async {
        if is_too_large(services, &file) {
            return Err(no_room());
        }
        let far = if waits_far_ahead { Far::Wait } else { Far::Say };
        let with = |bytes| Answer::of(response::Kind::FileBytes(FileBytes { bytes }));
        match reader::find(
            services.engine.clone(),
            Content::File(file),
            access,
            ByteRange::new(offset, length),
            far,
        )
        .await?
        {
            Found::In(file) => Ok(Answer {
                descriptor: Some(file.try_clone().map_err(|error| OpenFailure::internal(&error))?.into()),
                ..with(Vec::new())
            }),
            Found::Bytes(bytes) => Ok(with(bytes)),
            Found::FarAhead => Ok(with(Vec::new())),
            Found::NoRoom => Err(no_room()),
        }
    };
    let refusal = match tokio::time::timeout(deadline, gathering).await {
        Ok(Ok(answer)) => return answer,
        Err(_) if is_alive() => return Answer::of(response::Kind::FileBytes(FileBytes::default())),
        Err(_) => Answer::failure(Reason::Deadline, "timed out waiting for data from other peers"),
        Ok(Err(failure)) => refuse(&failure),
    };
    services.metrics.hedged_downloads.inc();
    refusal
}

fn is_too_large(services: &Services, file: &FileRef) -> bool {
    file.version.bytes > Some(services.store.limit_for(&file.application))
        && services.store.layer(file.task()).is_none()
}

fn priority(asked: local::Priority) -> Priority {
    match asked {
        local::Priority::High => Priority::High,
        local::Priority::Normal => Priority::Normal,
        local::Priority::Low => Priority::Low,
    }
}

async fn whole(
    services: &Arc<Services>,
    checks: &Checks,
    file: &Content,
    access: FileAccess,
    priority: Priority,
) -> Result<Arc<Layer>, OpenFailure> {
    if matches!(file, Content::File(file) if services.engine.sheds(file, priority)) {
        // The sender lives as long as the engine.
        let _ = services.engine.priorities().least.subscribe().wait_for(|least| priority >= *least).await;
    }
    let task = services.engine.open_file(file, access).await?.ready().await?;
    if !file.claims_digest() && file.bytes().is_some_and(|bytes| bytes != task.content_bytes()) {
        // An older peer may have stored another response under this version.
        let store = services.store.clone();
        let _ = tokio::task::spawn_blocking(move || store.drop_damaged(&task)).await;
        let problem = "the length of the cluster's copy differs from the length that the origin reported";
        return Err(OpenFailure::new(FailureCode::Changed, problem));
    }
    let brought = services.engine.make_whole(&task, lane(priority)).await;
    let brought = brought.map_err(|error| OpenFailure::new(FailureCode::Unavailable, error.to_string()))?;
    if !brought.uncached.is_empty() {
        return Err(OpenFailure::new(FailureCode::Unavailable, NO_ROOM));
    }
    if matches!(file, Content::File(FileRef { digest: Some(_), .. })) {
        let (services, checked) = (services.clone(), task.clone());
        checks.once(task.pack(), move || check_digest(&services, &checked)).await?;
    }
    Ok(task)
}

/// A table that nobody vouches for is compared with the digest that the caller wants.
fn check_digest(services: &Services, task: &Arc<Layer>) -> Result<(), OpenFailure> {
    if services.trust.vouches_for(task).map_err(|error| OpenFailure::internal(&error))? {
        return Ok(());
    }
    if task.reference().accepts(reader::digest_of(task)?) {
        return Ok(());
    }
    services.store.drop_damaged(task).map_err(|error| OpenFailure::internal(&error))?;
    Err(OpenFailure::new(FailureCode::BadReply, "the data from a peer does not match the digest; try again"))
}

/// The device of a file that is not whole yet; says which of its pieces are there.
fn so_far(services: &Services, task: TaskId, progress: &mut FileProgress) -> Option<File> {
    if let Some(task) = services.store.layer(task) {
        progress.device_version = task.device_version();
        (progress.piece_bytes, progress.pieces_here) =
            (task.held_chunks()?.first()?.bytes(), task.readable().to_bytes());
        return task.open_device().ok();
    }
    let staging = services.engine.opening(task)?.borrow().staging.clone()?;
    progress.device_version = staging.device_version();
    (progress.piece_bytes, progress.pieces_here) =
        (staging.chunk(0)?.0.bytes(), vec![u8::MAX; staging.len() as usize / 8]);
    File::open(staging.device_path()).ok()
}

fn progress(services: &Services, content: &Content) -> FileProgress {
    let Content::File(file) = content else { return FileProgress::default() };
    let task = content.task();
    let received = services.metrics.tally.of(task);
    let staged = services.engine.opening(task).and_then(|progress| progress.borrow().staging.clone());
    let bytes_done = match (services.store.layer(task), staged) {
        (Some(task), _) => {
            let chunks = task.chunks().unwrap_or_default();
            let here = (0..).zip(&*chunks).filter(|(number, _)| task.readable().get(*number));
            here.map(|(_, chunk)| chunk.bytes()).sum()
        }
        (None, Some(staging)) => {
            let last = staging.len().checked_sub(1).and_then(|last| staging.chunk(last));
            last.map_or(0, |(chunk, _)| chunk.device_range().end())
        }
        (None, None) => 0,
    };
    let bytes_total = file.version.bytes.unwrap_or_default();
    FileProgress {
        bytes_done: if bytes_total > 0 { bytes_done.min(bytes_total) } else { bytes_done },
        bytes_total,
        origin_bytes: received.map_or(0, |received| received.origin_bytes),
        seed_bytes: received.map_or(0, |received| received.seed_bytes),
        node_bytes: received.map_or(0, |received| received.node_bytes),
        ..FileProgress::default()
    }
}

pub(super) fn refuse(failure: &OpenFailure) -> Answer {
    Answer::failure(reason(failure), failure.message.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each question began to hash the file anew, and none lasted until that was done.
    #[tokio::test]
    async fn a_check_outlasts_the_question_that_began_it() {
        let (checks, (end, ended)) = (Checks::default(), std::sync::mpsc::channel());
        let table = PackId { layer: d7y_types::Sha256Digest([1; 32]), table: d7y_types::TableHash([2; 32]) };
        assert!(checks.once(table, move || ended.recv().unwrap()).now_or_never().is_none());
        end.send(Ok(())).unwrap();
        checks.once(table, || panic!("begun anew")).await.unwrap();
    }
}
