//! Runs the workloads of `tools.sh` and the targets of `Dockerfile` on one node.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::inside::docker::Docker;
use d7y_rig::client::{Client, Nerdctl, Reference, Wanted};
use d7y_rig::command::{command, output, output_within, run};
use d7y_rig::daemon::Daemon;
use d7y_rig::lab::Lab;
use d7y_rig::node::{Node, Snapshotter};
use d7y_rig::places::{Places, make_dir};

/// The directory of `tools.sh` and `Dockerfile`.
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/inside/workloads");

/// Debian 12's Docker client, below the tools. Later ones need a plugin for BuildKit.
pub const BUILD_CLIENT: &str = "docker/usr/bin/docker";

/// The limit for one container or build, and for buildkitd's start.
const DEADLINE: Duration = Duration::from_secs(300);

/// Starts dockerd and buildkitd when a build first needs them.
pub struct Worker<'a> {
    lab: &'a Lab,
    node: Node,
    snapshotter: Snapshotter,
    nerdctl: Nerdctl,
    toolchains: Vec<PathBuf>,
    docker: Option<Docker>,
    buildkitd: Option<Daemon>,
}

impl<'a> Worker<'a> {
    pub fn new(lab: &'a Lab, node: Node, snapshotter: Snapshotter) -> Result<Self> {
        let nerdctl = Nerdctl::new(lab.places.nerdctl().context("nerdctl is missing; install Go")?);
        let toolchains = toolchains(&lab.places);
        Ok(Self { lab, node, snapshotter, nerdctl, toolchains, docker: None, buildkitd: None })
    }

    pub fn pull(&self, image: &Reference) -> Result<()> {
        self.nerdctl.pull(&self.node, &self.wanted(image))
    }

    /// Returns what `tools.sh` prints in a new container. A volume is a directory with its mount point.
    pub fn script(&self, image: &Reference, words: &[&str], volumes: &[(&Path, &str)]) -> Result<String> {
        let bind = |from: &Path, to: &Path, mode: &str| {
            format!("--mount=type=bind,src={},dst={},options=rbind:{mode}", from.display(), to.display())
        };
        let mut ctr = self.node.ctr(&["run", "--rm", "--snapshotter", self.snapshotter.name(), "--fifo-dir"]);
        ctr.arg(self.node.host.dir.join("fifos")).arg(bind(SCRIPTS.as_ref(), "/mnt".as_ref(), "ro"));
        ctr.args(self.toolchains.iter().map(|prefix| bind(prefix, prefix, "ro")));
        ctr.args(volumes.iter().map(|(from, to)| bind(from, to.as_ref(), "rw")));
        let path = std::env::join_paths(self.toolchains.iter().map(|prefix| prefix.join("bin")))?;
        ctr.arg(format!("--env=PATH={}:/usr/sbin", path.display()));
        // On a busy machine, `ctr run` can lose the end of a container's output.
        let result = self.node.host.dir.join("result");
        fs::write(&result, "")?;
        ctr.arg(bind(&result, "/result".as_ref(), "rw"));
        ctr.args([
            &image.to_string(),
            &self.node.host.name,
            "bash",
            "-c",
            r#"exec bash /mnt/tools.sh "$@" >/result"#,
            "-",
        ]);
        output_within(ctr.args(words), DEADLINE)?;
        Ok(String::from_utf8_lossy(&fs::read(&result)?).into_owned())
    }

    /// Builds a target with `docker` or `nerdctl`, and lists the files of the new image.
    pub fn build(&mut self, client: &str, target: &str, base: &Reference) -> Result<String> {
        let built = Reference { repository: "built".into(), ..base.clone() };
        let mut build = if client == "docker" { self.docker_build(base) } else { self.nerdctl_build(base) }?;
        build.args(["--no-cache", "--network=none", "--progress=plain", "--target", target]);
        build.args([&format!("--build-arg=BASE={base}"), &format!("--tag={built}"), SCRIPTS]);
        output_within(&build, DEADLINE)?;
        self.script(&built, &["list", "/data", "/many", "/out"], &[])
    }

