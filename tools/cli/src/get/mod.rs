//! `d7y get`: files, models and objects through the swarm.
//!
//! `d7y-sources` turns the arguments into the URLs of files. This node's peer does the work (`transfer`), and keeps what has come when
//! this command is killed. Where there is no peer, or it cannot take a file, the origin is read as curl would (`direct`).
//!
//! Both ways write to a `Draft`, which becomes the `Target` when it is complete. `many` handles directories, repositories and lists.

mod ahead;
mod args;
mod checksum;
mod complete;
mod copy;
mod dfget;
mod direct;
mod draft;
mod drain;
mod identity;
mod many;
mod output;
mod partial;
mod peer;
mod progress;
mod stall;
mod transfer;
mod unpack;

pub use args::{Args, with_tip};
pub use progress::print;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use d7y_command::{exit, signals};
use d7y_origin::{Origin, OriginError, file_url};
use d7y_peer_client::LocalClient;
use d7y_peer_core::{Fallback, PeerFailure, WholeFile};
use d7y_proto::local::GetFile;
use indicatif::ProgressBar;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use self::direct::Direct;
use self::drain::Drain;
use self::identity::Identity;
use self::output::Target;
use self::peer::{Failed, Peer};
use self::progress::{Outcome, Progress, notice};
use self::transfer::Transfer;
use crate::node_peer;
use crate::source::args::Choice;
use crate::source::checksums::Checksums;
use crate::source::found::{Found, agreed, file_name_of};
use crate::source::{self, Download, Located, Source};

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

pub async fn run(args: &Args) -> Result<ExitCode> {
    let headers = match source::args::headers(&args.choice.header) {
        Ok(headers) => headers,
        Err(problem) => {
            eprintln!("d7y: {problem:#}");
            return Ok(ExitCode::from(exit::USAGE));
        }
    };
    args.dfget.say_what_is_ignored();
    let (limit, began) = (args.timeout.unwrap_or(Duration::MAX), Instant::now());
    let overdue = |advice: &str| {
        notice(format_args!("the download of {} timed out after {limit:?}{advice}", public(args.url())));
        ExitCode::from(exit::OVERDUE)
    };
    let Ok(args) = timeout(limit, args.with_owner()).await else { return Ok(overdue("")) };
    let args = &args?;
    let getter = Getter::new(args, |choice| match &args.input_file {
        Some(list) => Source::from_list(list, headers),
        None => Source::new(args.url(), choice, headers),
    })?;
    let Getter { source, choice, .. } = &getter;
    let one = source.file(choice).filter(|_| !args.dry_run);
    let target =
        one.as_ref().map(|_| Target::new(args.output(source).as_deref(), || source.file_name(args.url())));
    let has_digest = choice.digest.is_some() || getter.checksums.is_some();
    let target = target.transpose()?.map(|target| target.checked(args.checksum.clone(), has_digest));
    let getting = async {
        match one.zip(target.as_ref()) {
            None if args.dry_run => getter.list().await,
            None => getter.get_all().await,
            Some((name, target)) => match getter.get_one(name, target).await {
                Err(_) if source.is_prefix(choice).await => getter.get_all().await,
                got => got,
            },
        }
    };
    tokio::pin!(getting);
    // A dropped download deletes its drafts. A write to a pipe may block and has no draft, so signals keep their default there.
    let has_drafts = !target.as_ref().is_some_and(Target::is_stream);
    tokio::select! {
        ended = timeout(limit.saturating_sub(began.elapsed()), &mut getting) => match ended {
            Ok(done) => done.map(|()| ExitCode::SUCCESS),
            Err(_) if getter.origin.initialized() => Ok(overdue("")),
            Err(_) => Ok(overdue("; the peer keeps the downloaded part, so try again to resume")),
        },
        code = signals::interrupted(), if has_drafts => {
            getter.drain.finish(getting).await;
            code
        }
    }
}

/// One file that is located already, to `--output`.
pub async fn one(args: &Args, download: &Download) -> Result<()> {
    let getter = Getter::new(args, |_| Ok(Source::Web(Download::new(download.url.clone(), Vec::new()))))?;
    let target = Target::new(args.output(&getter.source).as_deref(), || file_name_of(args.url()))?;
    getter.download(&Found::new(download.url.clone(), PathBuf::new()), download.clone(), &target).await
}

