//! The processes of a mount. Each is this program with the same arguments, and inherits `/dev/fuse` as its standard input and the plan as
//! its standard output. The mount works for as long as one of the two lives.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, anyhow, ensure};
use d7y_command::signals;
use d7y_fuse::mounts::{self, MountPoint};
use d7y_fuse::{FuseDevice, Privileges, Start};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{PidfdFlags, pidfd_open};
use serde::{Deserialize, Serialize};

use super::plan::Plan;

const ROLE: &str = "D7Y_MOUNT_ROLE";
const ROLES: [(&str, Role); 4] = [
    ("keeper", Role::Keeper(Start::Fresh)),
    ("new keeper", Role::Keeper(Start::Attached)),
    ("server", Role::Server(Start::Fresh)),
    ("successor", Role::Server(Start::Attached)),
];
/// At this byte, the file of the plan has a volume's newest credentials.
pub const RENEWAL_AT: u64 = 1 << 31;
/// From this byte on, the file of the plan is the servers' own.
pub const FREE_FROM: u64 = 1 << 32;
/// After so many servers in a row that have not lived this long, readers get errors rather than wait.
const MOST_DEATHS: u32 = 20;
const LIVED: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// With the start of its first server.
    Keeper(Start),
    Server(Start),
}

pub struct Mount {
    pub device: OwnedFd,
    pub place: Place,
    pub plan: Plan,
    /// Those two, for the next process. In memory only: there may be secrets in it.
    pub written: File,
}

#[derive(Serialize, Deserialize)]
pub struct Place {
    pub directory: PathBuf,
    /// In seconds since 1970.
    pub mounted: i64,
    /// Tells the mount from a later one on the same directory.
    number: Option<(u32, u32)>,
    /// The directory of the peer's socket.
    run: PathBuf,
}

impl Role {
    pub fn of_process() -> Option<Self> {
        let said = std::env::var(ROLE).ok()?;
        let (_, role) = ROLES.into_iter().find(|(name, _)| *name == said)?;
        // The end of a terminal is not the mount's. Neither fails in a child.
        let _ = (rustix::process::setsid(), rustix::thread::set_name(c"d7y"));
        Some(role)
    }
}

impl Place {
    /// Unanswered requests are written down there, before Linux 6.9.
    pub fn ledger(&self) -> PathBuf {
        self.run.join(format!("mount-{}.ledger", self.number.unwrap_or_default().1))
    }

    /// The time tells it from the socket of an ending mount that had the same number.
    pub fn socket(&self) -> PathBuf {
        self.run.join(format!("volume-{}-{}.sock", self.number.unwrap_or_default().1, self.mounted))
    }

    /// Those who have files open read on.
    fn unmount(&self) -> Result<()> {
        if ours_at(&self.directory)?.is_some_and(|found| Some(found.device) == self.number) {
            mounts::unmount_lazy(&self.directory)?;
        }
        Ok(())
    }
}

impl Mount {
    pub fn new(directory: &Path, socket: &Path, plan: Plan) -> Result<Self> {
        let run = socket.parent().unwrap_or(socket).to_owned();
        let create = |path: &Path| {
            fs::create_dir_all(path).with_context(|| format!("cannot create {}", path.display()))
        };
        create(&run)?;
        if plan.volume.is_some() {
            // An earlier mount stays until now, so that a container that starts meanwhile finds no empty directory.
            mounts::unmount_lazy(directory)?;
        } else {
            let is_dead =
                rustix::fs::statfs(directory).is_err_and(|error| error == rustix::io::Errno::NOTCONN);
            if is_dead && ours_at(&std::path::absolute(directory)?)?.is_some() {
                mounts::unmount_lazy(directory)?;
            }
            create(directory)?;
        }
        let directory = directory.canonicalize()?;
        ensure!(directory.to_str().is_some(), "the directory's path is not UTF-8");
        ensure!(
            ours_at(&directory)?.is_none(),
            "{} is mounted already; umount it first",
            directory.display()
        );
        // The server might look for its own configuration there, and wait for itself.
        ensure!(directory.read_dir()?.next().is_none(), "{} is not empty", directory.display());
        let mut written = File::from(rustix::fs::memfd_create("plan", rustix::fs::MemfdFlags::CLOEXEC)?);
        let mounted = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
        let device = FuseDevice::mount(&directory, Privileges::Files)?.duplicate()?;
        let place = Place { number: ours_at(&directory)?.map(|found| found.device), directory, mounted, run };
        written.write_all(&serde_json::to_vec(&(&place, &plan))?)?;
        Ok(Self { device, place, plan, written })
    }

