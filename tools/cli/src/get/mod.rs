//! `d7y get`: files, models and objects through the swarm.
//!
//! `source` turns what is asked for into URLs of HTTP servers. This node's peer does the work, and keeps what has come when this
//! command is killed. Where there is no peer, or it cannot take a file, the origin is read as curl would (`direct`).
//!
//! The command copies a file from the peer's store (`ahead`). If the peer's disk is slower than the download, the command gets the
//! file from the peer's memory instead (`ranges`), and does not wait for the peer's copy.

mod ahead;
mod args;
mod checksum;
mod complete;
mod copy;
mod dfget;
mod direct;
mod draft;
mod drain;
mod dry_run;
mod identity;
mod many;
mod output;
mod partial;
mod peer;
mod progress;
mod ranges;
mod stall;
mod transfer;
mod unpack;

pub use args::Args;
pub(crate) use checksum::Sha256;
pub use transfer::export;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, anyhow, bail};
use d7y_command::signals;
use d7y_origin::{Origin, OriginError, file_url};
use d7y_peer_client::{ClientError, LocalClient};
use d7y_peer_core::{Fallback, PeerFailure, WholeFile};
use d7y_proto::local::{self, FileProgress, GetFile, Reason};
use indicatif::ProgressBar;
use tokio::sync::OnceCell;

use self::ahead::Ahead;
use self::args::Priority;
use self::direct::Direct;
use self::draft::Draft;
use self::drain::Drain;
use self::output::Target;
use self::peer::Peer;
use self::progress::{Outcome, Progress, say};
use self::ranges::Ranges;
use crate::node_peer;
use crate::source::args::Choice;
use crate::source::checksums::Checksums;
use crate::source::found::{Found, agreed, file_name_of};
use crate::source::{self, Download, Located, Source};

/// How often a file may change while it is being read.
const CHANGES: usize = 3;
const UNSTABLE: &str =
    "downloading a file without sharing it, because its version differs from one response to the next";
const USAGE: u8 = 2;
/// Exit code when all that was missing is time.
const OVERDUE: u8 = 3;

/// A file that the peer has whole, or gives in ranges.
struct Brought {
    progress: FileProgress,
    given: Given,
}

enum Given {
    /// Its descriptor, and its copy where that has been begun.
    Passed(std::fs::File, Option<(Draft, Ahead)>),
    /// All its bytes, which came over the connection.
    Sent(Draft),
    /// The peer's disk is slow, and the ranges are still to be read.
    Ranges(Box<Ranges>),
}

/// What to do when the peer reports that a file waits for its disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SlowDisk {
    ReadRanges,
    Wait,
}

/// Why the peer did not bring the file.
struct Failed(PeerFailure, String);

/// An error of the output, which the origin would not cure.
impl From<anyhow::Error> for Failed {
    fn from(error: anyhow::Error) -> Self {
        Self(PeerFailure::File, format!("{error:#}"))
    }
}

/// The peer's message after it has given up on the origin's 429.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Throttled(String);

/// What all files of one call have in common.
struct Getter<'a> {
    args: &'a Args,
    source: Arc<Source>,
    checksums: Option<Checksums>,
    config: d7y_peer::Config,
    choice: Choice,
    peer: Peer,
    progress: Progress,
    drain: Drain,
    /// Made when a file is to come without the peer, which is said then.
    origin: OnceCell<Origin>,
}

pub fn run(args: &Args) -> Result<ExitCode> {
    let headers = match source::args::headers(&args.choice.header) {
        Ok(headers) => headers,
        Err(problem) => {
            eprintln!("d7y: {problem:#}");
            return Ok(ExitCode::from(USAGE));
        }
    };
    args.dfget.say_what_is_ignored();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended = runtime.block_on(async {
        let (config, choice) = args.resolve()?;
        let source = match &args.input_file {
            Some(list) => Source::from_list(list, headers)?,
            None => Source::new(args.url(), &choice, headers)?,
        };
        let checksums = choice.checksums()?;
        let one = source.file().filter(|_| !args.choice.recursive);
        let (own_name, has_digest) = (|| source.file_name(args.url()), choice.digest.is_some() || checksums.is_some());
        let target = (one.is_some() && !args.dry_run).then(|| Target::new(args.output(&source).as_deref(), own_name));
        let target = target.transpose()?.map(|target| target.checked(args.checksum.clone(), has_digest));
        let getter = Getter::new(args, source, checksums, config, choice);
        let getting = async {
            match one.zip(target.as_ref()) {
                None if args.dry_run => getter.list().await,
                None => getter.get_all().await,
                Some((name, target)) => match getter.get_one(name, target).await {
                    Err(_) if getter.source.is_prefix(&getter.choice).await => getter.get_all().await,
                    got => got,
                },
            }
        };
        tokio::pin!(getting);
        let limit = args.timeout.unwrap_or(Duration::MAX);
        // A dropped download deletes its drafts. A write to a pipe may block and has no draft, so signals keep their default there.
        let has_drafts = !target.as_ref().is_some_and(Target::is_stream);
        tokio::select! {
            ended = tokio::time::timeout(limit, &mut getting) => match ended {
                Ok(done) => done.map(|()| ExitCode::SUCCESS),
                Err(_) => {
                    let kept = if getter.origin.initialized() { "" } else { "; the peer keeps the downloaded part, so try again to resume" };
                    let url = public(args.url());
                    getter.progress.suspend(|| eprintln!("d7y: the download of {url} timed out after {limit:?}{kept}"));
                    Ok(ExitCode::from(OVERDUE))
                }
            },
            code = signals::interrupted(), if has_drafts => {
                getter.drain.finish(getting).await;
                code
            }
        }
    });
    // A name that is being looked up would be waited for.
    runtime.shutdown_background();
    ended
}