/// Writes the first of these files that the peer sends. If it sends none, the error is that of the first.
pub async fn export(
    client: &LocalClient,
    wanted: Vec<GetFile>,
    name: &str,
    output: &Path,
) -> Result<ExitCode> {
    let target = &Target::new(Some(output), || Ok(name.into()))?.checked(None, true);
    let (peer, progress) = (&Peer::new(client.clone(), true), Progress::new(false));
    let exporting = async {
        let mut first_problem = None;
        for wanted in wanted {
            let bar = &progress.begin(None, target.name().unwrap_or(name));
            let transfer = Transfer { peer, target, bar, located: None };
            match transfer.get(&GetFile { send_from: Some(0), ..wanted }).await {
                Ok(_) => return Ok(ExitCode::SUCCESS),
                Err(error) => first_problem = first_problem.or(Some(Failed::of(error).1)),
            }
            bar.finish_and_clear();
        }
        bail!(first_problem.unwrap_or_default())
    };
    tokio::select! {
        exported = exporting => exported,
        code = signals::interrupted(), if !target.is_stream() => code,
    }
}

impl<'a> Getter<'a> {
    fn new(args: &'a Args, source: impl FnOnce(&Choice) -> Result<Source>) -> Result<Self> {
        let (config, choice) = args.resolve()?;
        Ok(Self {
            args,
            source: Arc::new(source(&choice)?),
            checksums: choice.checksums()?,
            peer: Peer::new(LocalClient::new(&config.local.socket), args.disable_back_to_source),
            config,
            choice,
            progress: Progress::new(args.no_progress || args.writes_to_terminal()),
            drain: Drain::default(),
            origin: OnceCell::new(),
        })
    }

    async fn get_one(&self, name: String, target: &Target) -> Result<()> {
        self.get(&self.source.find(name, self.args.url(), &self.choice).await?, target).await
    }

    async fn get(&self, file: &Found, target: &Target) -> Result<()> {
        let summed = self.checksums.as_ref().map(|sums| sums.of(&file.path)).transpose()?;
        let download = self.source.locate(file).await?;
        self.download(file, Download { digest: agreed([summed, download.digest])?, ..download }, target).await
    }

    async fn download(&self, file: &Found, download: Download, target: &Target) -> Result<()> {
        let bar = self.progress.begin(file.version.bytes, target.name().unwrap_or(&public(&download.url)));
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
        download: Download,
        target: &Target,
        bar: &ProgressBar,
    ) -> Result<Outcome> {
        // A hub has listed it as empty at a commit, so there is nothing to ask for.
        if download.digest.is_none() && download.version.as_ref().is_some_and(|it| it.bytes == Some(0)) {
            return target.finish(target.begin()?).await.map(|()| Outcome::Written(0));
        }
        let located = &Located::new(&self.source, file, download.clone());
        if let Err(problem) = self.find_peer().await {
            return self.fall_back(Failed(PeerFailure::Peer, problem), located, target, bar).await;
        }
        if download.digest.is_some() && file.version.bytes.is_some() && !self.args.no_cache {
            let listed = Identity::new(&download, file.version.clone(), &[])?;
            if let Some(skipped) = listed.skip(target, bar, &self.progress, None).await {
                return Ok(skipped);
            }
        }
        let wanted = self.args.request(self.source.wanted(file, &download, &self.choice), target);
        match (Transfer { peer: &self.peer, target, bar, located: Some(located) }).get(&wanted).await {
            Ok(bytes) => Ok(Outcome::Written(bytes)),
            Err(error) => self.fall_back(Failed::of(error), located, target, bar).await,
        }
    }

    async fn find_peer(&self) -> Result<(), String> {
        let socket = &self.config.local.socket;
        if self.peer.is_connected() {
            return Ok(());
        }
        // A machine without a peer is a normal case, so the notice does not read as an error.
        if !self.args.disable_back_to_source && matches!(socket.try_exists(), Ok(false)) {
            return Err(format!("no peer is running at {}", socket.display()));
        }
        node_peer::answers(socket).await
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
            _ => bail!(Failed(failure, problem)),
        };
        let say_and_make = async || {
            notice(format_args!("{failed}; downloading directly from the origin"));
            source::origin(&self.config).inspect(|origin| _ = origin.memory().measure(0))
        };
        let origin = self.origin.get_or_try_init(say_and_make).await?;
        let Self { args, progress, drain, .. } = self;
        match Box::pin(Direct { args, origin, located, target, progress, drain, bar }.get()).await {
            Err(error) if matches!(error.downcast_ref(), Some(OriginError::NoAccess { .. })) => {
                Err(denied(error).await)
            }
            got => got,
        }
    }
}

/// A URL without what may be a secret in it.
fn public(url: &str) -> String {
    let url = file_url(url).map_or_else(|_| "the file".to_owned(), |(url, _)| url);
    url.split('?').next().unwrap_or_default().to_owned()
}
