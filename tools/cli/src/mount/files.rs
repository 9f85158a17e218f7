//! The bytes of a mount's files.
//!
//! The first read of a file has the peer bring all of it, as `d7y get` does. Until it is whole each read asks the peer, or the origin where
//! [`Detours`] says so. Then it is read from the store without the peer.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, anyhow, bail, ensure};
use d7y_fuse::{Errno, ReadReply};
use d7y_origin::{Origin, OriginError};
use d7y_peer::Config;
use d7y_peer_client::{ClientError, Link, LocalClient};
use d7y_peer_core::policy::DELIVERY_FAULT_STANDS;
use d7y_peer_core::{Detour, Detours, Miss};
use d7y_proto::local::{self, GetFile, Priority, ReadFile, Reason};
use d7y_types::{ByteRange, FileVersion};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::source::args::Choice;
use crate::source::found::Found;
use crate::source::{self, Download, Source};

/// A whole file's descriptor is held this long. It keeps the disk's room when the file is evicted, and the peer knows of no use meanwhile.
const HOLD: Duration = Duration::from_secs(10);
/// The peer is asked how far a file is.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Signed URLs last for a quarter of an hour at least.
const LOCATE_EVERY: Duration = Duration::from_secs(300);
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
/// The second covers the gap between two files, and takes little from the first.
const PREFETCHED_AT_ONCE: usize = 2;

pub struct Policy {
    pub choice: Choice,
    pub verifies_first: bool,
    pub directory: PathBuf,
}

pub struct Files {
    all: Vec<Mounted>,
    source: Source,
    policy: Policy,
    origin: Origin,
    peer: LocalClient,
    patience: Duration,
    /// The connection on which the peer has not answered, and when.
    mute: Mutex<Option<(Link, Instant)>>,
    spoiled: (mpsc::Sender<usize>, tokio::sync::Mutex<mpsc::Receiver<usize>>),
    pub runtime: tokio::runtime::Handle,
}

struct Mounted {
    found: Found,
    located: tokio::sync::Mutex<Option<(Instant, Arc<Download>)>>,
    state: watch::Sender<State>,
    detours: Mutex<Detours>,
    /// The last line in the log on a detour, and on a failure.
    said: [Mutex<Option<Instant>>; 2],
}

#[derive(Clone, Default)]
struct State {
    copy: Copy,
    /// No part is given of less than a whole copy: the user says so, or one had another digest.
    is_doubted: bool,
}

/// The copy in the peer's store.
#[derive(Clone, Default)]
enum Copy {
    #[default]
    Unknown,
    Coming,
    Whole(Arc<File>),
    Failed(Arc<str>),
}

impl Files {
    pub fn new(files: Vec<Found>, source: Source, policy: Policy, config: &Config) -> Result<Arc<Self>> {
        let (tell, told) = mpsc::channel(files.len().max(1));
        let mounted = |found| {
            let (located, state, detours, said) = Default::default();
            Mounted { found, located, state, detours, said }
        };
        Ok(Arc::new(Self {
            all: files.into_iter().map(mounted).collect(),
            source,
            policy,
            origin: source::origin(config)?,
            peer: LocalClient::new(&config.local.socket),
            patience: d7y_peer_core::Policy { patience: config.fetch.origin_fallback_after.get() }
                .patience_of_programs(),
            mute: Mutex::new((!config.local.socket.exists()).then(|| (Link::Down, Instant::now()))),
            spoiled: (tell, told.into()),
            runtime: tokio::runtime::Handle::current(),
        }))
    }

    /// Answers now, or from a task that ends with its read.
    pub fn read(self: &Arc<Self>, number: usize, range: ByteRange, mut reply: ReadReply) {
        let copy = self.all[number].state.borrow().copy.clone();
        if let Copy::Whole(whole) = copy {
            let Err(unread) = reply.file(&whole, range) else { return };
            reply = unread.reply;
        }
        let this = self.clone();
        self.runtime.spawn(async move {
            match this.fetch(number, range).await {
                Ok(bytes) => reply.data(&bytes),
                Err(error) => {
                    let file = &this.all[number];
                    this.say(file, &file.said[1], &format!("cannot be read: {error:#}"));
                    reply.error(Errno::IO);
                }
            }
        });
    }

    pub async fn prefetch(self: &Arc<Self>) {
        let numbers = (0..self.all.len()).filter(|number| self.all[*number].found.version.bytes > Some(0));
        stream::iter(numbers)
            .for_each_concurrent(PREFETCHED_AT_ONCE, async |number| drop(self.whole(number).await))
            .await;
    }

    /// The whole file, unless that takes waiting.
    pub async fn if_here(self: &Arc<Self>, number: usize) -> Option<Arc<File>> {
        let file = &self.all[number];
        if let Copy::Whole(whole) = &file.state.borrow().copy {
            return Some(whole.clone());
        }
        let asking = async {
            let download = self.locate(file).await.ok()?;
            let wanted = GetFile {
                only_here: true,
                ..self.source.wanted(&file.found, &download, &self.policy.choice)
            };
            let (progress, whole) = self.peer.get_file(wanted, LOOK_EVERY, self.patience).await.ok()?;
            whole.filter(|_| Some(progress.bytes_total) == file.found.version.bytes).map(Arc::new)
        };
        if self.is_mute() { None } else { timeout(self.patience, asking).await.ok()? }
    }

