//! Has containerd's and Docker's own code copy `/data` of a new container into the directory that the probe sees at `/mnt`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::container::Container;
use super::docker::Docker;
use d7y_rig::client::Nerdctl;
use d7y_rig::command::{command, run};
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

/// nerdctl fills a new volume with the copier that the CRI plugin uses for an image's `VOLUME`.
pub fn volume(lab: &Lab, container: &Container) -> Result<()> {
    let (image, copy) = (container.image(), empty(container, "volume")?);
    let mut nerdctl =
        Nerdctl::new(lab.places.nerdctl().context("nerdctl is missing")?).command(container.node());
    nerdctl.args(["--snapshotter", image.snapshotter.name(), "run", "--rm", "--pull=never", "--net=host"]);
    nerdctl.arg(format!("--cgroup-parent=/{}", lab.id())).arg("--cgroup-manager=cgroupfs");
    nerdctl.args(["-v", "/data", "-v", "/usr:/usr:ro", "-v", &format!("{}:/mnt", copy.display())]);
    run(nerdctl.arg(image.reference.to_string()).args(["cp", "-a", "/data", "/mnt"]))
}

/// `docker cp` and `docker export`. dockerd uses the containerd namespace that already has the image.
pub fn docker(lab: &Lab, container: &Container) -> Result<()> {
    let (node, image) = (container.node(), container.image());
    let (engine, archive) = (Docker::start(lab, node, image)?, node.host.dir.join("export.tar"));
    let docker = |words: &[&str]| run(&mut engine.command(words));
    docker(&["create", "--name=box", "--pull=never", "--network=host", &image.reference.to_string()])?;
    docker(&["cp", "--archive", "box:/data", &empty(container, "docker-cp")?.to_string_lossy()])?;
    docker(&["export", "--output", &archive.to_string_lossy(), "box"])?;
    let mut tar =
        command("tar", ["--extract", "--xattrs", "--xattrs-include=*", "--numeric-owner", "--file"]);
    run(tar.arg(archive).arg("-C").arg(empty(container, "docker-export")?).arg("data"))?;
    docker(&["rm", "box"])?;
    engine.stop()
}

fn empty(container: &Container, name: &str) -> Result<PathBuf> {
    let dir = container.shared().join(name);
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    make_dir(&dir).map(|()| dir)
}
