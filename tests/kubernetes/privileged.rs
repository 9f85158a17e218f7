//! Runs the scenarios of this directory, each in a cluster of its own (`cluster.sh`).

use std::process::{Command, Stdio};

fn run(script: &str, nodes: &str) {
    if crate::tool("kubelet").is_none() {
        return;
    }
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/kubernetes");
    let status = Command::new("bash")
        .args([&format!("{directory}/cluster.sh"), "run", "bash", &format!("{directory}/{script}")])
        .env("BIN", &d7y_tests::built().binaries)
        .env("NODES", nodes)
        .stdin(Stdio::null())
        .status()
        .expect("bash starts");
    assert!(status.success(), "{script}: {status}");
}

/// These scenarios take minutes each. Without `--full`, only their syntax is checked.
fn run_nightly(script: &str, nodes: &str) {
    if d7y_skip::size(false, true) {
        return run(script, nodes);
    }
    let path = format!("{}/kubernetes/{script}", env!("CARGO_MANIFEST_DIR"));
    assert!(Command::new("bash").args(["-n", &path]).status().expect("bash starts").success());
}

#[test]
fn chart_installs_starts_lazily_upgrades_and_uninstalls() {
    run("scenario.sh", "n1 n2");
}

#[test]
fn nightly_rollout_failures_rollback_warm_up_and_reboots() {
    run_nightly("rollout.sh", "n1 n2");
}

#[test]
fn nightly_mirror_mode_joining_and_postgresql() {
    run_nightly("joining.sh", "n1 n2");
}

#[test]
fn nightly_examples_of_endpoints_and_preheat_hook() {
    run_nightly("examples.sh", "n1");
}
