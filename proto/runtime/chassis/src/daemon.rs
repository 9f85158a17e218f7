//! The whole life of a process, so that a daemon's `main.rs` only says who it is.

use std::io::{ErrorKind, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::config::{self, Assignment, ConfigError, DaemonArgs, Loadable, Loaded};
use crate::listen::BindError;
use crate::notify::Notifier;
use crate::obstacle::Obstacle;
use crate::preflight::Preflight;
use crate::reload::{Reloader, Reloads};
use crate::shutdown::{Shutdown, ShutdownConfig};
use crate::tasks::Tasks;
use crate::telemetry::{self, LogConfig};

/// sysexits.h: what lies on disk is not what this program writes.
const EX_DATAERR: u8 = 65;
/// sysexits.h: a service that is needed is not available, such as a port that is taken.
const EX_UNAVAILABLE: u8 = 69;
/// sysexits.h: a directory that is needed cannot be made or written.
const EX_CANTCREAT: u8 = 73;
/// sysexits.h: try again later, when the one that runs already has ended.
const EX_TEMPFAIL: u8 = 75;
/// sysexits.h: something is wrong with the configuration.
const EX_CONFIG: u8 = 78;
/// How long blocking work (hashing, fsync) may hold the process after everything else has ended.
const RUNTIME_GRACE: Duration = Duration::from_secs(2);

/// The name of the binary, such as `d7y-peer`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DaemonName(&'static str);

impl DaemonName {
    pub const fn new(name: &'static str) -> Self {
        Self(name)
    }

    pub const fn as_str(self) -> &'static str {
        self.0
    }

    /// `d7y-peer` reads `D7Y_PEER__…`.
    pub fn environment_prefix(self) -> String {
        format!("{}__", self.0.replace('-', "_").to_ascii_uppercase())
    }

    /// The file that the daemon's systemd unit passes to `--config`.
    fn installed_config(self) -> PathBuf {
        format!("/etc/d7y/{}.yaml", self.0.trim_start_matches("d7y-")).into()
    }
}

/// A flag without a value that stands for one `--set`.
#[derive(Debug, Clone, Copy)]
pub struct Shorthand {
    /// Without the dashes: `standalone`.
    pub flag: &'static str,
    pub key: &'static str,
    pub value: &'static str,
    pub help: &'static str,
}

/// Something that the program does once, instead of running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Action {
    /// Without the dashes: `reset-root-password`.
    pub flag: &'static str,
    pub help: &'static str,
}

/// A daemon's configuration: its own keys beside the two sections that all daemons have.
pub trait DaemonConfig: Loadable + Send + Sync + 'static {
    fn log(&self) -> &LogConfig;
    fn shutdown(&self) -> &ShutdownConfig;

    /// The keys that a running daemon takes over when it is told to reload (SIGHUP).
    fn reloadable() -> Vec<&'static str> {
        vec!["log.level"]
    }

    /// Where the daemon keeps what a manager said last (see [`crate::config::Managed`]), if it belongs to one.
    fn kept_settings(&self) -> Option<PathBuf> {
        None
    }
}

/// Who a daemon is.
#[derive(Debug, Clone, Copy)]
pub struct Daemon {
    pub name: DaemonName,
    pub about: &'static str,
    pub version: &'static str,
    pub shorthands: &'static [Shorthand],
    pub actions: &'static [Action],
}

/// mallopt(3).
const TRIM_THRESHOLD: &str = "MALLOC_TRIM_THRESHOLD_";
const TRIM_THRESHOLD_BYTES: &str = "131072";

