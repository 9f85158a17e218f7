//! The bytes of a mount's files.
//!
//! The first read of a file has the peer bring all of it, as `d7y get` does. Until it is whole each read asks the peer, or the origin where
//! [`Detours`] says so. Then it is read from the store without the peer. [`ReadAhead`] names the files that are
//! downloaded before their first read.

mod ahead;
mod copy;
mod last_read;
mod liveness;
mod locate;
mod miss;
mod opens;
mod order;
mod own_copy;
mod peer;
mod rationing;
mod readmission;
mod requested;
mod volume;
mod waits;

pub use opens::node_of;

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use d7y_fuse::{Errno, Opens, ReadReply};
use d7y_origin::{DirectFile, Origin, OriginError, ProtocolFault};
use d7y_peer_client::LocalClient;
use d7y_peer_config::Config;
use d7y_peer_core::{Detour, Detours, Stall};
use d7y_proto::local::{GetFile, ReadFile};
use d7y_types::ByteRange;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;

use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};

use self::ahead::ReadAhead;
use self::liveness::Liveness;
use self::miss::{NotYet, is_denied, missed};
use self::opens::Reads;
use self::order::Order;
use self::rationing::Rationing;
use self::requested::Requested;
use self::volume::{Arrival, Volume};
use super::failure::is_forbidden;
use super::plan::Plan;
use super::redaction::Redactor;
use d7y_sources::args::Choice;
use d7y_sources::found::Found;
use d7y_sources::{Download, Located, Source};

/// For the origin's answer with all retries, and for a peer that is restarted.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// For an origin that is away at the first read of a file.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(120);
/// Files up to this size, such as code and configuration, have their digest checked before any byte is given.
const VERIFIED_FIRST_BYTES: u64 = 16 << 20;
/// Between two attempts of one read that have both failed.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// Of one file, in the log.
const SAY_EVERY: Duration = Duration::from_secs(600);
/// The lines that a volume's server may log about its files. The log is below `/run`, which is memory.
const MAX_VOLUME_LOG_LINES: usize = 100;
/// Each has its own connections to the origin.
const OWN_COPIES_AT_ONCE: usize = 4;
/// Of those that are held for long, in temporary files.
const OWN_COPIES_BYTES: usize = 128 << 20;

pub struct Policy {
    pub choice: Choice,
    pub redactor: Redactor,
    /// The path at which a volume takes new credentials.
    pub socket: Option<PathBuf>,
    pub verifies_first: bool,
    pub directory: PathBuf,
    pub planned: SystemTime,
}

pub struct Files {
    all: Vec<Mounted>,
    source: Arc<Source>,
    policy: Policy,
    origin: Origin,
    peer: LocalClient,
    read_timeout: Duration,
    all_quota_waits: Duration,
    liveness: Liveness,
    opens: Opens,
    ahead: Mutex<ReadAhead>,
    rationing: Mutex<Rationing>,
    logged_lines: AtomicUsize,
    volume: Volume,
    order: watch::Sender<Order>,
    unwanted_pages: (mpsc::Sender<usize>, tokio::sync::Mutex<mpsc::Receiver<usize>>),
    own_copies: Semaphore,
    own_room: Semaphore,
    runtime: tokio::runtime::Handle,
}

#[derive(Default)]
struct Mounted {
    found: Found,
    located: tokio::sync::Mutex<Option<(SystemTime, Arc<Admitted>)>>,
    state: watch::Sender<State>,
    detours: Mutex<Detours>,
    /// Notified when the file's download becomes urgent.
    wanted: Notify,
    /// Notified when the file's last open ends.
    closed: Notify,
    /// Notified when the file is opened through the mount's page cache.
    opened: Notify,
    reads: Mutex<Reads>,
    requested: Mutex<Requested>,
    arrival: Mutex<Arrival>,
    /// The last line in the log on a detour, and on a failure.
    said: [Mutex<Option<Instant>>; 2],
}

/// A file that its origin has given to this user in the version of the plan.
struct Admitted {
    /// It has the credentials.
    source: Arc<Source>,
    located: Located,
    direct: DirectFile,
}

#[derive(Clone, Default)]
struct State {
    copy: Copy,
    /// No part is given of less than a whole copy: one had another digest, or the origin ignores ranges.
    is_doubted: bool,
    ranges: Ranges,
}

