//! `d7y mount`: files of any origin as a read-only directory, to be read and mapped before they have arrived (`docs/adr/0016`).
//!
//! The command lists the files and fixes their versions (`plan`), and mounts. A `keeper` process holds the kernel's connection and the plan,
//! and starts the server again when that dies; readers wait meanwhile. The server shows the `tree`, and has `files` brought by the peer.
//! A pod's `volume` gets its request from the CSI driver, answers with a `failure`, and takes a `renewal` of its credentials.

#[macro_use]
extern crate d7y_command;

mod failure;
mod files;
mod keeper;
mod plan;
mod redaction;
mod renewal;
mod tree;
mod volume;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use d7y_command::files::Choice;
use d7y_command::{node_peer, room};
use d7y_fuse::{FuseDevice, Opens, Session, SessionEnd, Start, mounts};
use d7y_proto::local::Header;
use d7y_volume::Request;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::files::{Files, Policy};
use self::keeper::{Mount, Role};
use self::plan::Plan;
use self::redaction::Redactor;
use self::renewal::Renewals;
use self::tree::{Served, Tree};
use d7y_sources::Source;
use d7y_sources::args::headers;

/// Each copies from the store to the kernel.
const MAX_THREADS: NonZeroUsize = NonZeroUsize::new(16).expect("not zero");
const MIN_THREADS: NonZeroUsize = NonZeroUsize::new(4).expect("not zero");
/// A sequential reader has up to two such windows under way, in requests of 1 MiB. A page fault reads one whole window, so a larger
/// one would slow down headers and single tensors. The peer fetches much further ahead.
const READ_AHEAD_KB: u32 = 4096;
const NO_ROOM: &str = "Files that are read in turn evict each other, and those that do not fit are read directly from the origin.";

#[derive(clap::Args, Debug, Clone)]
pub struct Args {
    /// As for `d7y get`: hf://ORG/NAME, ms://ORG/NAME, oci://REFERENCE, s3://BUCKET/PREFIX/, http(s)://HOST/DIRECTORY/, or one file
    url: String,
    /// Mount point; created if it is missing. Unmount it with `umount`
    directory: PathBuf,
    /// Start downloading all files now, in name order. By default, a file is downloaded from its first read
    #[arg(long)]
    prefetch: bool,
    /// If a file's sha256 is known, block its reads until it is completely downloaded and verified
    #[arg(long)]
    verify_first: bool,
    /// Allow only this user and root to read the files. By default, every user who can access the directory may read them
    #[arg(long, value_name = "UID")]
    owner: Option<u32>,
    /// Run in the foreground, and unmount on SIGTERM or SIGINT. Otherwise, problems are logged to mount.log next to the peer's socket
    #[arg(short, long)]
    foreground: bool,
    /// Mount a pod's volume, whose request is on standard input
    #[arg(long, hide = true)]
    volume: bool,
    /// Another volume with the same credentials, which is bound instead if it has the same files
    #[arg(long, hide = true, requires = "volume")]
    share: Vec<PathBuf>,
    #[command(flatten)]
    choice: Choice,
}

impl Args {
    fn with_request(&self, request: &Request) -> Result<Self> {
        let choice = volume::choice(&self.choice, request)?;
        Ok(Self { url: request.access.location.source.clone(), choice, ..self.clone() })
    }

    fn restrict(&self, mut config: d7y_peer_config::Config) -> d7y_peer_config::Config {
        if self.volume {
            config.origin = config.origin.for_tenant();
        }
        config
    }
}

pub fn run(args: &Args) -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let done = runtime.block_on(async {
        match Role::of_process() {
            None if args.volume => return mount_volume(args).await,
            None => mount(args, headers(&args.choice.header).context("cannot mount")?, None).await?,
            Some(Role::Keeper(start)) => Mount::inherited()?.keep(start).await?,
            Some(Role::Server(start)) => serve(args, start).await?,
        }
        Ok(ExitCode::SUCCESS)
    });
    runtime.shutdown_background();
    done
}

async fn mount_volume(args: &Args) -> Result<ExitCode> {
    let request = volume::read_request()?;
    let redactor = Redactor::of_volume(&request.access);
    let mounting = async {
        let (args, headers) = (args.with_request(&request)?, volume::headers(&request.access));
        mount(&args, headers, Some(request)).await
    };
    let Err(error) = volume::while_awaited(mounting).await else { return Ok(ExitCode::SUCCESS) };
    println!("{}", serde_json::to_string(&redactor.clean_failure(failure::of(&error)))?);
    Ok(ExitCode::FAILURE)
}