/// One file that is located already, to `--output`.
pub async fn one(args: &Args, download: &Download) -> Result<()> {
    let (source, (config, choice)) =
        (Source::Web(Download::new(download.url.clone(), Vec::new())), args.resolve()?);
    let target = Target::new(args.output(&source).as_deref(), || file_name_of(args.url()))?;
    let file = Found::new(download.url.clone(), PathBuf::new());
    Getter::new(args, source, None, config, choice).download(&file, download, &target).await
}

impl<'a> Getter<'a> {
    fn new(
        args: &'a Args,
        source: Source,
        checksums: Option<Checksums>,
        config: d7y_peer::Config,
        choice: Choice,
    ) -> Self {
        let (client, progress) = (
            LocalClient::new(&config.local.socket),
            Progress::new(args.no_progress || args.writes_to_terminal()),
        );
        let peer = if args.disable_back_to_source { Peer::required(client) } else { Peer::optional(client) };
        Self {
            args,
            source: Arc::new(source),
            checksums,
            config,
            choice,
            peer,
            progress,
            drain: Drain::default(),
            origin: OnceCell::new(),
        }
    }

    async fn get_one(&self, name: String, target: &Target) -> Result<()> {
        let file = self.source.find(name, self.args.url(), &self.choice).await?;
        self.get(&file, target).await
    }

    async fn get(&self, file: &Found, target: &Target) -> Result<()> {
        let summed = self.checksums.as_ref().map(|sums| sums.of(&file.path)).transpose()?;
        let download = self.source.locate(file).await?;
        let download = Download { digest: agreed([summed, download.digest])?, ..download };
        self.download(file, &download, target).await
    }

    async fn download(&self, file: &Found, download: &Download, target: &Target) -> Result<()> {
        let bar = self.progress.begin(file, target);
        let outcome = self.write(file, download, target, &bar).await;
        self.progress.end(file, &bar, outcome.as_ref().ok().copied());
        if let (Ok(_), Some(output)) = (&outcome, target.path()) {
            partial::clear(output);
        }
        outcome.map(drop)
    }

    async fn write(
        &self,
        file: &Found,
        download: &Download,
        target: &Target,
        bar: &ProgressBar,
    ) -> Result<Outcome> {
        // A hub has listed it as empty at a commit, so there is nothing to ask for.
        if download.digest.is_none() && download.version.as_ref().is_some_and(|it| it.bytes == Some(0)) {
            return target.finish(target.begin()?).await.map(|()| Outcome::Written(0));
        }
        let began = Instant::now();
        let send_from = self.args.transfer_from_peer.then_some(0);
        let ahead = send_from.is_none() && !target.is_stream();
        let name = name_of(target, download);
        let (located, mut position) = (Located::new(&self.source, file, download.clone()), 0);
        let mut slow_disk = SlowDisk::ReadRanges;
        let answer = loop {
            let current = located.download();
            let wanted = wanted(self.args, self.source.wanted(file, &current, &self.choice));
            let asking = self.ask_peer(GetFile { ahead, send_from, ..wanted }, target, bar, slow_disk);
            let answer = stall::reported(asking, &name, bar).await;
            if let Ok(Brought { progress, given: Given::Ranges(ranges) }) = answer {
                let saving = ranges.save(progress, &self.peer, &located, bar);
                let Some(saved) = stall::reported(saving, &name, bar).await.transpose() else {
                    slow_disk = SlowDisk::Wait;
                    continue;
                };
                break saved;
            }
            if bar.position() > position {
                position = bar.position();
                located.url().note_progress();
            }
            if !matches!(answer, Err(Failed(PeerFailure::Denied, _)))
                || !located.url().renew(&current.url).await
            {
                break answer;
            }
        };
        match answer {
            Ok(brought) => {
                if target.is_stream() {
                    bar.finish_and_clear();
                }
                located.check_length(brought.progress.bytes_total)?;
                let progress = brought.put(target).await?;
                self.progress.suspend(|| say(target, &progress, began.elapsed()));
                Ok(Outcome::Written(progress.bytes_total))
            }
            Err(failed) => self.fall_back(failed, &located, target, bar).await,
        }
    }