    /// A file that has turned out not to have its digest: the kernel is to forget its pages.
    pub async fn next_spoiled(&self) -> usize {
        self.spoiled.1.lock().await.recv().await.expect("the sender lives as long")
    }

    async fn fetch(self: &Arc<Self>, number: usize, range: ByteRange) -> Result<Vec<u8>> {
        let file = &self.all[number];
        let download = timeout(LOCATE_TIMEOUT, self.locate_patiently(file))
            .await
            .context("its origin does not answer")??;
        let is_small = file.found.version.bytes <= Some(VERIFIED_FIRST_BYTES) && !self.is_mute();
        if !((self.policy.verifies_first || is_small) && download.digest.is_some()) {
            let mut state = file.state.subscribe();
            tokio::select! {
                biased;
                () = async { drop(state.wait_for(|state| state.is_doubted).await) } => {}
                bytes = self.part(file, &download, range) => {
                    // Only now: the rest is not to stand before the first read.
                    file.detours.lock().has_read(range.length);
                    self.begin_copy(number);
                    // The kernel would take a short answer for the end of the file.
                    return Some(bytes?).filter(|bytes| bytes.len() as u64 == range.length).context("its origin has sent too little");
                }
            }
        }
        let (whole, mut bytes) = (self.whole(number).await?, vec![0; range.length as usize]);
        let read = move || {
            std::os::unix::fs::FileExt::read_exact_at(&*whole, &mut bytes, range.offset).map(|()| bytes)
        };
        Ok(tokio::task::spawn_blocking(read).await??)
    }

    async fn part(&self, file: &Mounted, download: &Download, range: ByteRange) -> Result<Vec<u8>> {
        let wanted = Some(self.source.wanted(&file.found, download, &self.policy.choice));
        let mut ask = ReadFile { wanted, offset: range.offset, length: range.length, waits_far_ahead: false };
        let began = Instant::now();
        loop {
            let (miss, why) = match self.of_peer(ask.clone()).await {
                Ok(bytes) => return Ok(bytes),
                Err(missed) => missed,
            };
            ask.waits_far_ahead = true;
            if file.detours.lock().after(miss, range.length, began.elapsed()) == Detour::Wait {
                continue;
            }
            if miss != Miss::Later {
                self.say(file, &file.said[0], &format!("is read from its origin: {why}"));
            }
            let error = match timeout(ANSWER_TIMEOUT, download.part(&self.origin, range)).await {
                Ok(Ok(bytes)) => return Ok(bytes),
                // The peer has refused at once, and waiting brings no version back.
                Ok(Err(error))
                    if miss == Miss::Silent && is_gone(&error) && began.elapsed() < self.patience =>
                {
                    bail!("{why}; its origin: {error:#}")
                }
                Ok(Err(error)) => error,
                Err(_) => anyhow!("no answer within {ANSWER_TIMEOUT:?}"),
            };
            ensure!(file.detours.lock().goes_on(miss, began.elapsed()), "{why}; its origin: {error:#}");
            sleep(RETRY_EVERY).await;
        }
    }

    fn is_mute(&self) -> bool {
        self.mute.lock().is_some_and(|(on, since)| {
            on == *self.peer.link().borrow() && (on == Link::Down || since.elapsed() < DELIVERY_FAULT_STANDS)
        })
    }

    async fn of_peer(&self, ask: ReadFile) -> Result<Vec<u8>, (Miss, String)> {
        let link = || *self.peer.link().borrow();
        if self.is_mute() {
            return Err((Miss::Silent, "d7y-peer does not answer".into()));
        }
        let before = link();
        match self.peer.read_file(ask, self.patience).await {
            Ok(local::FileBytes { bytes }) if !bytes.is_empty() => Ok(bytes),
            Ok(_) => Err((Miss::Later, "the cluster has not read so far yet".into())),
            Err(ClientError::Refused {
                reason: Reason::Deadline | Reason::Unavailable | Reason::Internal,
                message,
            }) => Err((Miss::Silent, message)),
            Err(ClientError::Refused { message, .. }) => Err((Miss::Refused, message)),
            Err(error) => {
                // A peer that was restarted meanwhile has not had its time.
                *self.mute.lock() =
                    Some((link(), Instant::now())).filter(|(now, _)| [before, Link::Down].contains(now));
                Err((Miss::Silent, error.to_string()))
            }
        }
    }

    /// The first time, the origin has to give the file to this user, in the version of the plan. Later only the URL is renewed.
    async fn locate(&self, file: &Mounted) -> Result<Arc<Download>> {
        let mut located = file.located.lock().await;
        let download = match &*located {
            Some((since, known)) if since.elapsed() < LOCATE_EVERY => return Ok(known.clone()),
            Some((_, known)) => match timeout(self.patience, self.source.locate(&file.found)).await {
                Ok(Ok(new)) if new.digest == known.digest => {
                    Arc::new(Download { version: known.version.clone(), ..new })
                }
                // Peers have the file all the same.
                _ => known.clone(),
            },
            None => Arc::new(
                timeout(ANSWER_TIMEOUT, self.admit(&file.found))
                    .await
                    .context("its origin does not answer")??,
            ),
        };
        *located = Some((Instant::now(), download.clone()));
        Ok(download)
    }

