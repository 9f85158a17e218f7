//! A machine of the lab: a network namespace with one rate-limited link to the lab's bridge.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, setns};

use super::command::{command, joining, run};

/// Megabits per second, each way; `None` is as fast as the machine is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link(pub Option<u32>);

/// Whether a machine is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plug {
    In,
    Out,
}

/// A network namespace on the bridge.
#[derive(Clone, Debug)]
pub struct Host {
    pub name: String,
    pub address: Ipv4Addr,
    pub link: Link,
    /// Everything this machine stores.
    pub dir: PathBuf,
    pub(super) namespace: String,
    /// The bridge's end of the link.
    pub(super) port: String,
    /// The `cgroup.procs` of the group that the limits of its slow disk cover.
    pub(super) io_group: Option<PathBuf>,
    /// The cores of its processes, as `taskset` lists them. `None` is all.
    pub(super) cores: Option<String>,
}

/// The name of the link's end inside the namespace.
pub(super) const INSIDE: &str = "eth0";

impl Host {
    /// Makes the namespace and plugs it into the bridge.
    pub(super) fn plug(&self, bridge: &str) -> Result<()> {
        let Self { namespace, port, .. } = self;
        ip(&format!("netns add {namespace}"))?;
        ip(&format!("-n {namespace} link set lo up"))?;
        ip(&format!("link add {port} type veth peer name {INSIDE} netns {namespace}"))?;
        self.connect(bridge)
    }

    /// Removes the link, the namespace and the files of a machine whose processes have ended.
    pub(super) fn remove(&self) -> Result<()> {
        ip(&format!("link del {}", self.port))?;
        ip(&format!("netns del {}", self.namespace))?;
        self.remove_files()
    }

    pub(super) fn remove_files(&self) -> Result<()> {
        super::leftovers::unmount_below(&self.dir);
        std::fs::remove_dir_all(&self.dir).with_context(|| format!("failed to remove {}", self.dir.display()))
    }

    /// Both ends of the link are there, and nothing else yet.
    pub(super) fn connect(&self, bridge: &str) -> Result<()> {
        let Self { namespace, port, address, .. } = self;
        ip(&format!("link set {port} master {bridge} up"))?;
        ip(&format!("-n {namespace} addr add {address}/24 dev {INSIDE}"))?;
        ip(&format!("-n {namespace} link set {INSIDE} up"))?;
        self.limit(self.link)
    }

    /// Limits both directions: each end's queue holds what that end sends.
    ///
    /// # Errors
    /// tc refused.
    pub fn limit(&self, link: Link) -> Result<()> {
        let shaped = |mbit| format!("tbf rate {mbit}mbit burst 512kb latency 50ms");
        let queue = link.0.map_or_else(|| "pfifo_fast".to_owned(), shaped);
        let tc = |words: String| run(&mut command("tc", words.split(' ')));
        tc(format!("qdisc replace dev {} root {queue}", self.port))?;
        tc(format!("-n {} qdisc replace dev {INSIDE} root {queue}", self.namespace))
    }

    /// Has new connections to the lab's other machines use this congestion control, whatever the kernel's default is.
    ///
    /// # Errors
    /// The kernel has none of that name.
    pub fn use_congestion_control(&self, name: &str) -> Result<()> {
        let [one, two, three, _] = self.address.octets();
        ip(&format!(
            "-n {} route change {one}.{two}.{three}.0/24 dev {INSIDE} congctl {name}",
            self.namespace
        ))
    }

    /// Takes the link down, or up again: whoever speaks with the machine hears nothing, also not that it has gone.
    ///
    /// # Errors
    /// ip refused.
    pub fn set_plug(&self, plug: Plug) -> Result<()> {
        ip(&format!("link set {} {}", self.port, if plug == Plug::In { "up" } else { "down" }))
    }

    /// What has come over its link since the machine was made.
    ///
    /// # Errors
    /// The link is gone.
    pub fn received_bytes(&self) -> Result<u64> {
        self.count_of_port("tx_bytes")
    }

    /// The bytes that have left over its link since the machine was made.
    ///
    /// # Errors
    /// The link is gone.
    pub fn sent_bytes(&self) -> Result<u64> {
        self.count_of_port("rx_bytes")
    }

    /// The bridge's end sends what the machine receives.
    fn count_of_port(&self, name: &str) -> Result<u64> {
        let file = format!("/sys/class/net/{}/statistics/{name}", self.port);
        let text = std::fs::read_to_string(&file).with_context(|| format!("cannot read {file}"))?;
        text.trim().parse().with_context(|| format!("{file} holds {text:?}"))
    }

    /// A command whose network is this machine's. It shares mounts with us: `ip netns exec` would
    /// give it a mount namespace of its own and hide what it mounts.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut nsenter = Command::new("nsenter");
        nsenter.arg(format!("--net={}", self.namespace_path().display())).arg("--");
        if let Some(cores) = &self.cores {
            nsenter.args(["taskset", "--cpu-list", cores]);
        }
        if let Some(procs) = &self.io_group {
            nsenter.arg("sh");
            nsenter = joining(nsenter, procs);
        }
        nsenter.arg(program);
        nsenter
    }

    /// Subjects a container's process to the machine's cores and to the limits of its slow disk. runc has given it neither.
    pub(super) fn adopt(&self, pid: u32) -> Result<()> {
        if let Some(cores) = &self.cores {
            run(&mut command("taskset", ["--all-tasks", "--cpu-list", "--pid", cores, &pid.to_string()]))?;
        }
        let joined = self.io_group.iter().try_for_each(|procs| std::fs::write(procs, pid.to_string()));
        joined.context("failed to move a container to the control group of its host's disk")
    }

    /// Runs a closure on a thread whose new sockets are this machine's.
    ///
    /// # Errors
    /// The namespace is gone, or what the closure returns.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let path = self.namespace_path();
        std::thread::scope(|scope| {
            let thread = scope.spawn(move || {
                let namespace =
                    File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
                setns(namespace, CloneFlags::CLONE_NEWNET).context("cannot enter the network namespace")?;
                work()
            });
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    pub(crate) fn namespace_path(&self) -> PathBuf {
        PathBuf::from("/run/netns").join(&self.namespace)
    }
}

/// `ip` with its words in one string; none of ours holds a space.
pub(super) fn ip(words: &str) -> Result<()> {
    run(&mut command("ip", words.split(' ')))
}