    /// Reads the origin directly, if that can help.
    async fn fall_back(
        &self,
        Failed(failure, mut problem): Failed,
        located: &Located,
        target: &Target,
        bar: &ProgressBar,
    ) -> Result<Outcome> {
        let download = located.download();
        let name = &name_of(target, &download);
        if let Some(digest) = download.digest.filter(|_| failure == PeerFailure::Mismatch) {
            problem = format!("{problem}; expected {digest}");
        }
        let (has_digest, is_blob) = (download.digest.is_some(), download.blob().is_some());
        let whole = WholeFile { may_use_origin: !self.args.disable_back_to_source, has_digest, is_blob };
        let denied = |error| self.source.denied(&download.url, error);
        let failed = match whole.after(failure) {
            Fallback::Origin => problem,
            Fallback::InconsistentOrigin if direct::get_contradicts_head(located, &self.config).await => {
                "the origin's responses to HEAD and GET describe different files".to_owned()
            }
            _ if failure == PeerFailure::Denied => return Err(denied(anyhow!(problem)).await),
            _ if failure == PeerFailure::RateLimited => bail!(Throttled(problem)),
            _ => bail!(problem),
        };
        let say_and_make = async || {
            self.progress.suspend(|| eprintln!("d7y: {failed}; downloading directly from the origin"));
            source::origin(&self.config).inspect(|origin| _ = origin.memory().measure(0))
        };
        let origin = self.origin.get_or_try_init(say_and_make).await?;
        let Self { args, progress, drain, .. } = self;
        let direct = Direct { args, origin, located, target, progress, drain, bar, name };
        match Box::pin(direct.get()).await {
            Err(error) if matches!(error.downcast_ref(), Some(OriginError::NoAccess { .. })) => {
                Err(denied(error).await)
            }
            got => got,
        }
    }

    async fn ask_peer(
        &self,
        wanted: GetFile,
        target: &Target,
        bar: &ProgressBar,
        slow_disk: SlowDisk,
    ) -> Result<Brought, Failed> {
        let socket = &self.config.local.socket;
        if !self.peer.is_connected()
            && let Err(mut problem) = node_peer::answers(socket).await
        {
            // A machine without a peer is a normal case, so the notice does not read as an error.
            if !self.args.disable_back_to_source && matches!(socket.try_exists(), Ok(false)) {
                problem = format!("no peer is running at {}", socket.display());
            }
            return Err(Failed(PeerFailure::Peer, problem));
        }
        from_peer(wanted, &self.peer, target, bar, slow_disk).await
    }
}

impl Brought {
    async fn put(self, target: &Target) -> Result<FileProgress> {
        match self.given {
            Given::Passed(whole, Some((draft, ahead))) => {
                ahead.finish(whole, &self.progress).await.context("cannot write the file")?;
                target.finish(draft).await?;
            }
            Given::Passed(whole, None) => target.write(whole.into(), self.progress.bytes_total).await?,
            Given::Sent(draft) => target.finish(draft).await?,
            Given::Ranges(_) => bail!("the file's ranges were not read"),
        }
        Ok(self.progress)
    }
}

