//! Docker Engine with the containerd image store and `storage-driver: d7y`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::command::{command, output, run};
use d7y_rig::daemon::Daemon;
use d7y_rig::image::{Content, Image, assemble, busybox};
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;
use d7y_rig::registry::Second;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::bad::stopping_in;
use super::containerds::{all_was_prepared_lazily, on_containerd_2};
use super::export::wait_for_blobs;
use crate::images::{STAY, noise};
use crate::stage::{SOON, UNLIMITED, options, push, skipped, wait_until};
use crate::tar::Tar;

const DATA_BYTES: usize = 8 << 20;

#[test]
fn the_first_host_waits_for_the_index_and_the_second_starts_lazily() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let programs = lab.places.tools.join("docker-26/usr");
        if !programs.exists() {
            return skipped("Debian 13's docker.io");
        }
        let base = busybox(lab, "base")?;
        fs::set_permissions(base.join("etc"), fs::Permissions::from_mode(0o775))?;
        let data = Tar::default().file(b"data", &noise(1, DATA_BYTES)).end();
        let image = assemble(lab, "app", &STAY, &[Content::Tree(&base), Content::Tar(&data)])?;
        let (cluster, registries) = cluster(lab)?;
        let elsewhere = Second::start(lab)?;
        let name = push(&cluster, &image)?.reference.to_string();
        let host = |name: &str, mut extra: Extra| {
            extra.peer.extend(options(&[&registries]));
            let node =
                cluster.node(lab, name, UNLIMITED, &Extra { containerd: containerd.clone(), ..extra })?;
            Docker::start(lab, node, &programs, [cluster.registry.name(), elsewhere.address.to_string()])
        };

        let first =
            host("first", Extra { snapshotter: options(&["prepareWait=200ms"]), ..Extra::default() })?;
        cluster.registry.counter.set_rule(Some(stopping_in(&image.layers[1].0)));
        // The second host would prefetch a file that is read here.
        let seen = first.sh(&name, "stat -c %a /etc; stat -c %s /data")?;
        ensure!(seen == format!("775\n{DATA_BYTES}\n"), "the container saw {seen:?}");
        all_was_prepared_lazily(&first.node, image.layers.len())?;

        let second = host("second", Extra::on_demand())?;
        ensure!(second.sh(&name, "echo up")? == "up\n");
        all_was_prepared_lazily(&second.node, image.layers.len())?;
        let present = second.node.peer.share_present(&image)?;
        ensure!(present < 1.0, "the second host has downloaded the whole image");
        let sent = cluster.registry.counter.of(second.node.node.host.address);
        ensure!(
            !sent.blobs.contains_key(&image.layers[1].0),
            "the second host asked the registry for a layer"
        );
        let sum = hex::encode(Sha256::digest(noise(1, DATA_BYTES)));
        ensure!(second.sh(&name, "sha256sum /data")?.starts_with(&sum), "the second host read other bytes");

        first.exports(&name, &image, &elsewhere)?;
        first.commits_and_builds_on(&name)?;
        // Only the committed image changes, so only it can bring the blob of its base back.
        run(&mut first.node.node.ctr(&["--namespace", "moby", "content", "rm", &image.layers[1].0]))?;
        run(&mut first.command(&["tag", "committed", "renamed"]))?;
        wait_for_blobs(&first.node.node, "moby", &image)?;
        [first, second].iter().try_for_each(|docker| docker.daemon.stop(SOON).map(drop))
    })
}

/// Docker tries plain HTTP only with a port in the name. Also returns the peers' setting for that registry.
fn cluster(lab: &Lab) -> Result<(Cluster, String)> {
    let mut cluster = Cluster::with_registry_at(lab, 5001)?;
    let (seed, name) = (&mut cluster.seed, cluster.registry.name());
    let config = fs::read_to_string(seed.service.config_file())?;
    let config = config.replace(&format!("host: {}", cluster.registry.host()), &format!("host: {name}"));
    fs::write(seed.service.config_file(), config)?;
    seed.service.daemon.stop(SOON)?;
    seed.service.restart(lab)?;
    seed.wait_connected()?;
    Ok((cluster, format!("origin.registries=[{{host: \"{name}\", scheme: http}}]")))
}

