//! A Docker Engine that uses a node's containerd, with the images of the node's namespace.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;

use d7y_rig::client::Wanted;
use d7y_rig::command::{command, run};
use d7y_rig::daemon::Daemon;
use d7y_rig::lab::Lab;
use d7y_rig::node::Node;
use d7y_rig::places::{Places, make_dir};

/// The limit for dockerd's start and for its end.
const DEADLINE: Duration = Duration::from_secs(60);

pub struct Docker {
    daemon: Daemon,
    client: PathBuf,
    dir: PathBuf,
}

/// A Docker Engine that has the containerd image store, if it is installed.
pub fn programs(places: &Places) -> Option<PathBuf> {
    Some(places.tools.join("docker-26/usr")).filter(|path| path.exists())
}

impl Docker {
    /// Starts dockerd with the image's snapshotter and registry.
    pub fn start(lab: &Lab, node: &Node, image: &Wanted) -> Result<Self> {
        let programs = programs(&lab.places).context("Docker is missing")?;
        let dir = node.host.dir.join("docker");
        let settings = json!({
            "features": {"containerd-snapshotter": true},
            "storage-driver": image.snapshotter.name(),
            "containerd": node.socket(),
            "containerd-namespace": node.namespace,
            "hosts": [format!("unix://{}/sock", dir.display())],
            "data-root": dir.join("data"),
            "exec-root": dir.join("x"),
            "pidfile": dir.join("pid"),
            "insecure-registries": [image.reference.registry],
            "exec-opts": ["native.cgroupdriver=cgroupfs"],
            "cgroup-parent": format!("/{}", lab.id()),
            "bridge": "none",
            "iptables": false,
            "ip-forward": false,
            "userland-proxy": false,
        });
        make_dir(&dir)?;
        fs::write(dir.join("daemon.json"), settings.to_string())?;
        let mut dockerd = node.host.command(programs.join("sbin/dockerd"));
        dockerd.arg("--config-file").arg(dir.join("daemon.json"));
        let daemon = lab.start(&format!("{}-dockerd", node.host.name), &mut dockerd)?;
        let docker = Self { daemon, client: programs.join("bin/docker"), dir };
        docker.daemon.wait_ready(DEADLINE, || run(&mut docker.command(&["ps"])).is_ok())?;
        Ok(docker)
    }

    pub fn command(&self, words: &[&str]) -> Command {
        let mut docker = command(&self.client, self.client_flags());
        docker.args(words);
        docker
    }

    /// The flags that lead a client to this engine.
    pub fn client_flags(&self) -> [String; 2] {
        let dir = self.dir.display();
        [format!("--host=unix://{dir}/sock"), format!("--config={dir}")]
    }

    pub fn stop(&self) -> Result<()> {
        self.daemon.stop(DEADLINE).map(drop)
    }
}
