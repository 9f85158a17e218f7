//! Limits the memory and the tasks of a volume's processes, which run outside their pod's control group.
//!
//! Under systemd, each mount has a scope in one slice. There it also outlives whatever ends the snapshotter's unit.
//! Without systemd, each process has a limit on its private memory, which includes its threads' stacks.
//!
//! A model's pages count towards the pod that reads them, or the peer that wrote them. A scope pays only for pages that its server reads
//! from the disk in order to copy them, and the kernel drops those at the limit. `MemoryHigh` is not set, because it would delay the server.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::ExitStatus;

use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use tokio::process::Command;
use tokio::sync::OnceCell;

/// The systemd slice of all volumes' processes.
pub const SLICE: &str = "system-d7y_volumes.slice";
/// Under this name, the driver's program runs [`exec`].
pub const CHILD_NAME: &str = "d7y-volume";
/// The memory of one mount. Its listing and its buffers need a fraction of this.
const MEMORY_BYTES: u64 = 1 << 30;
/// The share of the node's memory for all mounts together.
const SLICE_MEMORY_PERCENT: u32 = 25;
/// A mount has up to 25 threads at rest, and its runtime starts at most 512 more.
const TASKS: u32 = 1024;
/// Enough for the most volumes that a node may have, and half of the kernel's smallest default `pid_max`.
const SLICE_TASKS: u32 = 16_384;
const SYSTEMD_RUN: &str = "systemd-run";

/// A command that runs `program` within the limits.
pub(super) async fn command(program: &Path) -> io::Result<Command> {
    static SLICE_LIMITED: OnceCell<()> = OnceCell::const_new();
    let mut command = Command::new("/proc/self/exe");
    command.arg0(CHILD_NAME);
    if std::env::var_os("INVOCATION_ID").is_some() && Path::new("/run/systemd/system").exists() {
        SLICE_LIMITED.get_or_try_init(limit_slice).await?;
        command.args([
            SYSTEMD_RUN,
            "--scope",
            "--quiet",
            "--collect",
            "--description=d7y model volume",
            "--slice",
            SLICE,
        ]);
        command.args([format!("-pMemoryMax={MEMORY_BYTES}"), format!("-pTasksMax={TASKS}")]);
        // The keeper must survive an OOM kill of its server. Delegation implies OOMPolicy=continue, which older systemd refuses for a scope.
        command.args(["-pMemorySwapMax=0", "-pDelegate=memory", "--"]);
    }
    command.arg(program);
    Ok(command)
}

/// Gives up the snapshotter's protection from the OOM killer, and becomes the command in `arguments`. Returns only after a failure.
pub fn exec(mut arguments: impl Iterator<Item = OsString>) -> io::Result<()> {
    let program = arguments.next().unwrap_or_default();
    let error = limit_process(&program)
        .err()
        .unwrap_or_else(|| std::process::Command::new(&program).args(arguments).exec());
    eprintln!("d7y: cannot run {}: {error}", program.display());
    Err(error)
}

/// True if a process has ended as it does at a limit. The kernel kills it in a scope, and elsewhere a failed allocation aborts it.
pub(super) fn was_killed(status: ExitStatus) -> bool {
    [Signal::KILL, Signal::ABORT].iter().any(|signal| status.signal() == Some(signal.as_raw()))
}

/// The memory limits, for a pod's Event.
pub(super) fn memory_limits() -> String {
    format!(
        "a volume may use {} GiB, and all volumes {SLICE_MEMORY_PERCENT} % of the node's memory",
        MEMORY_BYTES >> 30
    )
}

fn limit_process(program: &OsString) -> io::Result<()> {
    match std::fs::write("/proc/self/oom_score_adj", "0") {
        // The kernel refuses only a lower score, so this process has no protection.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
        written => written?,
    }
    if program != SYSTEMD_RUN {
        let bytes = Some(getrlimit(Resource::Data).current.unwrap_or(u64::MAX).min(MEMORY_BYTES));
        setrlimit(Resource::Data, Rlimit { current: bytes, maximum: bytes })?;
    }
    Ok(())
}

async fn limit_slice() -> io::Result<()> {
    let mut systemctl = Command::new("systemctl");
    systemctl.args(["set-property", "--runtime", SLICE]).env_remove("NOTIFY_SOCKET").kill_on_drop(true);
    systemctl.args([format!("MemoryMax={SLICE_MEMORY_PERCENT}%"), format!("TasksMax={SLICE_TASKS}")]);
    let output = systemctl.output().await?;
    if output.status.success() {
        return Ok(());
    }
    let cause = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("failed to set the limits of {SLICE}: {}", cause.trim())))
}
