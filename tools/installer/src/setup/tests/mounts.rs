//! Hosts with real mounts. Each test runs in a mount namespace of its own.

use std::fs;
use std::process::Command;

use super::directories::WITH_EXTRA;
use super::{Host, NODE};
use crate::containerd::Unsupported;
use crate::setup::directories;
use crate::setup::files::Journal;
use crate::setup::report::Report;

const INSIDE: &str = "D7Y_TEST_OWN_MOUNTS";

/// Runs the current test again in a new namespace, and calls `test` there.
fn with_own_mounts(test: impl FnOnce(&Host)) {
    if std::env::var_os(INSIDE).is_some() {
        return test(&Host::installed());
    }
    if !Command::new("unshare").args(["-rm", "true"]).status().is_ok_and(|status| status.success()) {
        return d7y_skip::test("unshare -rm");
    }
    // The inner test cannot delete its mount points.
    let (scratch, thread) = (tempfile::tempdir().unwrap(), std::thread::current());
    let mut inner = Command::new("unshare");
    inner.arg("-rm").arg(std::env::current_exe().unwrap()).args(["--exact", thread.name().unwrap()]);
    let output = inner.env(INSIDE, "").env("TMPDIR", scratch.path()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(" 1 passed"), "{printed}");
}

impl Host {
    fn bind(&self, source: &str, target: &str, options: &str) {
        [source, target].into_iter().for_each(|path| fs::create_dir_all(self.at(path)).unwrap());
        let mut mount = Command::new("mount");
        mount.args(["--bind", "-o", options]).arg(self.at(source)).arg(self.at(target));
        assert!(mount.status().unwrap().success());
    }
}

#[test]
fn a_directory_with_a_mount_below_it_does_not_move() {
    with_own_mounts(|host| {
        host.bind("home/files", "var/lib/d7y/peer/bound", "rw");
        host.bind("home/files", "var/lib/d7y/snapshotter/s/bound", "rw");
        for (peer, snapshotter) in [("store: {directory: /data/p}", "{}"), ("{}", "rootDirectory: /data/s")] {
            host.configure(peer, snapshotter);
            assert!(host.error(WITH_EXTRA).contains("bound is a mount"), "{}", host.error(WITH_EXTRA));
        }
    });
}

#[test]
fn a_mount_made_during_a_move_is_not_emptied() {
    with_own_mounts(|host| {
        host.write("home/files/theirs", "not d7y's");
        host.configure("store: {directory: /data/p}", "{}");
        let plan = host.plan_from(WITH_EXTRA, "staging").unwrap();
        let step = plan.store_move.unwrap();
        step.copy(|| Ok(())).unwrap();
        super::apply(&plan.edits, &mut Journal::default());
        host.bind("home/files", "var/lib/d7y/peer/bound", "rw");
        let after_a_kill = host.plan_from(WITH_EXTRA, "staging").unwrap().interrupted_move.unwrap();
        for step in [after_a_kill, step] {
            step.finish(&mut Report::new(false));
            assert!(host.at("home/files/theirs").exists());
        }
    });
}

#[test]
fn a_removal_empties_the_directorys_own_disk_and_no_mount_below_it() {
    with_own_mounts(|host| {
        host.write("home/files/theirs", "not d7y's");
        host.write("disk/format", "");
        host.bind("disk", "var/lib/d7y/peer", "rw");
        host.bind("home/files", "var/lib/d7y/peer/bound", "rw");
        directories::unmount_nested(&host.at("var/lib/d7y/peer")).unwrap();
        directories::remove(&host.at("var/lib/d7y")).unwrap();
        assert!(host.at("home/files/theirs").exists() && !host.at("disk/format").exists());
    });
}

#[test]
fn read_only_and_noexec_mounts_are_avoided_or_unsupported() {
    with_own_mounts(|host| {
        let refusal = || host.plan_from(NODE, "staging").err().unwrap().downcast::<Unsupported>().unwrap().0;
        host.bind("usr/local", "usr/local", "ro");
        let edits = host.plan_from(NODE, "staging").unwrap().edits;
        assert!(edits.iter().any(|edit| edit.path == host.at("opt/d7y/bin/d7y-peer")), "{edits:?}");
        host.bind("opt", "opt", "noexec");
        assert!(refusal().contains("forbid running programs") && refusal().contains("mirror"));
        host.bind("etc/containerd", "etc/containerd", "ro");
        assert!(refusal().contains("config.toml is on a read-only") && refusal().contains("mirror"));
    });
}