impl Daemon {
    /// Runs the daemon to its end. `start` binds every socket, spawns the tasks and returns; the daemon then
    /// serves until a signal or a fatal task. `preflight` checks what the start needs besides a valid configuration, for
    /// `--check-config`. It must not write.
    ///
    /// Exit codes: 0 after an orderly stop, 78 for a faulty configuration, 75 when the daemon runs already, 73 for a
    /// directory that cannot be used, 69 for an address that cannot be had, 65 for data of another version, 1 for any
    /// other failure, 130 or 143 for a second signal.
    pub fn main<C, F, Fut>(self, preflight: fn(&C, &mut Preflight<'_>), start: F) -> ExitCode
    where
        C: DaemonConfig + Clone,
        F: FnOnce(C, Tasks) -> Fut,
        Fut: Future<Output = anyhow::Result<()>>,
    {
        self.main_with_reloads(preflight, |config, tasks, _| start(config, tasks))
    }

    /// [`Daemon::main`] for a daemon with reloadable keys of its own.
    pub fn main_with_reloads<C, F, Fut>(self, preflight: fn(&C, &mut Preflight<'_>), start: F) -> ExitCode
    where
        C: DaemonConfig + Clone,
        F: FnOnce(C, Tasks, Reloads<C>) -> Fut,
        Fut: Future<Output = anyhow::Result<()>>,
    {
        let args = self.args(&self.command().get_matches()).unwrap_or_else(|error| error.exit());
        if args.check_config {
            return self.check(args, preflight);
        }
        let loaded: Loaded<C> = match config::load_managed(self.name, &args, None) {
            Ok(loaded) => loaded,
            Err(error) => return self.refuse(&error.into()),
        };
        if args.print_config {
            return loaded
                .to_yaml()
                .map_or_else(|error| self.refuse(&error.into()), |yaml| self.write(&yaml));
        }
        give_memory_back();
        dump_no_core();
        let config = loaded.config;
        let level = match telemetry::init(config.log()) {
            Ok(level) => level,
            Err(error) => return self.refuse(&error.into()),
        };
        let installed = self.name.installed_config();
        if args.config.is_none() && installed.exists() {
            tracing::warn!("{0} is not used; pass --config {0} to use it", installed.display());
        }
        let (reloader, reloads) = Reloader::new(self.name, args, level, config.clone());
        match self.serve(config.shutdown().clone(), reloader, |tasks| start(config, tasks, reloads)) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                tracing::error!("{} stops: {error:#}", self.name.as_str());
                exit_code(&error)
            }
        }
    }

    /// Does `action` with the daemon's configuration, if the command line asks for it; None otherwise.
    pub fn act<C, F, Fut>(self, action: Action, work: F) -> Option<ExitCode>
    where
        C: DaemonConfig,
        F: FnOnce(C) -> Fut,
        Fut: Future<Output = anyhow::Result<()>>,
    {
        let matches = self.command().try_get_matches().ok().filter(|it| it.get_flag(action.flag))?;
        let args = self.args(&matches).ok()?;
        let done = config::load_own(self.name, &args).map_err(anyhow::Error::from).and_then(|loaded| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(work(loaded.config))
        });
        Some(done.map_or_else(|error| self.refuse(&error), |()| ExitCode::SUCCESS))
    }

    fn command(self) -> Command {
        let command = DaemonArgs::augment_args(Command::new(self.name.as_str()));
        let shorthands = self.shorthands.iter().map(|short| (short.flag, short.help));
        let flags = shorthands.chain(self.actions.iter().map(|action| (action.flag, action.help)));
        let flags = flags.map(|(flag, help)| Arg::new(flag).long(flag).help(help).action(ArgAction::SetTrue));
        command.about(self.about).version(self.version).args(flags)
    }

    /// The arguments that all daemons share and this one's shorthands.
    fn args(self, matches: &ArgMatches) -> Result<DaemonArgs, clap::Error> {
        let mut args = DaemonArgs::from_arg_matches(matches)?;
        let given = self.shorthands.iter().filter(|shorthand| matches.get_flag(shorthand.flag));
        let set = given.map(|short| Assignment { key: short.key.to_owned(), value: short.value.to_owned() });
        args.assignments.splice(0..0, set);
        Ok(args)
    }

    fn serve<C, F, Fut>(self, shutdown: ShutdownConfig, reloader: Reloader<C>, start: F) -> anyhow::Result<()>
    where
        C: DaemonConfig,
        F: FnOnce(Tasks) -> Fut,
        Fut: Future<Output = anyhow::Result<()>>,
    {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        let served = runtime.block_on(async {
            let shutdown = Shutdown::new(shutdown);
            let tasks = Tasks::new(shutdown.clone());
            // Not among the tasks: a second signal and a sign of life count until the very end.
            tokio::spawn(shutdown.on_signals()?);
            tokio::spawn(reloader.on_hangup()?);
            let notifier = Notifier::from_environment();
            tokio::spawn(notifier.clone().keep_alive());
            if let Some(started) = shutdown.closing().run_until_cancelled(start(tasks.clone())).await {
                started?;
                tracing::info!(version = self.version, "{} is ready", self.name.as_str());
                notifier.ready();
            }
            shutdown.closing().cancelled().await;
            notifier.stopping();
            tasks.finish().await?;
            tracing::info!("{} has stopped", self.name.as_str());
            Ok(())
        });
        runtime.shutdown_timeout(RUNTIME_GRACE);
        served
    }

    /// Prints every error that would stop the start, and returns the exit code of the first.
    fn check<C: DaemonConfig>(self, mut args: DaemonArgs, preflight: fn(&C, &mut Preflight<'_>)) -> ExitCode {
        let installed = self.name.installed_config();
        if args.config.is_none() && installed.symlink_metadata().is_ok() {
            eprintln!(
                "{}: checking {}, which the systemd unit uses",
                self.name.as_str(),
                installed.display()
            );
            args.config = Some(installed);
        }
        let errors = match config::load_managed::<C>(self.name, &args, None) {
            Ok(loaded) => Preflight::run(self.name.as_str(), |checks| preflight(&loaded.config, checks)),
            Err(error) => vec![error.into()],
        };
        let codes: Vec<_> = errors.iter().map(|error| self.refuse(error)).collect();
        codes.first().copied().unwrap_or_else(|| self.write("ok\n"))
    }

    /// A reader that closes the pipe early, as `head` does, is not a failure.
    fn write(self, text: &str) -> ExitCode {
        match std::io::stdout().write_all(text.as_bytes()) {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => self.refuse(&error.into()),
            _ => ExitCode::SUCCESS,
        }
    }

    fn refuse(self, error: &anyhow::Error) -> ExitCode {
        eprintln!("{}: {error:#}", self.name.as_str());
        exit_code(error)
    }
}

/// glibc raises the threshold from which it gives free memory back each time that a large block is freed, and then keeps what
/// the largest work took, for ever. Set to its first value it stays there; read only at a process's very start, which is why
/// the program starts itself again. Who has set one knows better.
fn give_memory_back() {
    if std::env::var_os(TRIM_THRESHOLD).is_some() {
        return;
    }
    let mut arguments = std::env::args_os();
    let (Some(name), Ok(program)) = (arguments.next(), std::env::current_exe()) else { return };
    // Comes back only when it fails, as for a program that an upgrade has replaced since: then more memory is kept.
    let _ = std::process::Command::new(program)
        .arg0(name)
        .args(arguments)
        .env(TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES)
        .exec();
}

/// Memory holds the cluster's secret and registries' logins. Where cores go to a pipe, Linux minds no limit but one of exactly 1
/// (`fs/coredump.c`); the filter leaves memory out of what is written all the same. `PR_SET_DUMPABLE` would also close
/// `/proc/PID`, where the doctor reads the peer's proxies.
fn dump_no_core() {
    let maximum = getrlimit(Resource::Core).maximum;
    // Neither fails for a process's own values, but without /proc.
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(maximum.unwrap_or(1).min(1)), maximum });
    let _ = std::fs::write("/proc/self/coredump_filter", "0");
}

fn exit_code(error: &anyhow::Error) -> ExitCode {
    ExitCode::from(error.chain().find_map(known_code).unwrap_or(1))
}

fn known_code(cause: &(dyn std::error::Error + 'static)) -> Option<u8> {
    if cause.is::<ConfigError>() {
        return Some(EX_CONFIG);
    }
    if let Some(obstacle) = cause.downcast_ref::<Obstacle>() {
        return Some(match obstacle {
            Obstacle::Twice { .. } => EX_TEMPFAIL,
            Obstacle::Directory { .. } | Obstacle::Foreign { .. } => EX_CANTCREAT,
            Obstacle::Version { .. } => EX_DATAERR,
            Obstacle::Configured(_) => EX_CONFIG,
        });
    }
    Some(match cause.downcast_ref::<BindError>()? {
        BindError::Alive { .. } => EX_TEMPFAIL,
        BindError::Tcp { .. } | BindError::NotASocket { .. } => EX_UNAVAILABLE,
        BindError::Unix { .. } => EX_CANTCREAT,
    })
}