/// Whether the file's origin answers Range requests.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Ranges {
    #[default]
    Assumed,
    /// An earlier failure of the copy does not count, because the mount now makes its own.
    NewlyIgnored,
    Ignored,
}

/// The copy in the peer's store.
#[derive(Clone, Default)]
enum Copy {
    #[default]
    Unknown,
    Coming,
    Whole(Arc<File>),
    Failed(Arc<anyhow::Error>),
}

/// A range.
enum Got {
    Bytes(Bytes),
    /// At its own offset.
    In(Arc<File>),
}

#[derive(Debug, thiserror::Error)]
#[error("d7y-peer does not answer")]
struct Mute;

impl Admitted {
    fn new(source: &Arc<Source>, origin: &Origin, found: &Found, first: Download) -> Result<Arc<Self>> {
        let located = Located::new(source, found, first);
        Ok(Arc::new(Self { direct: located.direct(origin)?, located, source: source.clone() }))
    }
}

impl Mounted {
    fn has_read(&self, bytes: u64) {
        let mut detours = self.detours.lock();
        let wanted_all = detours.wants_all();
        detours.has_read(bytes);
        if detours.wants_all() && !wanted_all {
            self.wanted.notify_one();
        }
    }

    fn note_ignored_range(&self) {
        self.state.send_modify(|state| {
            state.is_doubted = true;
            if state.ranges == Ranges::Assumed {
                state.ranges = Ranges::NewlyIgnored;
            }
        });
    }

    fn bytes(&self) -> u64 {
        self.found.version.bytes.unwrap_or_default()
    }

    fn is_small(&self) -> bool {
        self.found.version.bytes <= Some(VERIFIED_FIRST_BYTES)
    }
}

impl Files {
    pub fn new(
        plan: Plan,
        source: Source,
        policy: Policy,
        opens: Opens,
        config: &Config,
    ) -> Result<Arc<Self>> {
        let volume = Volume::new(&plan, policy.socket.clone())?;
        let Plan { files, admitted, cache_bytes, .. } = plan;
        let (tell, told) = mpsc::channel(files.len().max(1));
        let sizes = files.iter().map(|file| (file.path.as_path(), file.version.bytes.unwrap_or_default()));
        let all_bytes = sizes.clone().map(|(_, bytes)| bytes).fold(0, u64::saturating_add);
        let order =
            watch::Sender::new(if volume.exists { Order::new(sizes.clone()) } else { Order::default() });
        let ahead = Mutex::new(ReadAhead::new(sizes, cache_bytes));
        let mut all: Vec<_> =
            files.into_iter().map(|found| Mounted { found, ..Mounted::default() }).collect();
        let (source, origin) = (Arc::new(source), d7y_sources::origin(config)?);
        for (number, download) in admitted {
            let admitted = Admitted::new(&source, &origin, &all[number].found, download)?;
            *all[number].located.get_mut() = Some((policy.planned, admitted));
        }
        let peer = LocalClient::new(&config.local.socket);
        Ok(Arc::new(Self {
            all,
            source,
            policy,
            origin,
            liveness: Liveness::new(peer.clone(), config.local.socket.exists()),
            peer,
            read_timeout: d7y_peer_core::Policy { timeout: config.fetch.origin_fallback_after.get() }
                .program_timeout(),
            all_quota_waits: config.origin.retry.all_quota_waits(),
            own_copies: Semaphore::new(OWN_COPIES_AT_ONCE),
            own_room: Semaphore::new(OWN_COPIES_BYTES),
            opens,
            ahead,
            rationing: Mutex::new(Rationing::new(all_bytes, cache_bytes)),
            logged_lines: AtomicUsize::new(0),
            volume,
            order,
            unwanted_pages: (tell, told.into()),
            runtime: tokio::runtime::Handle::current(),
        }))
    }

    pub fn is_volume(&self) -> bool {
        self.volume.exists
    }

    /// Answers now, or from a task that ends with its read.
    pub fn read(self: &Arc<Self>, number: usize, range: ByteRange, mut reply: ReadReply) {
        self.note_read(number, range);
        let copy = self.all[number].state.borrow().copy.clone();
        if let Copy::Whole(whole) = copy {
            let Err(unread) = reply.file(&whole, range) else {
                return self.all[number].copied(&whole, range);
            };
            reply = unread.reply;
        }
        let this = self.clone();
        self.runtime.spawn(async move {
            this.begin_wait();
            let answered = this.answer(number, range, reply).await;
            this.end_wait(answered.is_err());
            if let Err((reply, error)) = answered {
                let file = &this.all[number];
                this.say(file, &file.said[1], &format!("cannot be read: {error:#}"));
                reply.error(Errno::IO);
            }
        });
    }

