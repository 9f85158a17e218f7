//! Translates the requests of `d7y get`, `d7y task export` and `d7y mount` into calls of the engine's `Files`.
//!
//! A request that names no version is resolved at the origin, with the caller's own headers. The caller then gets reports of the
//! progress until the file is whole. If it is killed, its next request finds the pieces that have arrived.

mod resolve;

pub(super) use resolve::resolve;

use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_image::Chunk;
use d7y_peer_client::Answer;
use d7y_peer_core::Stall;
use d7y_peer_engine::access::user::{self, Requester};
use d7y_peer_engine::read::WantedRange;
use d7y_peer_engine::read::reader::{Far, Found};
use d7y_peer_engine::read::whole::{Arrived, FileRequest, WholeFile};
use d7y_proto::local::{self, FileBytes, FileProgress, GetFile, ReadFile, Reason, response};
use d7y_store::StoredTask;
use d7y_types::{ByteRange, OpenFailure, Priority, TaskId};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::task::spawn_blocking;

use self::resolve::Resolved;
use crate::endpoints::answers::{Answered, RequestError, failed, invalid};
use crate::endpoints::tasks;
use crate::services::Services;

/// The bytes of a file or layer in one answer. One read of the kernel is at most 1 MiB.
pub(super) const SENT_BYTES: u64 = 4 << 20;
/// A caller that copies pieces as they arrive copies those of the last two reports after the download. So it gets reports at this
/// interval near the end of the file. Earlier ones are rarer, because each lists all pieces.
const SHORTEST_INTERVAL: Duration = Duration::from_millis(50);
const NEAR_END_BYTES: u64 = 1 << 30;
/// As many as fit into an answer.
const MAX_HASHES: usize = 400_000;

pub async fn get(services: &Arc<Services>, wanted: GetFile, requester: Requester) -> Answered {
    if !wanted.task.is_empty() {
        return export(services, &wanted).await;
    }
    let options = GetFile { file: None, headers: Vec::new(), task: String::new(), ..wanted };
    let is_first = wanted.file.as_ref().is_none_or(|file| file.version.is_none());
    let asked = wanted.file.clone().filter(|_| wanted.reports_progress);
    let resolved = resolve(services, wanted, requester).await?;
    let (next_request, is_one_off) = (Some(resolved.next_request()), resolved.is_one_off());
    let (Resolved { file, access, is_stale: stale, notice, .. }, files) = (resolved, &services.engine.files);
    files.admit(&file)?;
    let (task, bytes_total) = (file.task(), file.version.bytes.unwrap_or_default());
    let is_here = files.is_here(task);
    if options.only_here && !is_here {
        return Err(failed(Reason::NotFound, "the file is not on this node"));
    }
    let (priority, rate) = (priority(options.priority()), NonZeroU64::new(options.rate));
    // A caller that is told to name the file differently sends a new request.
    let (continues, interval) = (asked == next_request, Duration::from_millis(options.deadline_ms.into()));
    let reports = Reports {
        services: services.clone(),
        download: files.download(FileRequest { file, access, priority, rate, requester }),
        task,
        constant: FileProgress { file: next_request, stale, bytes_total, ..FileProgress::default() },
        notice: notice.filter(|_| !is_here),
        was_cached: is_first && is_here,
        is_one_off,
        interval: if continues { interval.max(SHORTEST_INTERVAL) } else { interval },
        options: GetFile { reports_progress: continues, ..options },
    };
    Ok(reports.next().await)
}

/// The answers to one request for a whole file.
struct Reports {
    services: Arc<Services>,
    download: WholeFile,
    task: TaskId,
    /// The request, without its file.
    options: GetFile,
    /// The fields that all answers have in common.
    constant: FileProgress,
    /// The reason why the file is not shared.
    notice: Option<String>,
    /// The file was whole on this node before the caller's first request.
    was_cached: bool,
    is_one_off: bool,
    interval: Duration,
}

