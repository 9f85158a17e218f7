//! A node: a host with a containerd of its own.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::client::CRI_NAMESPACE;
use super::command::run;
use super::config;
use super::daemon::Daemon;
use super::host::Host;
use super::lab::Lab;
use super::places::make_dir;

const READY: Duration = Duration::from_secs(30);
const GRACE: Duration = Duration::from_secs(10);

/// Who makes the root file systems of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Snapshotter {
    Overlayfs,
    D7y,
    Nydus,
}

impl Snapshotter {
    /// containerd's name for it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Overlayfs => "overlayfs",
            Self::D7y => "d7y",
            Self::Nydus => "nydus",
        }
    }
}

/// Whose containerd runs on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Containerd {
    /// The machine's own: Debian 12 has 1.6.
    #[default]
    Packaged,
    /// Debian 13's 1.7, in a directory: see [`super::places::Places::containerd_1_7`].
    Unpacked(PathBuf),
    /// 2.x with its shim and its ctr, in a directory: see [`super::places::Places::containerd_2`].
    Built(PathBuf),
}

impl Containerd {
    fn program(&self, name: &str) -> PathBuf {
        self.directory().map_or_else(|| name.into(), |dir| dir.join(name))
    }

    fn directory(&self) -> Option<PathBuf> {
        match self {
            Self::Packaged => None,
            Self::Unpacked(dir) | Self::Built(dir) => Some(dir.clone()),
        }
    }

    /// Where it finds its shims: in the first of these directories that has one. Tests may add shims to the host's `bin`.
    fn path(&self, host: &Host) -> Result<OsString> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let all =
            self.directory().into_iter().chain([host.dir.join("bin")]).chain(std::env::split_paths(&path));
        std::env::join_paths(all).context("containerd is in a directory that PATH cannot name")
    }
}

/// What a containerd is told of d7y.
pub struct D7y<'a> {
    pub containerd: &'a Containerd,
    pub snapshotter: &'a config::Snapshotter<'a>,
    /// The registry's host, which speaks plain HTTP.
    pub registry: &'a str,
}

/// A host with containerd. Clones name the same one; after a restart, only the one that was told of it knows the new process.
#[derive(Clone, Debug)]
pub struct Node {
    pub host: Host,
    pub containerd: Daemon,
    /// Of containerd's objects; unique to the lab, because control groups are named after it.
    pub namespace: String,
    pub(super) build: Containerd,
    /// The snapshotter that the CRI plugin started with. None if the plugin cannot reach the registry.
    pub(super) cri_snapshotter: Option<Snapshotter>,
    socket: PathBuf,
    state: PathBuf,
}

impl Node {
    /// Starts containerd on a host, the machine's own where nothing else is said.
    ///
    /// # Errors
    /// It does not come up; the error has the tail of its log.
    pub fn start(lab: &Lab, host: Host, d7y: Option<&D7y<'_>>) -> Result<Self> {
        let build = d7y.map(|d7y| d7y.containerd.clone()).unwrap_or_default();
        Self::start_with(lab, host, build, d7y.map(|d7y| d7y.registry), d7y.map(|d7y| d7y.snapshotter))
    }

