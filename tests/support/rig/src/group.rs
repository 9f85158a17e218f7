//! Control groups that hold a daemon to a part of the machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::command::joining;
use super::daemon::Daemon;
use super::host::Host;
use super::lab::Lab;
use super::places::make_dir;

/// Version 1 of control groups has a hierarchy for each controller below it, version 2 one for all, here.
const ROOT: &str = "/sys/fs/cgroup";
const PERIOD_US: u32 = 100_000;
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// What the processes of a group may use together.
#[derive(Clone, Copy, Debug)]
pub enum Share {
    /// With the page cache that they fill.
    MemoryBytes(u64),
    /// Of one core.
    CpuPercent(u32),
    Threads(u32),
}

#[derive(Clone, Copy, Debug)]
enum Version {
    One,
    Two,
}

impl Version {
    /// The one that has memory, processor time and threads here.
    fn here() -> Option<Self> {
        let files = ["memory/memory.limit_in_bytes", "cpu/cpu.cfs_period_us", "pids/cgroup.procs"];
        if files.iter().all(|file| Path::new(ROOT).join(file).exists()) {
            return Some(Self::One);
        }
        let controllers = fs::read_to_string(Path::new(ROOT).join("cgroup.controllers")).ok()?;
        let has = |wanted| controllers.split_whitespace().any(|controller| controller == wanted);
        // In a container the root is a group with processes in it, which gives nothing to those below.
        let all = CONTROLLERS.into_iter().all(has);
        (all && give(Path::new(ROOT)).is_ok()).then_some(Self::Two)
    }
}

/// A control group below the lab's, which ends with it.
#[derive(Clone, Debug)]
pub struct Group {
    dir: PathBuf,
    version: Version,
}

impl Group {
    /// Whether this machine has the controllers.
    pub fn are_here() -> bool {
        Version::here().is_some()
    }

    /// # Errors
    /// The kernel's.
    pub fn new(lab: &Lab, name: &str, share: Share) -> Result<Self> {
        let version = Version::here().context("there are no control groups")?;
        let of_lab = match (version, share) {
            (Version::One, Share::MemoryBytes(_)) => Path::new(ROOT).join("memory").join(lab.id()),
            (Version::One, Share::CpuPercent(_)) => Path::new(ROOT).join("cpu").join(lab.id()),
            (Version::One, Share::Threads(_)) => Path::new(ROOT).join("pids").join(lab.id()),
            (Version::Two, _) => Path::new(ROOT).join(lab.id()),
        };
        let group = Self { dir: of_lab.join(name), version };
        make_dir(&group.dir)?;
        if let Version::Two = version {
            give(&of_lab).with_context(|| format!("{} gives no controllers", of_lab.display()))?;
        }
        for (file, value) in limits(version, share) {
            fs::write(group.dir.join(file), value).with_context(|| format!("cannot write {file}"))?;
        }
        Ok(group)
    }

    /// As [`Host::command`], in this group from the start.
    pub fn command(&self, host: &Host, program: &Path) -> Command {
        let mut command = joining(host.command("sh"), &self.dir.join("cgroup.procs"));
        command.arg(program);
        command
    }

    /// How often the kernel has killed for want of memory here.
    ///
    /// # Errors
    /// The group is not one of memory.
    pub fn memory_kills(&self) -> Result<u64> {
        let file = match self.version {
            Version::One => "memory.oom_control",
            Version::Two => "memory.events",
        };
        self.count(file, "oom_kill ")
    }

    /// Has another process take so many bytes, of which the kernel kills this daemon first; that one too, if it must.
    ///
    /// # Errors
    /// The other one cannot be started.
    pub fn exhaust(&self, bytes: u64, daemon: &Daemon, host: &Host) -> Result<()> {
        fs::write(format!("/proc/{}/oom_score_adj", daemon.pid()), "1000").context("it is gone already")?;
        let take = format!("head -c {bytes} /dev/zero | tail -c {bytes} >/dev/null");
        self.command(host, Path::new("sh")).args(["-c", &take]).output()?;
        Ok(())
    }

    /// In how many periods it wanted more of a core than its share.
    ///
    /// # Errors
    /// The group is not one of processor time.
    pub fn times_throttled(&self) -> Result<u64> {
        self.count("cpu.stat", "nr_throttled ")
    }

    /// Lets no thread begin before another one has ended.
    ///
    /// # Errors
    /// The group is not one of threads.
    pub fn allow_no_more_threads(&self) -> Result<()> {
        let now = fs::read_to_string(self.dir.join("pids.current")).context("no pids.current")?;
        fs::write(self.dir.join("pids.max"), now).context("cannot write pids.max")
    }

    /// How often a thread was refused.
    ///
    /// # Errors
    /// The group is not one of threads.
    pub fn threads_refused(&self) -> Result<u64> {
        self.count("pids.events", "max ")
    }

    fn count(&self, file: &str, name: &str) -> Result<u64> {
        let text = fs::read_to_string(self.dir.join(file)).with_context(|| format!("no {file}"))?;
        let count = text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
        count.with_context(|| format!("{file} has no {name}"))
    }
}

/// A group of version 2 has the controllers that the one above it gives.
fn give(above: &Path) -> std::io::Result<()> {
    fs::write(above.join("cgroup.subtree_control"), CONTROLLERS.map(|name| format!("+{name}")).join(" "))
}

/// The files of a group, and what to write into them.
fn limits(version: Version, share: Share) -> Vec<(&'static str, String)> {
    match (version, share) {
        (Version::One, Share::MemoryBytes(bytes)) => vec![("memory.limit_in_bytes", bytes.to_string())],
        (Version::Two, Share::MemoryBytes(bytes)) => vec![("memory.max", bytes.to_string())],
        (_, Share::Threads(most)) => vec![("pids.max", most.to_string())],
        (Version::One, Share::CpuPercent(percent)) => vec![
            ("cpu.cfs_period_us", PERIOD_US.to_string()),
            ("cpu.cfs_quota_us", (PERIOD_US / 100 * percent).to_string()),
        ],
        (Version::Two, Share::CpuPercent(percent)) => {
            vec![("cpu.max", format!("{} {PERIOD_US}", PERIOD_US / 100 * percent))]
        }
    }
}