    pub fn inherited() -> Result<Self> {
        let written = File::options().read(true).write(true).open("/proc/self/fd/1")?;
        let (place, plan) = Deserialize::deserialize(&mut serde_json::Deserializer::from_reader(
            std::io::BufReader::new(&written),
        ))
        .with_context(|| {
            format!("the environment variable {ROLE} is internal to d7y mount; do not set it")
        })?;
        Ok(Self { device: std::io::stdin().as_fd().try_clone_to_owned()?, place, plan, written })
    }

    /// Returns once the mount answers.
    pub fn leave_to_keeper(self) -> Result<()> {
        let log = self.place.run.join("mount.log");
        let start = || {
            anyhow::Ok(
                self.command(Role::Keeper(Start::Fresh))?
                    .stderr(File::options().create(true).append(true).mode(0o600).open(&log)?)
                    .spawn()?,
            )
        };
        let started = start();
        drop(self.device);
        let answered = started.and_then(|_| Ok(rustix::fs::statfs(&self.place.directory)?));
        if answered.is_err() {
            self.place.unmount()?;
        }
        answered.map(drop).with_context(|| format!("the mount does not answer; see {}", log.display()))
    }

    /// Until the mount has gone, or a signal says that it is to.
    pub async fn keep(self, start: Start) -> Result<()> {
        let ended = tokio::select! {
            biased;
            signalled = signals::ended() => signalled.map(drop),
            served = self.serve(start) => match served {
                // Its number may be another mount's by now.
                Ok(()) => return Ok(()),
                failed => failed,
            },
        };
        // A container that restarts must find errors there, and not an empty model. The kubelet has the volume unmounted.
        if self.plan.volume.is_some() { ended } else { self.place.unmount().and(ended) }
    }

    async fn serve(&self, mut start: Start) -> Result<()> {
        let mut deaths = 0;
        while deaths < MOST_DEATHS {
            let began = Instant::now();
            let status = tokio::process::Command::from(self.command(Role::Server(start))?).status().await?;
            if status.success() {
                return Ok(());
            }
            let _ = writeln!(
                std::io::stderr(),
                "d7y: the FUSE server of {} exited with {status}; restarting it",
                self.place.directory.display()
            );
            (start, deaths) = (Start::Attached, if began.elapsed() < LIVED { deaths + 1 } else { 0 });
        }
        Err(anyhow!(
            "the FUSE server of {} keeps exiting; the directory was unmounted",
            self.place.directory.display()
        ))
    }

    fn command(&self, role: Role) -> Result<Command> {
        let mut command = own_command(role);
        command.stdin(self.device.try_clone()?).stdout(self.written.try_clone()?);
        Ok(command)
    }
}

/// Waits for the end of this server's keeper, and then turns this process into a keeper. To the kernel, that is a crash of the server.
pub async fn replace_when_dead() {
    let keeper = rustix::process::getppid().and_then(|id| pidfd_open(id, PidfdFlags::empty()).ok());
    let has_ended = move || {
        let keeper = keeper?;
        rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&keeper, PollFlags::IN)], None)).ok()
    };
    if let Ok(Some(_)) = tokio::task::spawn_blocking(has_ended).await {
        let error = own_command(Role::Keeper(Start::Attached)).exec();
        let _ = writeln!(std::io::stderr(), "d7y: cannot replace the keeper of a mount: {error}");
    }
}

fn own_command(role: Role) -> Command {
    // This very program, also after an upgrade.
    let mut command = Command::new("/proc/self/exe");
    command.envs(ROLES.into_iter().filter(|(_, named)| *named == role).map(|(name, _)| (ROLE, name)));
    command.arg0("d7y").args(std::env::args_os().skip(1));
    command
}

fn ours_at(directory: &Path) -> Result<Option<MountPoint>> {
    let topmost = mounts::mount_points_below(directory)?.into_iter().find(|found| found.path == directory);
    Ok(topmost.filter(|found| found.file_system == "fuse.d7y"))
}
