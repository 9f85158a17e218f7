//! Daemons without a cluster secret. Each runs with a private `/etc` and `/var/lib`, so that the default paths are tested.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::daemon::{Daemon, MANAGER, PEER, SCHEDULER};
use crate::obstacles::free_address;
use crate::preflight::{self, check_predicted_refusal};
use crate::running::{Running, get};

const MISSING: &[&str] = &["cluster.secretFile", "d7y cluster init", "cluster.plaintext: true"];
const SECRET: &str = "etc/d7y/cluster.secret";

/// A host with one daemon that other hosts can reach.
struct Host {
    daemon: &'static Daemon,
    root: TempDir,
    metrics: String,
    environment: Vec<(String, PathBuf)>,
}

impl Host {
    fn new(daemon: &'static Daemon) -> Self {
        let root = tempfile::tempdir().unwrap();
        let host = Self { daemon, root, metrics: free_address(), environment: Vec::new() };
        fs::create_dir_all(host.path("lib/d7y")).unwrap();
        host.write("etc/d7y/daemon.yaml", "{}");
        host
    }

    /// With the variables that the systemd units of manager and scheduler set.
    fn under_systemd(daemon: &'static Daemon) -> Self {
        let mut host = Self::new(daemon);
        let prefix = daemon.program.replace('-', "_").to_uppercase();
        host.write("credential", "# none");
        host.environment.push((format!("{prefix}__CLUSTER__SECRET_FILE"), host.path("credential")));
        if daemon.directories.is_empty() {
            fs::create_dir(host.path("state")).unwrap();
            host.environment
                .push((format!("{prefix}__CLUSTER__STATE_FILE"), host.path("state/cluster.json")));
        }
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn without_config(&self) -> Command {
        let root = self.root.path().display();
        let mounts = format!("mount -n --bind {root}/lib /var/lib && mount -n --bind {root}/etc /etc");
        let reachable = format!("{}=0.0.0.0:0", self.daemon.serves_members.unwrap());
        let metrics = self.daemon.metrics_at(&self.metrics);
        let mut command = self.daemon.command_after(&mounts, self.root.path(), &[&reachable, &metrics]);
        command.envs(self.environment.iter().cloned());
        command
    }

    fn command(&self) -> Command {
        let mut command = self.without_config();
        command.args(["--config", "/etc/d7y/daemon.yaml"]);
        command
    }

    /// The daemon passes its check and starts, and its metric says whether it runs in plaintext.
    fn assert_starts(&self, in_plaintext: bool) {
        let (code, checked) = preflight::run(&self.command());
        assert_eq!(code, Some(0), "{checked}");
        let _running = Running::start(self.command());
        let metrics = get(&self.metrics, "/metrics");
        assert!(metrics.contains(&format!("_plaintext {}\n", u8::from(in_plaintext))), "{metrics}");
    }

    fn assert_refuses(&self, parts: &[&str]) {
        check_predicted_refusal(self.command(), 78, parts);
    }
}

mod privileged {
    use super::*;
    use crate::privileged::is_root;

    #[test]
    fn daemon_needs_a_secret_or_the_plaintext_setting() {
        if !is_root() {
            return;
        }
        let by_hand = [&PEER, &SCHEDULER, &MANAGER].map(|daemon| (Host::new(daemon), SECRET));
        let in_units = [&SCHEDULER, &MANAGER].map(|daemon| (Host::under_systemd(daemon), "credential"));
        for (host, secret) in by_hand.into_iter().chain(in_units) {
            host.assert_refuses(MISSING);
            host.write("etc/d7y/daemon.yaml", "cluster: {plaintext: true}");
            host.assert_starts(true);
            host.write("etc/d7y/daemon.yaml", "{}");
            host.write(secret, &"77".repeat(32));
            host.assert_starts(false);
        }
    }

    #[test]
    fn peer_without_a_usable_secret_is_refused() {
        if !is_root() {
            return;
        }
        for (file, text, parts) in [
            ("etc/d7y/daemon.yaml", "{standalone: true, role: seed}", MISSING),
            (SECRET, "", MISSING),
            ("etc/d7y/cluster.secret/unreadable", "", &["cannot read"]),
        ] {
            let host = Host::new(&PEER);
            host.write(file, text);
            host.assert_refuses(parts);
        }
    }

    #[test]
    fn check_config_reads_the_installed_file() {
        if is_root() {
            let host = Host::new(&PEER);
            host.write("etc/d7y/peer.yaml", "store: {limit: lots}");
            let output = host.without_config().arg("--check-config").output().unwrap();
            let said = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.code() == Some(78) && said.contains("/etc/d7y/peer.yaml line 1"), "{said}");
        }
    }
}