    fn docker_build(&mut self, base: &Reference) -> Result<Command> {
        let docker = match self.docker.take() {
            Some(docker) => docker,
            None => Docker::start(self.lab, &self.node, &self.wanted(base))?,
        };
        let mut build = command("env", ["DOCKER_BUILDKIT=1"]);
        build.arg(self.lab.places.tools.join(BUILD_CLIENT));
        build.args(self.docker.insert(docker).client_flags()).arg("build");
        Ok(build)
    }

    fn nerdctl_build(&mut self, base: &Reference) -> Result<Command> {
        let programs = self.lab.places.tools.join("buildkit");
        let socket = format!("unix://{}/buildkit.sock", self.node.host.dir.display());
        if self.buildkitd.is_none() {
            self.buildkitd = Some(self.start_buildkitd(&programs, &socket, &base.registry)?);
        }
        let nerdctl = self.nerdctl.command(&self.node);
        let mut build = command("env", [format!("PATH={}:{}", programs.display(), std::env::var("PATH")?)]);
        build.arg(format!("DOCKER_CONFIG={}", self.node.host.dir.display()));
        build.arg(nerdctl.get_program()).args(nerdctl.get_args());
        build.args(["--snapshotter", self.snapshotter.name(), "build", "--buildkit-host", &socket]);
        Ok(build)
    }

    fn start_buildkitd(&self, programs: &Path, socket: &str, registry: &str) -> Result<Daemon> {
        let (node, dir) = (&self.node, self.node.host.dir.join("buildkit"));
        let (containerd, namespace, snapshotter) = (node.socket(), &node.namespace, self.snapshotter.name());
        let settings = format!(
            r#"root = {dir:?}
[registry."{registry}"]
http = true
[worker.oci]
enabled = false
[worker.containerd]
enabled = true
address = {containerd:?}
namespace = "{namespace}"
snapshotter = "{snapshotter}"
defaultCgroupParent = "/{namespace}"
networkMode = "host"
gc = false
"#
        );
        make_dir(&dir)?;
        fs::write(dir.join("settings.toml"), settings)?;
        let mut buildkitd = node.host.command(programs.join("buildkitd"));
        buildkitd.args(["--addr", socket, "--config"]).arg(dir.join("settings.toml"));
        // Its temporary mounts must be below the lab, which removes them after a kill.
        buildkitd.arg("--otel-socket-path").arg(dir.join("otel.sock")).env("TMPDIR", &dir);
        let daemon = self.lab.start(&format!("{}-buildkitd", node.host.name), &mut buildkitd)?;
        let mut workers = command(programs.join("buildctl"), ["--addr", socket, "debug", "workers"]);
        daemon.wait_ready(DEADLINE, || run(&mut workers).is_ok())?;
        Ok(daemon)
    }

    fn wanted(&self, image: &Reference) -> Wanted {
        Wanted { reference: image.clone(), snapshotter: self.snapshotter }
    }
}

/// The machine's directories that containers get, in the order of `PATH`. A workload whose tool is missing fails on overlayfs.
fn toolchains(places: &Places) -> Vec<PathBuf> {
    let queries = [
        ("rustc", ["--print", "sysroot"]),
        ("go", ["env", "GOROOT"]),
        ("node", ["--print", "path.resolve(process.execPath, '../..')"]),
    ];
    let found = queries.into_iter().filter_map(|(program, words)| output(&mut command(program, words)).ok());
    let found = found.map(|prefix| PathBuf::from(prefix.trim())).filter(|prefix| prefix != Path::new("/usr"));
    let installed = ["/usr".into(), places.tools.join("pnpm"), places.tools.join("uv")];
    found.chain(installed).filter_map(|prefix| prefix.canonicalize().ok()).collect()
}