struct Docker {
    node: D7yNode,
    daemon: Daemon,
    directory: PathBuf,
    client: PathBuf,
}

impl Docker {
    fn start(lab: &Lab, node: D7yNode, programs: &Path, registries: [String; 2]) -> Result<Self> {
        let (host, directory) = (&node.node.host, node.node.host.dir.join("docker"));
        make_dir(&directory)?;
        let settings = json!({
            "features": {"containerd-snapshotter": true},
            "storage-driver": "d7y",
            "containerd": node.node.socket(),
            "hosts": [format!("unix://{}/sock", directory.display())],
            "data-root": directory.join("data"),
            "exec-root": directory.join("x"),
            "pidfile": directory.join("pid"),
            "insecure-registries": registries,
            "exec-opts": ["native.cgroupdriver=cgroupfs"],
            "cgroup-parent": format!("/{}", lab.id()),
            "bridge": "none",
            "iptables": false,
            "ip-forward": false,
            "userland-proxy": false,
        });
        fs::write(directory.join("daemon.json"), settings.to_string())?;
        let mut dockerd = host.command(programs.join("sbin/dockerd"));
        dockerd.arg("--config-file").arg(directory.join("daemon.json"));
        let daemon = lab.start(&format!("{}-dockerd", host.name), &mut dockerd)?;
        let docker = Self { node, daemon, directory, client: programs.join("bin/docker") };
        wait_until("dockerd answers", || Ok(run(&mut docker.command(&["ps"])).is_ok()))?;
        Ok(docker)
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut docker = Command::new(&self.client);
        docker.env("DOCKER_HOST", format!("unix://{}/sock", self.directory.display()));
        docker.env("DOCKER_CONFIG", &self.directory).current_dir(&self.directory).args(words);
        docker
    }

    fn sh(&self, image: &str, script: &str) -> Result<String> {
        output(&mut self.command(&["run", "--rm", "--network", "host", image, "sh", "-c", script]))
    }

    /// These commands read the blobs, which d7y adds in the background.
    fn exports(&self, name: &str, image: &Image, elsewhere: &Second) -> Result<()> {
        let digests = || image.layers.iter().map(|(digest, _)| digest);
        run(&mut self.command(&["save", "--output", "saved.tar", name]))?;
        let saved = output(command("tar", ["-tf"]).arg(self.directory.join("saved.tar")))?;
        ensure!(digests().all(|digest| saved.contains(&digest.replace(':', "/"))), "the archive has {saved}");
        let size = output(&mut self.command(&["images", "--format", "{{.Size}}", name]))?;
        ensure!(size.trim().ends_with("MB"), "the image is listed with {size:?}");
        let inspected = output(&mut self.command(&["image", "inspect", name]))?;
        ensure!(inspected.contains(STAY[2]), "the image's command is not in {inspected}");
        let copy = format!("{}/copy:1", elsewhere.address);
        run(&mut self.command(&["tag", name, &copy]))?;
        run(&mut self.command(&["push", "--quiet", &copy]))?;
        digests().try_for_each(|digest| elsewhere.blob(digest).map(drop))
    }

    /// Both mount what Prepare returns.
    fn commits_and_builds_on(&self, image: &str) -> Result<()> {
        run(&mut self.command(&["run", "--name=edited", "--network=host", image, "sh", "-c", ">/new"]))?;
        run(&mut self.command(&["commit", "edited", "committed"]))?;
        run(&mut self.command(&["rm", "edited"]))?;
        self.sh("committed", "ls /new /data")?;
        make_dir(self.directory.join("context"))?;
        fs::write(
            self.directory.join("context/Dockerfile"),
            format!("FROM {image}\nCOPY Dockerfile /new\n"),
        )?;
        run(self.command(&["build", "--tag", "built", "context"]).env("DOCKER_BUILDKIT", "0"))?;
        self.sh("built", "ls /new /data").map(drop)
    }
}