async fn from_peer(
    first: GetFile,
    peer: &Peer,
    target: &Target,
    bar: &ProgressBar,
    mut slow_disk: SlowDisk,
) -> Result<Brought, Failed> {
    let may_change = first.file.as_ref().is_some_and(|file| file.digest.is_empty());
    let (mut ask, mut changes, mut stale) = (first.clone(), 0, false);
    let mut once = single_response(&first);
    let (mut begun, mut so_far): (Option<(Draft, Ahead)>, _) = (None, None);
    let (mut reports, mut may_copy_ahead) = (peer.reports(), true);
    loop {
        let copying = async {
            let (from, progress) = so_far.take()?;
            let (draft, mut ahead) = begun.take()?;
            let step = copy::step(move || {
                ahead.step(&from, &progress);
                Ok(ahead)
            });
            begun = Some((draft, step.await.ok()?));
            Some(())
        };
        let (answer, _) = tokio::join!(peer.next_report(&mut reports, ask.clone(), bar), copying);
        let notices = answer.iter().flat_map(|(progress, _)| &progress.notices);
        notices.for_each(|notice| peer.say(notice, bar));
        match answer {
            Ok((mut progress, whole)) if progress.done => {
                // Only the first answer tells: the others are of the version that it named.
                progress.stale |= stale;
                let given = match whole {
                    Some(whole) => Given::Passed(whole, begun),
                    None => Given::Sent(transfer::receive(peer, ask, &mut progress, target, bar).await?),
                };
                return Ok(Brought { progress, given });
            }
            Ok((mut progress, from)) => {
                stale |= progress.stale;
                bar.set_length(progress.bytes_total);
                bar.set_position(progress.bytes_done);
                ask.file = progress.file.take();
                if let (Some(from), None, true) = (&from, &begun, may_copy_ahead) {
                    match target.begin() {
                        // The file system shares blocks, so the output takes no time and no space.
                        Ok(draft) if rustix::fs::ioctl_ficlone(&draft.file, from).is_ok() => {
                            slow_disk = SlowDisk::Wait
                        }
                        Ok(draft) => {
                            begun = Ahead::begin(from, &progress, &draft.file).map(|ahead| (draft, ahead))
                        }
                        Err(_) => {}
                    }
                    may_copy_ahead = begun.is_some();
                }
                let copied = begun.as_ref().map_or(0, |(_, ahead)| ahead.copied_bytes());
                if slow_disk == SlowDisk::ReadRanges && ranges::are_faster(&progress, copied) {
                    let draft = begun.map_or_else(|| target.begin(), |(draft, _)| Ok(draft));
                    let given = Given::Ranges(Ranges::new(ask, draft?).into());
                    return Ok(Brought { progress: FileProgress { stale, ..progress }, given });
                }
                so_far = from.zip(Some(progress));
            }
            // Another version has taken its place.
            Err(ClientError::Refused { reason: Reason::Misnamed, .. }) if may_change && changes < CHANGES => {
                changes += 1;
                (ask, stale) = (first.clone(), false);
            }
            Err(ClientError::Refused { reason: Reason::Misnamed, .. })
                if changes == CHANGES && once.is_some() =>
            {
                (ask, stale) = (once.take().unwrap_or_default(), false);
                peer.say(UNSTABLE, bar);
            }
            Err(error) => return Err(failed(error)),
        }
    }
}

/// The request for one whole response of an HTTP origin, whatever version that has.
fn single_response(first: &GetFile) -> Option<GetFile> {
    let file = first.file.clone().filter(|file| file_url(&file.url).is_ok())?;
    // Without a step, a peer of 7c55f28 would keep the response and give it to every later call.
    let step = Some(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64);
    let file = local::File { version: Some(local::FileVersion { step, ..Default::default() }), ..file };
    Some(GetFile { file: Some(file), ..first.clone() })
}

fn failed(error: ClientError) -> Failed {
    match error {
        ClientError::Refused { reason: Reason::Unauthorized, message } => {
            Failed(PeerFailure::Denied, message)
        }
        ClientError::Refused { reason: Reason::NotFound, message } => Failed(PeerFailure::File, message),
        ClientError::Refused { reason: Reason::Misnamed, message } => Failed(PeerFailure::Mismatch, message),
        ClientError::Refused { reason: Reason::RateLimited, message } => {
            Failed(PeerFailure::RateLimited, message)
        }
        ClientError::Refused { message, .. } => Failed(PeerFailure::Peer, message),
        other => Failed(PeerFailure::Peer, other.to_string()),
    }
}

fn wanted(args: &Args, file: GetFile) -> GetFile {
    let priority = match args.priority {
        Priority::High => local::Priority::High,
        Priority::Normal => local::Priority::Normal,
        Priority::Low => local::Priority::Low,
    };
    // The peer reads a public file without the caller's headers, which may have a quota of their own.
    let reports_rate_limit = file.headers.is_empty();
    GetFile {
        fresh: args.no_cache,
        rate: args.rate.as_u64(),
        priority: priority.into(),
        reports_rate_limit,
        ..file
    }
}

fn name_of(target: &Target, download: &Download) -> String {
    target.name().map_or_else(|| public(&download.url), str::to_owned)
}

/// A URL without what may be a secret in it.
fn public(url: &str) -> String {
    let url = file_url(url).map_or_else(|_| "the file".to_owned(), |(url, _)| url);
    url.split('?').next().unwrap_or_default().to_owned()
}
