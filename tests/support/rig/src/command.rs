//! Short commands whose output is the result.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};

/// A command with all its arguments.
pub fn command<S: AsRef<OsStr>>(program: impl AsRef<OsStr>, args: impl IntoIterator<Item = S>) -> Command {
    let mut command = Command::new(program);
    command.args(args);
    command
}

/// Makes a shell join the group of this `cgroup.procs`, and then run the command's further arguments.
pub(super) fn joining(mut shell: Command, procs: &Path) -> Command {
    shell.args(["-c", "echo $$ >\"$0\" && exec \"$@\""]).arg(procs);
    shell
}

/// Runs it to its end and returns what it printed.
///
/// # Errors
/// It cannot be started or fails; the error ends with the tail of its standard error.
pub fn output(command: &mut Command) -> Result<String> {
    let output =
        command.stdin(Stdio::null()).output().with_context(|| format!("cannot start {}", shown(command)))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        bail!("{} ended with {}: {}", shown(command), output.status, tail(&stderr));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// As [`output`], for a command without environment variables of its own. After `limit` it is interrupted as by Ctrl-C.
///
/// # Errors
/// The command fails or is interrupted. The error has the tail of its standard error, and not its command line.
pub fn output_within(limited: &Command, limit: Duration) -> Result<String> {
    /// The exit code of `timeout` after it has sent its signal.
    const INTERRUPTED: i32 = 124;
    let mut timeout =
        command("timeout", ["--signal=INT", "--kill-after=5", &limit.as_secs_f64().to_string()]);
    timeout.arg(limited.get_program()).args(limited.get_args()).stdin(Stdio::null());
    let output = timeout.output().with_context(|| format!("cannot start {}", shown(limited)))?;
    let stderr = tail(&String::from_utf8_lossy(&output.stderr));
    match output.status.code() {
        Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Some(INTERRUPTED) | None => bail!("the command did not finish within {limit:?}: {stderr}"),
        Some(code) => bail!("exit code {code}: {stderr}"),
    }
}

/// As [`output`], for commands whose output says nothing.
pub fn run(command: &mut Command) -> Result<()> {
    output(command).map(|_| ())
}

/// The command line, for messages.
pub fn shown(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(" ")
}

/// The last lines of a log, enough to see why something ended.
pub fn tail(text: &str) -> String {
    const LINES: usize = 12;
    let lines: Vec<&str> = text.trim_end().lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}