    async fn locate_patiently(&self, file: &Mounted) -> Result<Arc<Download>> {
        let is_away = |error: &anyhow::Error| {
            error.is::<tokio::time::error::Elapsed>()
                || matches!(
                    error.downcast_ref(),
                    Some(OriginError::Connect { .. } | OriginError::Timeout { .. })
                )
        };
        loop {
            match self.locate(file).await {
                Err(error) if is_away(&error) => sleep(RETRY_EVERY).await,
                located => return located,
            }
        }
    }

    async fn admit(&self, found: &Found) -> Result<Download> {
        let download = self.source.locate(found).await?;
        // The plan has the answer of the file's own URL.
        if download.version.is_some() || matches!(self.source, Source::Web(_)) {
            return Ok(Download { version: Some(found.version.clone()), ..download });
        }
        let (url, access) = download.request()?;
        let version = self.origin.find_file(&url, &access).await?;
        // Azure's listings have them without quotes.
        let bare = |of: &FileVersion| FileVersion {
            entity_tag: of.entity_tag.trim_matches('"').into(),
            ..of.clone()
        };
        ensure!(
            bare(&version).may_be(&bare(&found.version)),
            "it is not what was listed when it was mounted; mount it again"
        );
        Ok(Download { version: Some(FileVersion { bytes: found.version.bytes, ..version }), ..download })
    }

    async fn whole(self: &Arc<Self>, number: usize) -> Result<Arc<File>> {
        let mut state = self.all[number].state.subscribe();
        self.all[number].detours.lock().has_read(u64::MAX);
        loop {
            self.begin_copy(number);
            match &state.wait_for(|state| !matches!(state.copy, Copy::Coming)).await?.copy {
                Copy::Whole(whole) => return Ok(whole.clone()),
                Copy::Failed(why) => bail!("{why}"),
                Copy::Unknown | Copy::Coming => {}
            }
        }
    }

    fn begin_copy(self: &Arc<Self>, number: usize) {
        let begin = |state: &mut State| {
            matches!(state.copy, Copy::Unknown).then(|| state.copy = Copy::Coming).is_some()
        };
        if self.all[number].state.send_if_modified(begin) {
            self.runtime.spawn(self.clone().hold_copy(number));
        }
    }

    /// The one writer of a file's state, until that is `Unknown` again.
    async fn hold_copy(self: Arc<Self>, number: usize) {
        let file = &self.all[number];
        match Box::pin(self.bring(number)).await {
            Ok(whole) => {
                file.state.send_modify(|state| state.copy = Copy::Whole(whole.into()));
                sleep(HOLD).await;
                let _ = self.peer.link().wait_for(|link| *link != Link::Down).await;
            }
            Err(error) => {
                self.say(file, &file.said[0], &format!("is not kept on this node: {error:#}"));
                file.state.send_modify(|state| state.copy = Copy::Failed(format!("{error:#}").into()));
                sleep(DELIVERY_FAULT_STANDS).await;
            }
        }
        file.state.send_modify(|state| state.copy = Copy::Unknown);
    }

    async fn bring(&self, number: usize) -> Result<File> {
        let file = &self.all[number];
        loop {
            let download = self.locate(file).await?;
            let priority = if file.detours.lock().wants_all() { Priority::Normal } else { Priority::Low };
            let wanted = GetFile {
                priority: priority.into(),
                ..self.source.wanted(&file.found, &download, &self.policy.choice)
            };
            match self.peer.get_file(wanted, LOOK_EVERY, ANSWER_TIMEOUT).await {
                Ok((_, None)) => {}
                Ok((progress, Some(whole))) if Some(progress.bytes_total) == file.found.version.bytes => {
                    return Ok(whole);
                }
                Ok(_) => bail!("it has another length than its origin says"),
                Err(ClientError::Refused { reason, message }) => {
                    if download.digest.is_some() && matches!(reason, Reason::Misnamed | Reason::BadReply) {
                        file.state.send_modify(|state| state.is_doubted = true);
                        self.spoiled.0.send(number).await?;
                    }
                    bail!(message);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn say(&self, file: &Mounted, last: &Mutex<Option<Instant>>, what: &str) {
        let mut last = last.lock();
        if last.is_none_or(|last| last.elapsed() >= SAY_EVERY) {
            *last = Some(Instant::now());
            let (time, path) = (
                humantime::format_rfc3339_seconds(SystemTime::now()),
                self.policy.directory.join(&file.found.path),
            );
            // A full log fails no read.
            let _ = std::io::stderr().write_all(format!("{time} {path:?} {what}\n").as_bytes());
        }
    }
}

fn is_gone(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(OriginError::Changed { .. } | OriginError::NoFile { .. } | OriginError::NotFound { .. })
    )
}
