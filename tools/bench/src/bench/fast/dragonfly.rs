//! Dragonfly, to be measured beside d7y.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use d7y_rig::daemon::Daemon;
use d7y_rig::host::{Host, Link};
use d7y_rig::lab::Lab;

const READY_WITHIN: Duration = Duration::from_secs(60);
/// Dragonfly's scheduler looks for new seeds every 30 s.
const SEEDS_KNOWN_AFTER: Duration = Duration::from_secs(32);

/// A scheduler, a seed and a node of Dragonfly, without a manager and without TLS; all else as their defaults have it.
pub struct Dragonfly {
    pub node: Host,
    pub daemon: Daemon,
    programs: PathBuf,
    _others: [Daemon; 2],
}

impl Dragonfly {
    /// `programs` has `scheduler` and `dfdaemon`.
    pub fn start(lab: &Lab, programs: &Path, registry: &str) -> Result<Self> {
        let (control, seed) = (lab.host("dfsched", Link(None))?, lab.host("dfseed", Link(None))?);
        let (dir, node) = (&control.dir, lab.host("dfnode", Link(None))?);
        let config = json!({"server": {"advertiseIP": control.address, "logDir": dir, "pluginDir": dir}, "job": {"enable": false}});
        std::fs::write(dir.join("config.yaml"), config.to_string())?;
        let mut scheduler = control.command(programs.join("scheduler"));
        scheduler.current_dir(dir).args(["--config", "config.yaml", "--dynconfig", "dynconfig.yaml"]);
        let scheduler = listening(lab.start("dfsched", &mut scheduler)?, &control, 8002)?;
        let start = |host: &Host, is_seed: bool| {
            let dir = &host.dir;
            let config = json!({
                "host": {"hostname": &*host.name, "ip": host.address},
                "server": {"pluginDir": dir, "cacheDir": dir.join("cache")},
                "download": {"server": {"socketPath": dir.join("dfdaemon.sock")}},
                "storage": {"dir": dir.join("store")},
                "gc": {"policy": {"diskHighThresholdPercent": 99}},
                "seedPeer": {"enable": is_seed},
                "proxy": {"rules": [{"regex": ".*"}], "registryMirror": {"addr": format!("http://{registry}")}},
            });
            std::fs::write(dir.join("config.yaml"), config.to_string())?;
            let found = json!({"scheduler": {"addr": format!("{}:8002", control.address)}});
            std::fs::write(dir.join("dynconfig.yaml"), found.to_string())?;
            let mut daemon = host.command("prlimit");
            daemon.arg("--nofile=16384").arg(programs.join("dfdaemon")).current_dir(dir);
            daemon.args(["--config", "config.yaml", "--dynconfig", "dynconfig.yaml", "--log-dir", "log"]);
            listening(lab.start(&host.name, &mut daemon)?, host, 4001)
        };
        let (seed, daemon) = (start(&seed, true)?, start(&node, false)?);
        std::thread::sleep(SEEDS_KNOWN_AFTER);
        Ok(Self { node, daemon, programs: programs.into(), _others: [scheduler, seed] })
    }

    /// The node's `dfget`, without a URL.
    pub fn dfget(&self) -> Command {
        let mut dfget = self.node.command(self.programs.join("dfget"));
        dfget.arg("-e").arg(self.node.dir.join("dfdaemon.sock"));
        dfget
    }
}

fn listening(daemon: Daemon, host: &Host, port: u16) -> Result<Daemon> {
    daemon.wait_ready(READY_WITHIN, || {
        host.inside(|| Ok(std::net::TcpStream::connect(("127.0.0.1", port))?)).is_ok()
    })?;
    Ok(daemon)
}