impl Reports {
    /// Waits for the file until the next report is due.
    fn next(mut self) -> BoxFuture<'static, Answer> {
        async move {
            let report = match self.download.wait(self.interval).await {
                Ok(Some(whole)) => spawn_blocking(move || self.last(&whole)).await,
                Ok(None) => spawn_blocking(move || Ok(self.so_far())).await,
                Err(failure) if failure.is_rate_limited && self.options.reports_rate_limit => {
                    return Answer::failure(Reason::RateLimited, failure.message);
                }
                Err(failure) => return RequestError::from(failure).into(),
            };
            report.map_err(RequestError::from).flatten().unwrap_or_else(Answer::from)
        }
        .boxed()
    }

    /// Blocks.
    fn so_far(mut self) -> Answer {
        let Arrived { bytes, pieces } = self.download.arrived(self.options.ahead);
        let mut progress = self.progress(true);
        progress.bytes_done = if progress.bytes_total > 0 { bytes.min(progress.bytes_total) } else { bytes };
        progress.waits_for_disk = self.services.engine.files.waits_for_disk();
        let device = pieces.map(|pieces| {
            if (1..NEAR_END_BYTES).contains(&progress.bytes_total.saturating_sub(progress.bytes_done)) {
                self.interval = SHORTEST_INTERVAL;
            }
            (progress.device_version, progress.piece_bytes) = (pieces.device_version, pieces.piece_bytes);
            progress.pieces_here = pieces.bits;
            pieces.device
        });
        progress.waits_for_disk &= self.options.ahead && !self.is_one_off && self.download.allows_ranges();
        // The caller will read ranges instead, and cannot cancel this request, which would keep the disk busy with the peer's copy.
        let goes_on = self.options.reports_progress && !progress.waits_for_disk;
        Answer { next: goes_on.then(|| self.next()), ..answer_with(progress, device) }
    }

    /// Blocks.
    fn last(self, whole: &Arc<StoredTask>) -> Answered {
        // Of an empty file there is nothing to share.
        let progress = self.progress(whole.content_bytes() > 0);
        let (send_from, is_ahead) =
            (self.options.send_from, self.options.ahead && self.download.shows_pieces());
        // A mount asks this way when a program opens the file. It passes reads through only to a file of the exact length.
        if self.options.only_here {
            whole.remove_padding().map_err(|error| OpenFailure::internal(&error))?;
        }
        let chunks = whole.held_chunks().filter(|_| is_ahead).unwrap_or_default();
        let answer = give(whole, done(whole, &chunks, progress), send_from)?;
        let is_all_sent =
            send_from.is_none_or(|from| from.saturating_add(SENT_BYTES) >= whole.content_bytes());
        if self.is_one_off && is_all_sent {
            self.download.discard(whole);
        }
        Ok(answer)
    }

    fn progress(&self, with_notice: bool) -> FileProgress {
        let received = self.services.metrics.tally.of(self.task).filter(|_| !self.was_cached);
        let notice = self.notice.clone().filter(|_| with_notice);
        FileProgress {
            notices: self.download.notices().into_iter().chain(notice).collect(),
            origin_bytes: received.map_or(0, |received| received.origin_bytes),
            seed_bytes: received.map_or(0, |received| received.seed_bytes),
            node_bytes: received.map_or(0, |received| received.node_bytes),
            ..self.constant.clone()
        }
    }
}

/// A file that is whole here, by its id. Its origin is not asked, so it has to be one for which that would ask no login.
async fn export(services: &Services, wanted: &GetFile) -> Answered {
    let task = tasks::stored(services, &wanted.task).await?;
    if !task.reference().is_verbatim() {
        return Err(invalid("this ID names an unpacked layer, not a file; pull its image"));
    }
    services.engine.files.check_export(&task).await?;
    let send_from = wanted.send_from;
    spawn_blocking(move || give(&task, done(&task, &[], FileProgress::default()), send_from)).await?
}

/// The answer of a whole file: with its descriptor, or with some of its bytes. Blocks.
fn give(task: &StoredTask, progress: FileProgress, send_from: Option<u64>) -> Answered {
    let Some(from) = send_from else { return Ok(answer_with(progress, Some(task.open_device()?))) };
    let from = from.min(task.content_bytes());
    let mut sent = vec![0; (task.content_bytes() - from).min(SENT_BYTES) as usize];
    task.read_device(&mut sent, from)?;
    Ok(answer_with(FileProgress { sent, ..progress }, None))
}

fn answer_with(progress: FileProgress, device: Option<File>) -> Answer {
    Answer { descriptor: device.map(Into::into), ..Answer::of(response::Kind::FileProgress(progress.into())) }
}

/// The progress of a whole file, with the hashes of these pieces.
fn done(task: &StoredTask, chunks: &[Chunk], progress: FileProgress) -> FileProgress {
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
    ReadFile { wanted, offset, length, waits_far_ahead, is_saved, waits_for_digest }: ReadFile,
    requester: Requester,
) -> Answered {
    if length > SENT_BYTES {
        return Err(invalid("the requested byte range is too long"));
    }
    let wanted = wanted.unwrap_or_default();
    let deadline = Duration::from_millis(wanted.deadline_ms.into());
    let Resolved { file, access, .. } = resolve(services, wanted, requester).await?;
    if requester == Requester::User && user::needs_proof(&file.clone().into()) {
        let problem = "without root this file cannot be read in ranges, because the proof of access needs the whole file";
        return Err(failed(Reason::Unavailable, problem));
    }
    if !file.has_origin() {
        let problem =
            "an imported file cannot be read in ranges, because its digest covers only the whole file";
        return Err(invalid(problem));
    }
    if length == 0 || offset.checked_add(length).zip(file.version.bytes).is_none_or(|(end, size)| end > size)
    {
        return Err(invalid("the range lies outside the file"));
    }
    let far = if waits_far_ahead { Far::Wait } else { Far::Say };
    let wanted = WantedRange {
        range: ByteRange::new(offset, length),
        far,
        within: deadline,
        is_saved,
        waits_for_digest,
    };
    let with = move |bytes| Answer::of(response::Kind::FileBytes(FileBytes { bytes }));
    match services.engine.files.find(file, access, wanted).await? {
        // This descriptor is open for writing.
        Found::In(device) if requester == Requester::User => {
            let read = move || -> Answered {
                let mut bytes = Buffer::new(length as usize);
                device.read_exact_at(&mut bytes, offset)?;
                Ok(with(bytes.freeze()))
            };
            spawn_blocking(read).await?
        }
        Found::In(device) => {
            Ok(Answer { descriptor: Some(device.try_clone()?.into()), ..with(Bytes::new()) })
        }
        Found::Bytes(bytes) => Ok(with(bytes)),
        Found::Stalled(Stall::Silent) => {
            Err(failed(Reason::Deadline, "timed out waiting for data from other peers"))
        }
        Found::Stalled(_) => Ok(with(Bytes::new())),
    }
}

fn priority(asked: local::Priority) -> Priority {
    match asked {
        local::Priority::High => Priority::High,
        local::Priority::Normal => Priority::Normal,
        local::Priority::Low => Priority::Low,
    }
}
