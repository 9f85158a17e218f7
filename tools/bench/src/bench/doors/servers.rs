//! The origin of the doors' bench, and the neighbours that it measures beside d7y.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use crate::rig::command::output;
use crate::rig::daemon::Daemon;
use crate::rig::host::{Host, Link};
use crate::rig::lab::Lab;
use crate::rig::places::make_dir;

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
    pub fn start(lab: &Lab, programs: &Path, link: Link, registry: &str) -> Result<Self> {
        let (control, seed) = (lab.host("dfsched", Link(None))?, lab.host("dfseed", Link(None))?);
        let (dir, node) = (&control.dir, lab.host("dfnode", link)?);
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

pub fn nginx(lab: &Lab, host: &Host) -> Result<Daemon> {
    let conf = "daemon off; master_process off; pid nginx.pid; events { worker_connections 4096; }
        http { access_log off; sendfile on; expires 1h; server { listen 80 backlog=2048; root .; autoindex on; } }";
    std::fs::write(host.dir.join("nginx.conf"), conf)?;
    let mut nginx = host.command("prlimit");
    nginx.args(["--nofile=8192", "nginx", "-e", "stderr", "-c", "nginx.conf", "-p"]).arg(&host.dir);
    listening(lab.start("nginx", &mut nginx)?, host, 80)
}

/// With a cache on the same disk, and without a log of requests.
pub fn squid(lab: &Lab, host: &Host) -> Result<Daemon> {
    let (cache, conf) = (host.dir.join("squid"), host.dir.join("squid.conf"));
    make_dir(&cache)?;
    output(Command::new("chown").arg("proxy").arg(&cache))?;
    let settings = "http_port 127.0.0.1:3128\nhttp_access allow all\nmaximum_object_size 64 GB\naccess_log none\ncache_log /dev/null
        pid_filename none\nmax_filedescriptors 8192\npinger_enable off\nvisible_hostname node\ndns_nameservers 127.0.0.1\nshutdown_lifetime 0 seconds";
    std::fs::write(&conf, format!("{settings}\ncache_dir ufs {} 65536 1 1\n", cache.display()))?;
    output(host.command("squid").arg("-Nzf").arg(&conf))?;
    listening(lab.start("squid", host.command("squid").args(["-d1", "-Nf"]).arg(&conf))?, host, 3128)
}

/// A proxy that keeps nothing, and only passes bytes on.
pub fn mitmproxy(lab: &Lab, host: &Host) -> Result<Daemon> {
    let mut proxy = host.command("prlimit");
    proxy.args(["--nofile=8192", "mitmdump", "-q", "-p", "3129", "--set", "stream_large_bodies=1m", "--set"]);
    proxy.arg(format!("confdir={}", host.dir.join("mitmproxy").display()));
    listening(lab.start("mitmproxy", &mut proxy)?, host, 3129)
}

fn listening(daemon: Daemon, host: &Host, port: u16) -> Result<Daemon> {
    daemon.wait_ready(READY_WITHIN, || {
        host.inside(|| Ok(std::net::TcpStream::connect(("127.0.0.1", port))?)).is_ok()
    })?;
    Ok(daemon)
}