async fn mount(args: &Args, headers: Vec<Header>, volume: Option<Request>) -> Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "only root can mount; use sudo, or download with `d7y get`"
    );
    let config = args.restrict(args.choice.peer.config()?);
    let plan = Plan::new(&args.url, &args.choice, headers, &config).await;
    let plan = match volume {
        Some(request) => plan?.for_volume(request)?,
        None => plan.context("cannot mount")?,
    };
    let said = Tree::new(&plan.files)?;
    if volume::share(&args.share, &plan.content()?, &args.directory)? {
        return Ok(());
    }
    ensure!(
        !args.prefetch || said.bytes() <= config.store.limit_bytes(),
        "cannot prefetch {said}: the files do not fit in the store; raise store.limit, or leave out --prefetch"
    );
    if said.bytes() > plan.cache_bytes {
        room::warn(said.bytes(), plan.cache_bytes, NO_ROOM);
    }
    if let Err(problem) = node_peer::connect(&config.local.socket).await {
        eprintln!("d7y: {problem}; reading directly from the origin until the peer is available");
    }
    let mount = Mount::new(&args.directory, &config.local.socket, plan)?;
    eprintln!("{}: {said}", args.directory.display());
    if args.foreground { mount.keep(Start::Fresh).await } else { mount.leave_to_keeper() }
}

async fn serve(args: &Args, start: Start) -> Result<()> {
    let Mount { device, place, plan, written } = Mount::inherited()?;
    let args =
        &plan.volume.as_ref().map_or_else(|| Ok(args.clone()), |request| args.with_request(request))?;
    let renewals = plan.volume.as_ref().map(|request| Renewals::new(request, &args.choice, &place, &written));
    let renewals = renewals.transpose()?;
    let opens = Opens::new(device.try_clone()?, written, keeper::FREE_FROM);
    // One for each file that is open, or was read in the last seconds.
    let most = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most })
        .context("cannot raise the limit of open files")?;
    let config = args.restrict(node_peer::config_of(plan.config.as_deref())?);
    let choice = args.choice.resolve(&config);
    let source = Source::new(&args.url, &choice, plan.headers.clone())?;
    let policy = Policy {
        choice,
        redactor: plan.volume.as_ref().map(|it| Redactor::of_volume(&it.access)).unwrap_or_default(),
        socket: renewals.as_ref().and_then(Renewals::socket),
        verifies_first: args.verify_first,
        directory: place.directory.clone(),
        planned: SystemTime::UNIX_EPOCH + Duration::from_secs(place.mounted.unsigned_abs()),
    };
    let (tree, files) = (Tree::new(&plan.files)?, Files::new(plan, source, policy, opens, &config)?);
    let served = Arc::new(Served { tree, files: files.clone(), mounted: place.mounted, owner: args.owner });
    let threads = std::thread::available_parallelism().unwrap_or(MIN_THREADS).clamp(MIN_THREADS, MAX_THREADS);
    let session = Arc::new(Session::start(
        FuseDevice::from_fd(device)?.with_ledger(place.ledger()),
        served,
        start,
        threads,
    )?);
    if start == Start::Fresh
        && let Err(error) = mounts::set_read_ahead_kb(&place.directory, READ_AHEAD_KB)
    {
        eprintln!("d7y: {error}: reads will be slower");
    }
    let ending = tokio::task::spawn_blocking({
        let session = session.clone();
        move || session.wait()
    });
    let forget = async {
        loop {
            let (node, session) = (files::node_of(files.next_to_uncache().await), session.clone());
            // It fails where the kernel has no pages of the file.
            let _ = tokio::task::spawn_blocking(move || session.invalidate_node(node)).await;
        }
    };
    let prefetch = async {
        if let Some(renewals) = &renewals {
            tokio::join!(
                files.keep_volume(start),
                renewals.serve(&files, &config),
                keeper::replace_when_dead()
            );
        } else if args.prefetch {
            files.prefetch().await;
        }
    };
    let end = tokio::select! {
        end = ending => end?,
        _ = async { tokio::join!(forget, prefetch) } => unreachable!("the first never ends"),
    };
    match end {
        SessionEnd::Failed(errno) => bail!("failed to read FUSE requests from the kernel: {errno:?}"),
        _ => Ok(()),
    }
}
