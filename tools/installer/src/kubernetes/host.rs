//! Runs a program on the host from a privileged pod with `hostPID`. The image has no `nsenter`.

use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result, anyhow};

/// Includes all directories in which `d7y setup` installs programs.
const PATH: &str =
    "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/d7y/bin:/home/kubernetes/bin";
/// The mount namespace is last, because entering it replaces `/proc`.
const NAMESPACES: [&str; 5] = ["cgroup", "ipc", "uts", "net", "mnt"];

/// The chart sets this in the agent's pod.
const IN_AGENT_POD: &str = "D7Y_AGENT_POD";
/// Commands that describe a node. In the pod they would see the pod's files, and report faults that the node does not have.
const ABOUT_THE_NODE: [&[&str]; 5] =
    [&["doctor"], &["status"], &["why"], &["image", "status"], &["image", "fetch"]];

/// In the agent's pod, replaces this process with the host's `d7y` if the command is about the node.
pub fn forward(words: &[OsString]) -> Result<()> {
    if is_about_the_node(words) && std::env::var_os(IN_AGENT_POD).is_some() {
        let error = exec(&[&["d7y".into()], &words[1..]].concat());
        return Err(error.context(
            "cannot run this on the node; if d7y is not installed there, `kubectl describe node` says why",
        ));
    }
    Ok(())
}

/// Replaces this process, which must have one thread. Returns only if that fails.
pub fn exec(words: &[OsString]) -> anyhow::Error {
    let Some((program, arguments)) = words.split_first() else {
        return anyhow!("specify the program to run on the host");
    };
    if let Err(error) = enter_host() {
        return error
            .context("cannot enter the host's namespaces; the pod must be privileged and have hostPID");
    }
    let mut command = Command::new(program);
    let error = command.args(arguments).env_clear().env("PATH", PATH).env("HOME", "/root").exec();
    anyhow!(error).context(format!("cannot run {} on the host", program.display()))
}

fn is_about_the_node(words: &[OsString]) -> bool {
    ABOUT_THE_NODE.iter().any(|command| words.get(1..=command.len()).is_some_and(|given| given == *command))
}

fn enter_host() -> Result<()> {
    for name in NAMESPACES {
        let path = format!("/proc/1/ns/{name}");
        let namespace = File::open(&path).with_context(|| path.clone())?;
        rustix::thread::move_into_link_name_space(namespace.as_fd(), None).context(path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_about_the_node_leave_the_pod() {
        for (line, leaves) in [
            ("d7y why pod", true),
            ("d7y image status app", true),
            ("d7y image fetch app", true),
            ("d7y image inspect app.tar", false),
            ("d7y image", false),
            ("d7y", false),
        ] {
            assert_eq!(
                is_about_the_node(&Vec::from_iter(line.split(' ').map(OsString::from))),
                leaves,
                "{line}"
            );
        }
    }
}