    async fn answer(
        self: &Arc<Self>,
        number: usize,
        range: ByteRange,
        mut reply: ReadReply,
    ) -> Result<(), (ReadReply, anyhow::Error)> {
        let mut is_first = true;
        loop {
            match self.fetch_until_renewed(number, range).await {
                Ok(Got::Bytes(bytes)) if bytes.len() as u64 == range.length => reply.data(&bytes),
                // The kernel would take a short answer for the end of the file.
                Ok(Got::Bytes(_)) => {
                    return Err((reply, anyhow!("the file's origin sent fewer bytes than requested")));
                }
                Ok(Got::In(file)) => {
                    match tokio::task::spawn_blocking(move || reply.file(&file, range)).await {
                        // A peer that goes on with a file cuts its last piece off.
                        Ok(Err(unread)) if std::mem::take(&mut is_first) => {
                            reply = unread.reply;
                            continue;
                        }
                        Ok(Err(unread)) => return Err((unread.reply, unread.error.into())),
                        _ => {}
                    }
                }
                Err(error) => return Err((reply, error)),
            }
            return Ok(());
        }
    }

    pub async fn prefetch(self: &Arc<Self>) {
        let numbers = (0..self.all.len()).filter(|number| self.all[*number].found.version.bytes > Some(0));
        let at_once = self.ahead.lock().files_at_once();
        stream::iter(numbers)
            .for_each_concurrent(at_once, async |number| drop(self.whole(number).await))
            .await;
    }

    /// The whole file at its exact length, unless that takes waiting. The store may still have it padded to a whole block.
    async fn if_here(&self, number: usize) -> Option<Arc<File>> {
        let file = &self.all[number];
        let is_exact =
            |whole: &File| whole.metadata().ok().map(|found| found.len()) == file.found.version.bytes;
        if let Copy::Whole(whole) = &file.state.borrow().copy
            && is_exact(whole)
        {
            return Some(whole.clone());
        }
        self.stored(file).await.filter(is_exact).map(Arc::new)
    }

    /// Asks the peer for a file that it has completely. The peer removes the padding, and counts the request as a use.
    async fn stored(&self, file: &Mounted) -> Option<File> {
        let asking = async {
            let download = self.locate(file).await.ok()?.located.download();
            let wanted = GetFile { only_here: true, ..self.wanted(file, &download) };
            // The peer hashes a file first whose table no key of the cluster has signed.
            let (progress, whole) =
                self.peer.get_file(wanted, self.read_timeout, self.read_timeout).await.ok()?;
            whole.filter(|_| Some(progress.bytes_total) == file.found.version.bytes)
        };
        if self.liveness.is_mute() { None } else { timeout(self.read_timeout, asking).await.ok()? }
    }

    /// A file whose pages the kernel is to forget, because it does not match its digest or will be passed through.
    pub async fn next_to_uncache(&self) -> usize {
        self.unwanted_pages.1.lock().await.recv().await.expect("the sender lives as long")
    }

    /// The file as the peer knows it.
    fn wanted(&self, file: &Mounted, download: &Download) -> GetFile {
        self.source.wanted(&file.found, download, &self.policy.choice)
    }

    async fn fetch(self: &Arc<Self>, number: usize, range: ByteRange) -> Result<Got> {
        let file = &self.all[number];
        let admitted = self.locate_with_retries(file).await?;

        if !((self.policy.verifies_first || file.is_small()) && admitted.located.download().digest.is_some())
        {
            if !self.may_cache(number) {
                self.rationing.lock().note_uncached_read(number);
                let why = "is read from its origin: the cache has no room for it; free disk space or raise store.limit";
                self.say(file, &file.said[0], why);
                let direct = timeout(ANSWER_TIMEOUT, admitted.direct.part(range)).await;
                // Without its origin, or without ranges, the file can still come through the cache.
                if let Ok(Ok(bytes)) = direct {
                    return Ok(Got::Bytes(bytes.into()));
                }
            }
            let is_last = admitted.located.download().digest.is_some()
                && file.requested.lock().add(range, file.bytes());
            let part = async {
                let got = self.part(file, range).await;
                // Only now: the rest is not to stand before the first read.
                file.has_read(range.length);
                self.begin_copy(number);
                if is_last && got.is_ok() {
                    self.wait_for_digest(file, range).await?;
                }
                got
            };
            let mut state = file.state.subscribe();
            tokio::select! {
                biased;
                () = async { drop(state.wait_for(|state| state.is_doubted).await) } => {}
                got = part => return got,
            }
        }
        self.whole(number).await.map(Got::In)
    }