    /// Starts a containerd without d7y, whose CRI plugin can pull from the registry.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn plain(lab: &Lab, host: Host, build: &Containerd, registry: &str) -> Result<Self> {
        Self::start_with(lab, host, build.clone(), Some(registry), None)
    }

    fn start_with(
        lab: &Lab,
        host: Host,
        build: Containerd,
        registry: Option<&str>,
        snapshotter: Option<&config::Snapshotter<'_>>,
    ) -> Result<Self> {
        let dir = host.dir.join("containerd");
        make_dir(&dir)?;
        let config = config::Containerd { dir: &dir, build: &build, registry };
        let file = dir.join("config.toml");
        std::fs::write(&file, config.text()).context("cannot write containerd's configuration")?;
        registry.map_or(Ok(()), |registry| config.write_hosts(registry))?;
        snapshotter.map_or(Ok(()), |snapshotter| introduce(lab, &build, snapshotter, &file))?;
        let (state, socket) = (config.state(), config.socket());
        let containerd = launch(lab, &host, &build, &file)?;
        let cri_snapshotter =
            registry.map(|_| snapshotter.map_or(Snapshotter::Overlayfs, |_| Snapshotter::D7y));
        let node =
            Self { containerd, namespace: lab.id().to_owned(), build, cri_snapshotter, state, socket, host };
        node.wait_ready()?;
        Ok(node)
    }

    /// Starts containerd again, from the same files, after it has ended.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn restart(&mut self, lab: &Lab) -> Result<()> {
        self.containerd = launch(lab, &self.host, &self.build, &self.config_file())?;
        self.wait_ready()
    }

    /// Stops containerd, appends TOML to its configuration, and starts it again.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn restart_with(&mut self, lab: &Lab, settings: &str) -> Result<()> {
        self.containerd.stop(GRACE)?;
        std::fs::write(self.config_file(), std::fs::read_to_string(self.config_file())? + settings)?;
        self.restart(lab)
    }

    /// Restarts a plain containerd 2 with another project's remote snapshotter for its CRI plugin.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn switch_to(&mut self, lab: &Lab, snapshotter: Snapshotter, socket: &Path) -> Result<()> {
        let (name, images) = (snapshotter.name(), "[plugins.\"io.containerd.cri.v1.images\"]\n");
        let chosen = format!("{images}snapshotter = {name:?}\ndisable_snapshot_annotations = false\n");
        let text = std::fs::read_to_string(self.config_file())?;
        std::fs::write(self.config_file(), text.replace(images, &chosen))?;
        self.cri_snapshotter = Some(snapshotter);
        self.restart_with(lab, &format!("[proxy_plugins.{name}]\ntype = 'snapshot'\naddress = {socket:?}\n"))
    }

    /// Stops containerd and the node's other daemons, and deletes its files. Its containers must have ended.
    /// Its link stays, so that other peers are refused at once instead of waiting for a timeout.
    ///
    /// # Errors
    /// A daemon does not end, or a file cannot be deleted.
    pub fn discard(&self, others: &[&Daemon]) -> Result<()> {
        for daemon in [&self.containerd].iter().chain(others) {
            daemon.stop(GRACE)?;
        }
        self.host.remove_files()
    }

    /// Changes the programs under containers that run on: the next restart starts them.
    pub fn replace(&mut self, containerd: Containerd) {
        self.build = containerd;
    }

    /// The containerd that is started next, by its path or as PATH has it.
    pub fn program(&self) -> PathBuf {
        self.build.program("containerd")
    }

    pub fn has_containerd_2(&self) -> bool {
        matches!(self.build, Containerd::Built(_))
    }

    /// containerd's.
    pub fn config_file(&self) -> PathBuf {
        self.host.dir.join("containerd/config.toml")
    }

    fn wait_ready(&self) -> Result<()> {
        let answers = || std::os::unix::net::UnixStream::connect(&self.socket).is_ok();
        self.containerd.wait_ready(READY, answers)
    }

    /// The same node, with the namespace of the CRI plugin.
    #[must_use]
    pub fn of_pods(&self) -> Self {
        Self { namespace: CRI_NAMESPACE.to_owned(), ..self.clone() }
    }

    /// Lets the CRI plugin pull from one more registry that speaks plain HTTP.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn allow_plain_http(&self, registry: &str) -> Result<()> {
        let dir = self.host.dir.join("containerd");
        config::Containerd { dir: &dir, build: &self.build, registry: None }.write_hosts(registry)
    }

    /// Has the CRI plugin pull a registry's images through Dragonfly's mirror, and from nowhere else.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn use_dragonfly(&self, registry: &str, mirror: &str) -> Result<()> {
        let dir = self.host.dir.join("containerd");
        // Without this header, dfdaemon expects the registry to speak HTTPS.
        let header = format!("  [host.{mirror:?}.header]\n  X-Dragonfly-Registry = \"http://{registry}\"\n");
        config::Containerd { dir: &dir, build: &self.build, registry: None }
            .write_server(registry, mirror, &header)
    }

    /// Waits for a run of containerd's garbage collector.
    ///
    /// # Errors
    /// containerd does not answer.
    pub fn collect_garbage(&self) -> Result<()> {
        run(&mut self.ctr(&["leases", "create", "--id", "collect"]))?;
        run(&mut self.ctr(&["leases", "delete", "--sync", "collect"]))
    }

    /// containerd's own client, of the same version, in the node's namespace of containerd's objects.
    pub fn ctr(&self, words: &[&str]) -> Command {
        let mut ctr = self.host.command(self.build.program("ctr"));
        ctr.arg("--address").arg(&self.socket).args(["--namespace", &self.namespace]).args(words);
        ctr
    }

    /// containerd's.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Where the root of a running container is mounted.
    pub fn rootfs(&self, container: &str) -> PathBuf {
        self.rootfs_in(&self.namespace, container)
    }

    /// As [`Node::rootfs`], for another namespace of containerd's objects.
    pub fn rootfs_in(&self, namespace: &str, container: &str) -> PathBuf {
        let tasks = self.state.join("io.containerd.runtime.v2.task");
        tasks.join(namespace).join(container).join("rootfs")
    }
}

/// Has d7y's own command write what containerd must know, as people do.
pub(super) fn introduce(
    lab: &Lab,
    containerd: &Containerd,
    snapshotter: &config::Snapshotter<'_>,
    file: &Path,
) -> Result<()> {
    let mut command = Command::new(lab.places.daemon("d7y")?);
    command.args(["containerd", "config", "--write", "--config"]).arg(file);
    command.arg("--containerd").arg(containerd.program("containerd"));
    command.arg("--socket").arg(snapshotter.socket()).arg("--root").arg(snapshotter.root());
    run(&mut command).context("cannot tell containerd of d7y")
}

fn launch(lab: &Lab, host: &Host, build: &Containerd, config: &Path) -> Result<Daemon> {
    let mut command = host.command(build.program("containerd"));
    command.env("PATH", build.path(host)?).arg("--config").arg(config);
    lab.start(&format!("{}-containerd", host.name), &mut command)
}
