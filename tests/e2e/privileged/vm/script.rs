//! `deploy/kata/check.sh`, with runc's shim under Kata's name. It must report that no virtual machine ran, and nothing else.

use std::os::unix::fs::symlink;
use std::process::Command;

use anyhow::{Result, ensure};
use d7y_rig::client::{CRI_NAMESPACE, Client, Ctr};
use d7y_rig::cluster::Cluster;
use d7y_rig::image::{Content, assemble, busybox};

use crate::images::STAY;
use crate::stage::{UNLIMITED, in_lab, node, push};
use crate::tar::Tar;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/kata/check.sh");

#[test]
fn check_script_checks_its_arguments_first() -> Result<()> {
    for (arguments, code, expected) in [
        ("--help", 0, "check.sh [--kill] RUNTIME IMAGE"),
        ("runtime", 2, "check.sh [--kill] RUNTIME IMAGE"),
        ("--kil image", 2, "unknown option --kil"),
    ] {
        let output = Command::new(SCRIPT).args(arguments.split(' ')).output()?;
        let text = String::from_utf8_lossy(if code == 0 { &output.stdout } else { &output.stderr });
        ensure!(output.status.code() == Some(code) && text.contains(expected), "{arguments}: {output:?}");
    }
    Ok(())
}

#[test]
fn check_script_passes_all_but_the_virtual_machine() -> Result<()> {
    in_lab(|lab| {
        let (base, shim) = (busybox(lab, "base")?, lab.dir().join("containerd-shim-kata-v2"));
        symlink("busybox", base.join("bin/sort"))?;
        symlink("/usr/bin/containerd-shim-runc-v2", &shim)?;
        let files = Tar::default().file(b"one file", b"1").file(b"another", b"2").end();
        let image = assemble(lab, "app", &STAY, &[Content::Tree(&base), Content::Tar(&files)])?;
        let cluster = Cluster::start(lab, UNLIMITED)?;
        let (wanted, node) = (push(&cluster, &image)?, node(&cluster, lab, "node", &[], &[])?);
        Ctr.pull(&node.node, &wanted)?;
        let mut script = node.node.host.command(SCRIPT);
        script.arg(&shim).arg(wanted.reference.to_string()).env("PULL", "true");
        script.env("CONTAINERD_ADDRESS", node.node.socket()).env("CONTAINERD_NAMESPACE", CRI_NAMESPACE);
        let output = script.env("D7Y_METRICS", node.snapshotter.address().to_string()).output()?;
        let [printed, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        let failed: Vec<_> = printed.lines().filter(|line| line.starts_with("FAILED")).collect();
        ensure!(failed == ["FAILED  the container runs in a virtual machine"], "{printed}{errors}");
        let passed = printed.lines().filter(|line| line.starts_with("ok")).count();
        ensure!(printed.contains("ok      the container got `rootfs: share`"), "{printed}{errors}");
        ensure!(
            passed == 6 && printed.contains("all 3 files") && output.status.code() == Some(1),
            "{printed}{errors}"
        );
        Ok(())
    })
}