    async fn part(&self, file: &Mounted, range: ByteRange) -> Result<Got> {
        let (began, mut waits_far_ahead, mut kept) = (Instant::now(), false, Vec::new());
        loop {
            let admitted = self.locate(file).await?;
            let (download, url) = (admitted.located.download(), admitted.located.url());
            let wanted = Some(self.wanted(file, &download));
            let ask = ReadFile {
                wanted,
                offset: range.offset,
                length: range.length,
                waits_far_ahead,
                ..ReadFile::default()
            };
            let (miss, why) = match self.of_peer(ask.clone()).await {
                Ok(got) => {
                    url.note_progress();
                    return Ok(got);
                }
                Err(error) if is_denied(&error) && url.renew(&download.url).await => continue,
                Err(error) => missed(&error),
            };
            waits_far_ahead = true;
            // At the reset of a quota, every node would read the range beside the seed.
            let waited = self.waited_since(began);
            if (miss == Stall::AtWork && waited.is_zero())
                || file.detours.lock().after(miss, range, waited) == Detour::Wait
            {
                continue;
            }
            if miss != Stall::AtWork {
                self.say(file, &file.said[0], &format!("is read from its origin: {why}"));
            }
            let direct = tokio::select! {
                direct = timeout(ANSWER_TIMEOUT, admitted.direct.resume_part(range, &mut kept)) => direct,
                Some(got) = self.wait_at_peer(ask), if miss == Stall::AtWork => return Ok(got),
                () = self.meets_quota(began), if miss == Stall::AtWork => continue,
            };
            let error = match direct {
                Ok(Ok(bytes)) => return Ok(Got::Bytes(bytes.into())),
                // The peer has refused at once, and waiting brings no version back.
                Ok(Err(error))
                    if miss == Stall::Silent && is_gone(&error) && began.elapsed() < self.read_timeout =>
                {
                    bail!("{why}; its origin: {error}")
                }
                Ok(Err(error)) if miss == Stall::Silent && is_forbidden(&error) => return Err(error.into()),
                // A peer that downloads the file gives its parts sooner. A pod must not fill the temporary directory.
                Ok(Err(OriginError::Protocol { fault: ProtocolFault::IgnoresRange, .. }))
                    if file.is_small() || (miss != Stall::AtWork && !self.is_volume()) =>
                {
                    file.note_ignored_range();
                    continue;
                }
                Ok(Err(error)) => error.into(),
                Err(_) => anyhow!("no answer within {ANSWER_TIMEOUT:?}"),
            };
            let waited = self.waited_since(began);
            if !waited.is_zero() && !file.detours.lock().goes_on(miss, waited) {
                return Err(error.context(format!("{why}; its origin")));
            }
            sleep(RETRY_EVERY).await;
        }
    }

    fn say(&self, file: &Mounted, last: &Mutex<Option<Instant>>, what: &str) {
        let mut last = last.lock();
        if last.is_none_or(|last| last.elapsed() >= SAY_EVERY) {
            *last = Some(Instant::now());
            let what = match self.is_volume() {
                true if self.logged_lines.fetch_add(1, Ordering::Relaxed) >= MAX_VOLUME_LOG_LINES => return,
                true => &self.policy.redactor.clean(what),
                false => what,
            };
            let (time, path) = (
                humantime::format_rfc3339_seconds(SystemTime::now()),
                self.policy.directory.join(&file.found.path),
            );
            // A full log fails no read.
            let _ = std::io::stderr().write_all(format!("{time} {path:?} {what}\n").as_bytes());
        }
    }
}

fn is_gone(error: &OriginError) -> bool {
    matches!(error, OriginError::Changed { .. } | OriginError::NoFile { .. } | OriginError::NotFound { .. })
}
