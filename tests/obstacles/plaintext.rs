//! Daemons without a cluster secret. Each runs with a private `/etc` and `/var/lib`, so that the default paths are tested.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::daemon::{Daemon, MANAGER, PEER, SCHEDULER};
use crate::obstacles::free_address;
use crate::preflight::{self, check_predicted_refusal};
use crate::running::{Running, get};

const WARNING: &str = "this host has no cluster secret";
const LOST: &[&str] = &["indicates that this host has had one", "restore the secret"];
const MISSING: &[&str] = &["cluster.secretFile", "d7y cluster init"];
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

    /// The daemon starts, and the check, the log and the metric agree on whether it runs in plaintext.
    fn assert_starts(&self, in_plaintext: bool) {
        let (code, checked) = preflight::run(&self.command());
        assert_eq!((code, checked.contains(WARNING)), (Some(0), in_plaintext), "{checked}");
        let running = Running::start(self.command());
        let warns = running.said.iter().any(|line| line.contains(" WARN ") && line.contains(WARNING));
        assert_eq!(warns, in_plaintext, "{:#?}", running.said);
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
    fn old_configuration_starts_until_the_host_has_had_a_secret() {
        if !is_root() {
            return;
        }
        for daemon in [&PEER, &SCHEDULER, &MANAGER] {
            let host = Host::new(daemon);
            host.assert_starts(true);
            host.write("store/image-layers", "");
            host.assert_starts(true);
            host.write(SECRET, &"77".repeat(32));
            host.assert_starts(false);
            fs::remove_file(host.path(SECRET)).unwrap();
            host.assert_refuses(LOST);
        }
    }

    #[test]
    fn standalone_peer_starts_without_a_secret() {
        if is_root() {
            let host = Host::new(&PEER);
            host.write("etc/d7y/daemon.yaml", "standalone: true");
            host.assert_starts(true);
        }
    }

    #[test]
    fn sandboxed_daemon_remembers_its_secret() {
        if !is_root() {
            return;
        }
        for daemon in [&SCHEDULER, &MANAGER] {
            let host = Host::under_systemd(daemon);
            host.assert_starts(true);
            host.write("etc/d7y/daemon.yaml", "cluster: {secretFile: /overridden/by/the/unit}");
            host.assert_refuses(MISSING);
            host.write("etc/d7y/daemon.yaml", "{}");
            host.write("credential", &"77".repeat(32));
            host.assert_starts(false);
            host.write("credential", "# none");
            host.assert_refuses(LOST);
        }
    }

    #[test]
    fn fallback_is_refused_where_a_secret_was_used_or_configured() {
        if !is_root() {
            return;
        }
        for (daemon, file, text, parts) in [
            // Left by release 7c55f28, which wrote no marker.
            (&PEER, "lib/d7y/cluster.json", "{}", LOST),
            (&PEER, "store/image-layers", "", LOST),
            (&MANAGER, "manager/browser.pem", "", LOST),
            (&SCHEDULER, "etc/d7y/index.key", "", LOST),
            (&PEER, SECRET, "", MISSING),
            (&PEER, "etc/d7y/cluster.secret/unreadable", "", &["cannot read"]),
            (&PEER, "etc/d7y/daemon.yaml", "cluster: {secretFile: /etc/d7y/cluster.secret}", MISSING),
            (&SCHEDULER, "etc/d7y/daemon.yaml", "cluster: {plaintext: false}", MISSING),
        ] {
            let host = Host::new(daemon);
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
